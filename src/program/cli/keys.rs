//! Reads any number of keys, or their changes, with limited memory.

use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    RangeRequest, RangeResponse, WatchCreateRequest, WatchProgressRequest, WatchRequest,
    WatchResponse,
};
use kvorum::pb::mvccpb::{Event, KeyValue};

use super::Failure;
use super::client::{Client, RETRY_PAUSE, Stream, decode, is_lost, message};

/// A page has about this size, if its keys are like those of the page before.
const PAGE_BYTES: usize = 16 << 20;
/// Limits of the keys of a page. etcd counts all remaining keys for each page, so small pages are slow.
const PAGE_KEYS_MIN: usize = 16;
const PAGE_KEYS_MAX: usize = 100_000;
/// Time between two questions how far a watch is. etcd ignores one while the watch is behind.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(50);

/// The keys of a range at one revision.
pub(crate) struct Pages {
    /// The next request; `None` after the last page.
    request: Option<RangeRequest>,
    /// The revision of the store at the first page.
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
        Pages { request: Some(request), revision: 0, read: 0, count: 0 }
    }

    pub(crate) async fn next(&mut self, client: &Client) -> Result<Option<Vec<KeyValue>>, Failure> {
        let Some(mut request) = self.request.take() else { return Ok(None) };
        request.serializable = !client.settings.needs_leader;
        let read = |request| client.send::<_, RangeResponse>("/etcdserverpb.KV/Range", request);
        let page = match client.within(4 * PAGE_BYTES, read(request.clone())).await {
            // These keys are much larger than those before.
            Err(failure) if failure.message.contains("message length too large") => {
                read(RangeRequest { limit: PAGE_KEYS_MIN as i64, ..request.clone() }).await?
            }
            page => page?,
        };
        if self.revision == 0 {
            (self.revision, self.count) =
                (page.header.unwrap_or_default().revision, page.count.unsigned_abs());
        }
        let bytes: usize = page.kvs.iter().map(Bytes::len).sum();
        let kvs: Vec<KeyValue> = page.kvs.into_iter().map(decode).collect::<Result<_, _>>()?;
        self.read += kvs.len() as u64;
        self.request = kvs.last().filter(|_| page.more).map(|last| RangeRequest {
            key: [&last.key[..], b"\0"].concat().into(),
            revision: if request.revision == 0 { self.revision } else { request.revision },
            limit: (4 * kvs.len())
                .min(PAGE_BYTES * kvs.len() / bytes.max(1))
                .clamp(PAGE_KEYS_MIN, PAGE_KEYS_MAX) as i64,
            ..request
        });
        Ok(Some(kvs))
    }
}

/// A watch that continues after a lost connection.
pub(crate) struct Changes<'a> {
    client: &'a Client,
    /// Its start revision is that of the next change.
    request: WatchCreateRequest,
    /// The last revision to report.
    end: Option<i64>,
    stream: Option<Stream<WatchRequest, WatchResponse>>,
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
        Changes { client, request, end, stream: None }
    }

    pub(crate) async fn next(&mut self) -> Result<Found, Failure> {
        let send = |request| WatchRequest { request_union: Some(request) };
        while self.end.is_none_or(|end| self.request.start_revision <= end) {
            let Some((requests, responses)) = &mut self.stream else {
                let create = send(RequestUnion::CreateRequest(self.request.clone()));
                self.stream = Some(self.client.open("/etcdserverpb.Watch/Watch", &[create]).await?);
                continue;
            };
            let response = tokio::select! {
                response = responses.message() => response,
                () = tokio::time::sleep(PROGRESS_INTERVAL), if self.end.is_some() => {
                    // The next question follows.
                    let _ = requests.try_send(send(RequestUnion::ProgressRequest(WatchProgressRequest {})));
                    continue;
                }
            };
            let response = match response {
                Ok(Some(response)) if !self.client.is_revision_old(&response.cancel_reason) => {
                    response
                }
                Err(status) if !is_lost(&status) => {
                    return Err(Failure::new(message("the server", &status)));
                }
                Ok(_) | Err(_) => {
                    self.stream = None;
                    tokio::time::sleep(RETRY_PAUSE).await;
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
            } else if response.created {
                continue;
            }
            let mut events: Vec<Event> =
                response.events.into_iter().map(decode).collect::<Result<_, _>>()?;
            let reached =
                events.last().map_or(response.header.unwrap_or_default().revision, revision_of);
            self.request.start_revision = self.request.start_revision.max(reached + 1);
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
