//! Where a read in pages continues. The callers send the requests.

use bytes::Bytes;
use kvorum_member::error::Error;
use kvorum_member::pb::etcdserverpb::range_request::SortOrder;
use kvorum_member::pb::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use kvorum_member::pb::mvccpb::KeyValue;
use prost::Message as _;

/// A read of a range in pages, all at the revision of the first one. The keys must be sorted by key.
#[derive(Debug, Clone)]
pub struct Paging {
    /// The request for the next page; `None` after the last one.
    pub next: Option<RangeRequest>,
}

/// A decoded response.
#[derive(Debug)]
pub struct Page {
    /// Its revision is the one at which the keys were read.
    pub header: ResponseHeader,
    /// The keys.
    pub kvs: Vec<KeyValue>,
    /// The number of keys in this page and the later ones.
    pub count: i64,
    /// The size of the keys and values.
    pub size_bytes: usize,
}

impl Paging {
    /// Takes the response to [`Paging::next`].
    ///
    /// # Errors
    /// A key cannot be decoded. The next request is then unchanged.
    pub fn advance(&mut self, response: RangeResponse) -> Result<Page, Error> {
        let size_bytes = response.kvs.iter().map(Bytes::len).sum();
        let kvs = response.kvs.into_iter().map(decode).collect::<Result<Vec<_>, _>>()?;
        let mut header = response.header.unwrap_or_default();
        if let Some(request) = self.next.as_ref().filter(|request| request.revision > 0) {
            header.revision = request.revision;
        }
        let last = kvs.last().filter(|_| response.more);
        self.next = self.next.take().zip(last).map(|(mut request, last)| {
            match request.sort_order() {
                SortOrder::Descend => request.range_end = last.key.clone(),
                SortOrder::Ascend | SortOrder::None => {
                    request.key = [&last.key[..], b"\0"].concat().into()
                }
            }
            RangeRequest { revision: header.revision, ..request }
        });
        Ok(Page { header, kvs, count: response.count, size_bytes })
    }
}

/// A key of a response.
pub fn decode(kv: Bytes) -> Result<KeyValue, Error> {
    KeyValue::decode(kv)
        .map_err(|error| Error::Other(format!("invalid response of the server: {error}")))
}
