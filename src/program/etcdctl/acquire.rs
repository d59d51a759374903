//! Waits for a lock or for the lead in an election, as Go's client does: the oldest key with the prefix wins.
//!
//! The server's Lock and Election services do the same in one call. That call cannot continue on another
//! member: the first one deletes the key when it notices the broken connection.

use bytes::Bytes;
use kvorum::client::remote::{RANGE, WATCH};
use kvorum::pb::etcdserverpb::compare::{CompareTarget, TargetUnion};
use kvorum::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::watch_request::RequestUnion;
use kvorum::pb::etcdserverpb::{
    Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, WatchCreateRequest,
    WatchRequest, WatchResponse,
};
use kvorum::pb::mvccpb::KeyValue;
use prost::Message as _;

use super::client::{RETRY_PAUSE, decode};
use super::{Client, Failure};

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
    // It creates the key only once, so it can be sent again after a lost connection.
    let create = TxnRequest {
        compare: vec![Compare {
            key: key.clone(),
            target: CompareTarget::Create.into(),
            target_union: Some(TargetUnion::CreateRevision(0)),
            ..Compare::default()
        }],
        success: vec![RequestOp { request: Some(Request::RequestPut(put)) }],
        failure: Vec::new(),
    };
    client
        .send_encoded("/etcdserverpb.KV/Txn", true, create.encode_to_vec().into(), usize::MAX)
        .await?;
    let own = read(client, &key).await?;
    let Some(created) = own.kvs.first().cloned().map(decode::<KeyValue>).transpose()? else {
        return Ok(own);
    };
    let previous = RangeRequest {
        key: below("/"),
        range_end: below("0"),
        max_create_revision: created.create_revision - 1,
        sort_target: SortTarget::Create.into(),
        sort_order: SortOrder::Descend.into(),
        limit: 1,
        ..RangeRequest::default()
    };
    loop {
        let found: RangeResponse = client.send(RANGE, previous.clone()).await?;
        let Some(older) = first_key(&found)? else {
            return read(client, &key).await;
        };
        wait_for_change(client, older, found.header.unwrap_or_default().revision + 1).await?;
    }
}

pub(super) async fn read(client: &Client, key: &Bytes) -> Result<RangeResponse, Failure> {
    client.send(RANGE, RangeRequest { key: key.clone(), ..RangeRequest::default() }).await
}

/// Returns when the key no longer exists. Errors are left to the renewal of its lease.
pub(super) async fn deleted(client: &Client, key: &Bytes) {
    while let Ok(found) = read(client, key).await {
        if found.kvs.is_empty() {
            return;
        }
        let next = found.header.unwrap_or_default().revision + 1;
        if wait_for_change(client, key.clone(), next).await.is_err() {
            break;
        }
    }
    std::future::pending().await
}

pub(super) fn first_key(found: &RangeResponse) -> Result<Option<Bytes>, Failure> {
    found.kvs.first().map(|kv| Ok(decode::<KeyValue>(kv.clone())?.key)).transpose()
}

/// Also returns if the watch ends.
async fn wait_for_change(client: &Client, key: Bytes, start_revision: i64) -> Result<(), Failure> {
    let create = WatchCreateRequest { key, start_revision, ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (_requests, mut responses) = client.open(WATCH, &[request]).await?;
    while let Ok(Some(WatchResponse { canceled: false, events, .. })) = responses.message().await {
        if !events.is_empty() {
            return Ok(());
        }
    }
    tokio::time::sleep(RETRY_PAUSE).await;
    Ok(())
}
