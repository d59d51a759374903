//! Reads any number of keys, or their changes, with limited memory.

use std::time::Duration;

use bytes::Bytes;
use kvorum::Error;
use kvorum::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum::pb::mvccpb::{Event, KeyValue};
use kvorum_member::pb::rpc;
use kvorum_server::client::remote::Paging;
use kvorum_server::client::servers::{OnLeaderLoss, Subscription};
use prost::Message as _;

use super::Failure;
use super::client::{Client, decode};

/// A page has about this size, if its keys are like those of the page before.
const PAGE_BYTES: usize = 16 << 20;
/// Limits of the keys of a page. etcd counts all remaining keys for each page, so small pages are slow.
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 100_000;
/// Time between two questions how far a watch is. etcd ignores one while the watch is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The keys of a range at one revision.
pub(crate) struct Pages {
    paging: Paging,
    /// The revision at which the keys are read.
    pub(crate) revision: i64,
    /// The keys that were read, and all keys of the range.
    pub(crate) read: u64,
    pub(crate) count: u64,
}

impl Pages {
    /// A `revision` of 0 is the current one.
    pub(crate) fn new((key, range_end): (Bytes, Bytes), revision: i64) -> Pages {
        let limit = PAGE_KEYS_MIN as i64;
        let request = RangeRequest { key, range_end, revision, limit, ..RangeRequest::default() };
        Pages { paging: Paging { next: Some(request) }, revision: 0, read: 0, count: 0 }
    }

    pub(crate) async fn next(&mut self, client: &Client) -> Result<Option<Vec<KeyValue>>, Failure> {
        let Some(mut request) = self.paging.next.clone() else { return Ok(None) };
        request.serializable = !client.settings.needs_leader;
        let read = |request: &RangeRequest, bytes_max| {
            client.send_encoded(rpc::RANGE.path, true, request.encode_to_vec().into(), bytes_max)
        };
        let response = match read(&request, 4 * PAGE_BYTES).await {
            // These keys are much larger than those before.
            Err(Failure { error: Some(Error::ResponseTooLarge { .. }), .. }) => {
                read(&RangeRequest { limit: PAGE_KEYS_MIN as i64, ..request }, usize::MAX).await
            }
            response => response,
        };
        let page = self.paging.advance(decode(response?)?).map_err(Failure::new)?;
        let keys = page.kvs.len();
        (self.revision, self.count) = (page.header.revision, self.read + page.count.unsigned_abs());
        self.read += keys as u64;
        if let Some(next) = &mut self.paging.next {
            let fitting = PAGE_BYTES * keys / page.size_bytes.max(1);
            next.limit = (4 * keys).min(fitting).clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX) as i64;
        }
        Ok(Some(page.kvs))
    }
}

/// The changes of some keys, up to a revision or for ever.
pub(crate) struct Changes<'a> {
    client: &'a Client,
    watch: Subscription,
    /// The first revision whose changes have not arrived.
    next_revision: i64,
    /// The last revision to report.
    end: Option<i64>,
}

/// What [`Changes`] found.
pub(crate) enum Found {
    /// All changes of some revisions.
    Events(Vec<Event>),
    /// The next revision is before this one, the oldest that is left.
    Compacted(i64),
    End,
}

impl Changes<'_> {
    pub(crate) fn new(
        client: &Client,
        request: WatchCreateRequest,
        end: Option<i64>,
    ) -> Changes<'_> {
        let next_revision = request.start_revision;
        let watch = client.servers().subscribe(request, OnLeaderLoss::Wait);
        Changes { client, watch, next_revision, end }
    }

    pub(crate) async fn next(&mut self) -> Result<Found, Failure> {
        self.client.wait_for_server().await?;
        while self.end.is_none_or(|end| self.next_revision <= end) {
            let response = tokio::select! {
                response = self.watch.next() => response.map_err(|end| self.client.watch_failure(end))?,
                () = tokio::time::sleep(PROGRESS_INTERVAL), if self.end.is_some() => {
                    self.client.servers().request_progress();
                    continue;
                }
            };
            if response.compact_revision > 0 {
                return Ok(Found::Compacted(response.compact_revision));
            } else if response.canceled {
                return Err(Failure::new(format!(
                    "watch was canceled ({}); remove the cause, and run the command again",
                    response.cancel_reason
                )));
            }
            if response.created {
                continue;
            }
            let events = response.events.into_iter().map(decode::<Event>);
            let mut events = events.collect::<Result<Vec<Event>, Failure>>()?;
            // A response without events tells how far the watch is.
            let progress = response.header.unwrap_or_default().revision;
            self.next_revision = events.last().map_or(progress, revision_of) + 1;
            events.retain(|event| self.end.is_none_or(|end| revision_of(event) <= end));
            if !events.is_empty() {
                return Ok(Found::Events(events));
            }
        }
        Ok(Found::End)
    }
}

pub(crate) fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
