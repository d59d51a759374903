//! Waits for a lock or for the lead in an election, as Go's client does: the oldest key with the prefix wins.
//!
//! The server's Lock and Election services do the same in one call. That call cannot continue on another
//! member: the first one deletes the key when it notices the broken connection.

use bytes::Bytes;
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    PutRequest, PutResponse, RangeRequest, RangeResponse, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use kvorum::pb::mvccpb::KeyValue;

use super::client::{RETRY_PAUSE, decode};
use super::{Client, Failure};

const RANGE: &str = "/etcdserverpb.KV/Range";

/// Creates the key of a new `lease` below `name`, and reads it when no older one is left. The response has
/// no key if it was deleted meanwhile.
pub(super) async fn acquire(
    client: &Client,
    name: &[u8],
    lease: i64,
    value: Bytes,
) -> Result<RangeResponse, Failure> {
    let below = |end: &str| Bytes::from([name, end.as_bytes()].concat());
    let key = below(&format!("/{lease:x}"));
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let created: PutResponse = client.send("/etcdserverpb.KV/Put", put).await?;
    let previous = RangeRequest {
        key: below("/"),
        range_end: below("0"),
        max_create_revision: created.header.unwrap_or_default().revision - 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Descend.into(),
        limit: 1,
        ..RangeRequest::default()
    };
    loop {
        let found: RangeResponse = client.send(RANGE, previous.clone()).await?;
        let Some(older) = first_key(&found)? else {
            return client.send(RANGE, RangeRequest { key, ..RangeRequest::default() }).await;
        };
        wait_for_change(client, older, found.header.unwrap_or_default().revision + 1).await?;
    }
}

pub(super) fn first_key(found: &RangeResponse) -> Result<Option<Bytes>, Failure> {
    found.kvs.first().map(|kv| Ok(decode::<KeyValue>(kv.clone())?.key)).transpose()
}

/// Also returns if the watch ends.
async fn wait_for_change(client: &Client, key: Bytes, start_revision: i64) -> Result<(), Failure> {
    let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (_requests, mut responses) = client.open("/etcdserverpb.Watch/Watch", &[request]).await?;
    while let Ok(Some(WatchResponse { canceled: false, events, .. })) = responses.message().await {
        if !events.is_empty() {
            return Ok(());
        }
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}
