//! The requests that go to a store.

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, ResponseHeader, TxnRequest, TxnResponse,
};
use kvorum_member::pb::mvccpb::KeyValue;
use kvorum_server::client::Client;
use kvorum_server::client::remote::Paging;
use tonic::transport::Channel;

use super::selection::{Selection, ranges};
use super::{BYTES_MAX, StateError, kubernetes};

/// Requests that wait for their responses at the same time.
const IN_FLIGHT_MAX: usize = 64;
/// Keys in one response, with and without values. etcd counts all remaining keys for each page, so
/// small pages are slow.
const PAGE_VALUES_MAX: i64 = 500;
const PAGE_KEYS_MAX: i64 = 50_000;
/// How often a read begins, if compactions remove its revision.
const READS_MAX: usize = 10;

macro_rules! store {
    ($($(#[$doc:meta])* $name:ident($request:ty) -> $response:ty;)+) => {
        /// A server with etcd's API: a [`Client`] of a server in this process, or a [`Channel`] to any
        /// kvorum or etcd. Implement it to use another client, for example one that logs in.
        ///
        /// Return [`Error::Compacted`], [`Error::LeaseExists`] and [`Error::LeaseNotFound`] as these
        /// variants. Any other error can be an [`Error::Other`].
        pub trait Store {$(
            $(#[$doc])*
            fn $name(&self, request: $request) -> impl Future<Output = Result<$response, Error>>;
        )+}

        impl Store for Client {$(
            async fn $name(&self, request: $request) -> Result<$response, Error> {
                self.connection.$name(request).await
            }
        )+}

        impl Store for Channel {$(
            async fn $name(&self, request: $request) -> Result<$response, Error> {
                Client::remote(self.clone()).connection.$name(request).await
            }
        )+}
    };
}

store! {
    /// Calls `KV/Range`.
    range(RangeRequest) -> RangeResponse;
    /// Calls `KV/Txn`.
    txn(TxnRequest) -> TxnResponse;
    /// Calls `Lease/LeaseGrant`.
    lease_grant(LeaseGrantRequest) -> LeaseGrantResponse;
    /// Calls `Lease/LeaseTimeToLive`.
    lease_time_to_live(LeaseTimeToLiveRequest) -> LeaseTimeToLiveResponse;
}

/// Sends requests without waiting for each response, and returns the responses in the same order.
pub(super) async fn pipelined<T, E>(
    requests: impl Iterator<Item: Future<Output = Result<T, E>>>,
) -> Result<Vec<T>, E> {
    stream::iter(requests).buffered(IN_FLIGHT_MAX).try_collect().await
}

/// Repeats a read of several requests if a compaction removes its revision.
pub(super) async fn despite_compaction<T, F: Future<Output = Result<T, StateError>>>(
    read: impl Fn() -> F,
) -> Result<T, StateError> {
    for _ in 1..READS_MAX {
        match read().await {
            Err(StateError::Store(Error::Compacted)) => {}
            result => return result,
        }
    }
    read().await
}

/// Reads the selected keys in order, at the revision of the returned header.
pub(super) async fn list(
    store: &impl Store,
    selections: &[Selection],
    keys_only: bool,
) -> Result<(ResponseHeader, Vec<KeyValue>), StateError> {
    let limit = if keys_only { PAGE_KEYS_MAX } else { PAGE_VALUES_MAX };
    let (mut header, mut kvs, mut size_bytes) = (None::<ResponseHeader>, Vec::new(), 0);
    for (key, range_end) in ranges(selections) {
        let revision = header.as_ref().map_or(0, |header| header.revision);
        let first =
            RangeRequest { key, range_end, limit, keys_only, revision, ..Default::default() };
        let mut paging = Paging { next: Some(first) };
        while let Some(request) = paging.next.clone() {
            let page = paging.advance(store.range(request).await?)?;
            size_bytes += page.size_bytes;
            if size_bytes > BYTES_MAX {
                return Err(StateError::TooLarge);
            }
            header = Some(page.header);
            kvs.extend(page.kvs.into_iter().filter(|kv| !kubernetes::is_left_alone(&kv.key)));
        }
    }
    Ok((header.ok_or(StateError::NothingSelected)?, kvs))
}
