//! Reads, puts and deletes, and their responses.

use bytes::Bytes;
use kvorum_member::error::Error;
pub use kvorum_member::pb::etcdserverpb::range_request::{SortOrder, SortTarget};
use kvorum_member::pb::etcdserverpb::{self as pb, DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message as _;

use super::connection::Connection;
use super::remote::{Page, Paging};
use super::revision;

request! {
    /// The request of [`Client::get`](super::Client::get).
    Get(RangeRequest) -> Option<KeyValue>
}

impl Get {
    /// Reads the key at this revision; 0 is the newest.
    ///
    /// The call fails with [`Error::Compacted`] or [`Error::FutureRevision`] if the history does
    /// not contain the revision.
    pub fn revision(mut self, revision: i64) -> Get {
        self.request.revision = revision;
        self
    }

    /// Reads this member's state. The read never waits for other members and may return stale data.
    pub fn serializable(mut self) -> Get {
        self.request.serializable = true;
        self
    }

    /// Returns the whole response, which has the store's revision, also if the key does not exist.
    pub fn response(self) -> GetPrefix {
        GetPrefix { connection: self.connection, request: self.request }
    }

    async fn run(self) -> Result<Option<KeyValue>, Error> {
        Ok(GetResponse::decode(self.connection.range(self.request).await?)?.kvs.pop())
    }
}

request! {
    /// The request of [`Client::get_prefix`](super::Client::get_prefix) and
    /// [`Client::get_range`](super::Client::get_range).
    GetPrefix(RangeRequest) -> GetResponse
}

impl GetPrefix {
    pub(super) fn new(connection: &Connection, (key, range_end): (Bytes, Bytes)) -> GetPrefix {
        let request = RangeRequest { key, range_end, ..RangeRequest::default() };
        GetPrefix { connection: connection.clone(), request }
    }

    /// Reads the keys at this revision; 0 is the newest.
    ///
    /// The call fails with [`Error::Compacted`] or [`Error::FutureRevision`] if the history does
    /// not contain the revision.
    pub fn revision(mut self, revision: i64) -> GetPrefix {
        self.request.revision = revision;
        self
    }

    /// Reads this member's state. The read never waits for other members and may return stale data.
    pub fn serializable(mut self) -> GetPrefix {
        self.request.serializable = true;
        self
    }

    /// Returns at most this many keys; 0 means no limit. [`GetResponse::more`] tells whether there
    /// are more keys. [`GetPrefix::pages`] reads all of them.
    pub fn limit(mut self, keys: u32) -> GetPrefix {
        self.request.limit = keys.into();
        self
    }

    /// Returns only the keys after this one, for the next page of a list. Set
    /// [`revision`](GetPrefix::revision) to the first page's revision to read all pages at the same
    /// revision.
    pub fn after(mut self, key: &[u8]) -> GetPrefix {
        self.request.key = self.request.key.max([key, b"\0"].concat().into());
        self
    }

    /// Returns keys without their values.
    pub fn keys_only(mut self) -> GetPrefix {
        self.request.keys_only = true;
        self
    }

    /// Returns only [`GetResponse::count`], and no keys.
    pub fn count_only(mut self) -> GetPrefix {
        self.request.count_only = true;
        self
    }

    /// Sorts the keys before the limit applies. The default is by key, ascending.
    pub fn sort(mut self, by: SortTarget, order: SortOrder) -> GetPrefix {
        (self.request.sort_target, self.request.sort_order) = (by.into(), order.into());
        self
    }

    /// Returns only keys that were created at this revision or later.
    pub fn min_create_revision(mut self, revision: i64) -> GetPrefix {
        self.request.min_create_revision = revision;
        self
    }

    /// Returns only keys that were created at this revision or earlier.
    pub fn max_create_revision(mut self, revision: i64) -> GetPrefix {
        self.request.max_create_revision = revision;
        self
    }

    /// Returns only keys that were last put at this revision or later.
    pub fn min_mod_revision(mut self, revision: i64) -> GetPrefix {
        self.request.min_mod_revision = revision;
        self
    }

    /// Returns only keys that were last put at this revision or earlier.
    pub fn max_mod_revision(mut self, revision: i64) -> GetPrefix {
        self.request.max_mod_revision = revision;
        self
    }

    /// Reads the keys in pages of this many, all at the revision of the first page. It replaces the limit.
    pub fn pages(self, keys: u32) -> Pages {
        let GetPrefix { connection, request } = self.limit(keys);
        Pages { connection, paging: Paging { next: Some(request) } }
    }

    async fn run(self) -> Result<GetResponse, Error> {
        GetResponse::decode(self.connection.range(self.request).await?)
    }
}

/// The result of [`GetPrefix::pages`].
#[derive(Debug, Clone)]
#[must_use = "pages are read by `next`"]
pub struct Pages {
    connection: Connection,
    paging: Paging,
}

impl Pages {
    /// Reads the next page, or returns `None` after the last one. The first page can be empty. The `revision`
    /// of each page is the one at which it was read, and its `count` includes the later pages. Cancel-safe.
    ///
    /// # Errors
    /// [`Error::Compacted`]: begin again. [`Error::Unimplemented`] if the keys are not sorted by key. After
    /// other errors, the next call reads the same page.
    pub async fn next(&mut self) -> Result<Option<GetResponse>, Error> {
        tokio::task::coop::consume_budget().await;
        let Some(request) = self.paging.next.clone() else { return Ok(None) };
        if request.sort_target() != SortTarget::Key {
            return Err(Error::Unimplemented(
                "pages can be sorted only by key; use limit, or sort the keys after reading them",
            ));
        }
        let response = self.connection.range(request).await?;
        let (more, Page { header, kvs, count, .. }) =
            (response.more, self.paging.advance(response)?);
        Ok(Some(GetResponse { revision: header.revision, kvs, count, more }))
    }
}

/// The response to a read.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct GetResponse {
    /// The newest revision at the time of the read. To watch all later changes, start the watch at
    /// the next revision.
    pub revision: i64,
    /// The keys, in order.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in the range, regardless of the limit.
    pub count: i64,
    /// Whether the limit omitted some keys.
    pub more: bool,
}

