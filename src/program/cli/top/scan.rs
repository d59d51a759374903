//! Counts keys and writes through etcd's API: watches for a time, and then reads all keys with their values.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use kvorum::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum_member::engine::tally::Tally;
use kvorum_member::pb::kvorumpb::{KeyUsage, KeysUsage};
use kvorum_member::pb::rpc;
use prost::Message as _;
use tokio::time::{Instant, timeout_at};

use crate::program::cli::Failure;
use crate::program::cli::client::Client;
use crate::program::cli::keys::{Changes, Found, Pages};
use crate::program::cli::progress::Progress;

/// Limit of the keys whose writes are counted, in bytes.
const WRITTEN_BYTES_MAX: usize = 32 << 20;
/// What a counted key takes beside its bytes, approximately.
const ENTRY_BYTES: usize = 64;

pub(super) async fn run(
    client: &Client,
    range: (Bytes, Bytes),
    interval: Duration,
    limit: usize,
) -> Result<KeysUsage, Failure> {
    let mut written = writes(client, range.clone(), interval).await?.into_iter().peekable();
    let (mut tally, mut pages) = (Tally::new(limit), Pages::new(range, 0));
    let deleted = |writes| KeyUsage { writes, ..KeyUsage::default() };
    let progress = Progress::begin("reading keys");
    while let Some(page) = pages.next(client).await? {
        for kv in page {
            while let Some((key, writes)) = written.next_if(|(key, _)| key[..] < kv.key[..]) {
                tally.add(&key, &deleted(writes));
            }
            let writes =
                written.next_if(|(key, _)| key[..] == kv.key[..]).map_or(0, |(_, writes)| writes);
            let (bytes, versions) = (kv.encoded_len() as u64, kv.version.unsigned_abs());
            let usage =
                KeyUsage { keys: 1, bytes, versions, stored_bytes: bytes, ..deleted(writes) };
            tally.add(&kv.key, &usage);
        }
        progress.set(pages.read, pages.count);
    }
    written.for_each(|(key, writes)| tally.add(&key, &deleted(writes)));
    Ok(tally.finish())
}

/// The number of writes to each key during `interval`.
async fn writes(
    client: &Client,
    (key, range_end): (Bytes, Bytes),
    interval: Duration,
) -> Result<BTreeMap<Vec<u8>, u64>, Failure> {
    let first = RangeRequest {
        key: key.clone(),
        count_only: true,
        serializable: true,
        ..Default::default()
    };
    let now = client.send(rpc::RANGE, first).await?;
    let start_revision = now.header.unwrap_or_default().revision + 1;
    let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
    let (mut changes, end) = (Changes::new(client, request, None), Instant::now() + interval);
    let (mut written, mut bytes) = (BTreeMap::new(), 0);
    while let Ok(found) = timeout_at(end, changes.next()).await {
        let Found::Events(events) = found? else { break };
        for kv in events.into_iter().filter_map(|event| event.kv) {
            if let Some(writes) = written.get_mut(&kv.key[..]) {
                *writes += 1;
            } else if bytes < WRITTEN_BYTES_MAX {
                bytes += kv.key.len() + ENTRY_BYTES;
                written.insert(kv.key.to_vec(), 1);
            }
        }
        if Instant::now() >= end {
            break;
        }
    }
    Ok(written)
}