impl GetResponse {
    pub(super) fn decode(response: pb::RangeResponse) -> Result<GetResponse, Error> {
        Ok(GetResponse {
            revision: revision(response.header),
            kvs: key_values(response.kvs)?,
            count: response.count,
            more: response.more,
        })
    }
}

request! {
    /// The request of [`Client::put`](super::Client::put).
    Put(PutRequest) -> PutResponse
}

impl Put {
    /// Attaches the key to a lease; the key is deleted when the lease ends. Without this option, or
    /// with 0, the key is detached from any lease that it had.
    ///
    /// The call fails with [`Error::LeaseNotFound`] if the lease does not exist.
    pub fn lease(mut self, id: i64) -> Put {
        self.request.lease = id;
        self
    }

    /// Keeps the key's lease. The call fails with [`Error::KeyNotFound`] if the key does not exist.
    pub fn ignore_lease(mut self) -> Put {
        self.request.ignore_lease = true;
        self
    }

    /// Keeps the key's value, to change only its lease. The value of the put must be empty. The call fails
    /// with [`Error::KeyNotFound`] if the key does not exist.
    pub fn ignore_value(mut self) -> Put {
        self.request.ignore_value = true;
        self
    }

    /// Returns the previous key-value pair.
    pub fn prev_kv(mut self) -> Put {
        self.request.prev_kv = true;
        self
    }

    async fn run(self) -> Result<PutResponse, Error> {
        PutResponse::decode(self.connection.put(self.request).await?)
    }
}

/// The response to a put.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct PutResponse {
    /// The revision of the put.
    pub revision: i64,
    /// The previous key-value pair, if it was requested and the key existed.
    pub prev_kv: Option<KeyValue>,
}

impl PutResponse {
    pub(super) fn decode(response: pb::PutResponse) -> Result<PutResponse, Error> {
        let prev_kv = Some(response.prev_kv).filter(|kv| !kv.is_empty());
        Ok(PutResponse {
            revision: revision(response.header),
            prev_kv: prev_kv.map(key_value).transpose()?,
        })
    }
}

request! {
    /// The request of [`Client::delete`](super::Client::delete),
    /// [`Client::delete_prefix`](super::Client::delete_prefix) and
    /// [`Client::delete_range`](super::Client::delete_range).
    Delete(DeleteRangeRequest) -> DeleteResponse
}

impl Delete {
    /// Returns the deleted key-value pairs.
    pub fn prev_kv(mut self) -> Delete {
        self.request.prev_kv = true;
        self
    }

    async fn run(self) -> Result<DeleteResponse, Error> {
        DeleteResponse::decode(self.connection.delete_range(self.request).await?)
    }
}

/// The response to a delete.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct DeleteResponse {
    /// The revision of the delete, or the newest revision if no key was deleted.
    pub revision: i64,
    /// The number of deleted keys.
    pub deleted: i64,
    /// The deleted key-value pairs in order, if they were requested.
    pub prev_kvs: Vec<KeyValue>,
}

impl DeleteResponse {
    pub(super) fn decode(response: pb::DeleteRangeResponse) -> Result<DeleteResponse, Error> {
        Ok(DeleteResponse {
            revision: revision(response.header),
            deleted: response.deleted,
            prev_kvs: key_values(response.prev_kvs)?,
        })
    }
}

/// Decodes a stored record. The server itself encoded it, so an error means corruption.
fn key_value(encoded: Bytes) -> Result<KeyValue, Error> {
    KeyValue::decode(encoded).map_err(|_| Error::Corrupt)
}

fn key_values(encoded: Vec<Bytes>) -> Result<Vec<KeyValue>, Error> {
    encoded.into_iter().map(key_value).collect()
}
