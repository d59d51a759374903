//! Splits a streamed range into messages like etcd 3.7.
//!
//! ```text
//! 10 keys │ 20 keys │ 40 keys │ … │ the last keys, with header, `more` and `count`
//! ```
//!
//! The first message has 10 keys. The next one has twice as many if the message was smaller than
//! half of `--max-request-bytes`, and half as many if it was larger than twice that value. A
//! message has fewer keys if the request's limit is reached.
//!
//! The last message always contains the last keys. kube-apiserver stops reading when it has as many
//! keys as it requested, and needs the header by then. So a message is sent only after one more key
//! was found, or after the end of the range was reached.
//!
//! The merged messages equal the response of a unary range. So a range that needs sorting is one message. etcd sorts
//! each message by itself, and then repeats and skips keys.

use prost::Message as _;
use prost::encoding::encoded_len_varint;

use super::answer::RangeAnswer;
use super::check::is_in_key_order;
use super::txn::{RangeScan, Reads, ScanProgress};
use crate::pb::etcdserverpb::{RangeRequest, RangeResponse};

/// Number of keys in the first message; etcd's value.
const FIRST_KEYS: usize = 10;

/// A streamed range in progress.
#[derive(Debug)]
pub(crate) struct Chunks {
    scan: RangeScan,
    /// Number of keys in the next message, unless the range or its limit ends earlier.
    keys: usize,
    target_bytes: usize,
}

/// The result of a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ready {
    /// No message is ready: take another step.
    Nothing,
    /// A message is ready and more will follow: call [`Chunks::take`].
    Message,
    /// The last message is ready: call [`Chunks::finish`].
    Last,
}

impl Chunks {
    /// Starts a range that passed [`super::check::check_range_stream`]. `max_request_bytes` is the
    /// target size of a message.
    ///
    /// # Errors
    /// `Compacted` or `FutureRevision`.
    pub(crate) fn new(
        request: RangeRequest,
        store: &impl Reads,
        max_request_bytes: usize,
    ) -> Result<Chunks, crate::error::Error> {
        // A negative limit means no limit. etcd then sends everything in one message.
        let is_split = request.limit >= 0 && is_in_key_order(&request);
        let keys = if is_split { FIRST_KEYS } else { usize::MAX };
        let scan = RangeScan::of(request, store)?;
        Ok(Chunks { scan, keys, target_bytes: max_request_bytes })
    }

    /// The revision that is read. It must not be compacted before the last step.
    pub(crate) fn at(&self) -> i64 {
        self.scan.at()
    }

    /// See [`RangeScan::size_bytes`].
    pub(crate) fn size_bytes(&self) -> usize {
        self.scan.size_bytes()
    }

    /// Processes at most `max_keys` more keys, live or deleted.
    pub(crate) fn step(&mut self, store: &impl Reads, max_keys: usize) -> Ready {
        // Look for one key beyond the message, to know whether it is the last message.
        let missing = self.keys.saturating_add(1).saturating_sub(self.scan.ready());
        let step = self.scan.step_to(store, missing, max_keys);
        if self.scan.ready() > self.keys {
            Ready::Message
        } else if step == ScanProgress::Done {
            Ready::Last
        } else {
            Ready::Nothing
        }
    }

    /// Returns the message that is ready, and uses its size to choose the number of keys in the next one.
    pub(crate) fn take(&mut self) -> RangeAnswer {
        let kvs = self.scan.take_kvs(self.keys);
        // Like etcd, the size includes a header, `more` and `count`, although this message is sent without them. `rest`
        // exists only to measure those fields.
        let header = super::header(self.scan.header_revision);
        let count = i64::try_from(kvs.len()).unwrap_or(i64::MAX).saturating_add(1);
        let rest = RangeResponse { header, kvs: Vec::new(), more: true, count };
        // Each key is encoded as a one-byte tag, a length and its bytes.
        let field_len = |len: usize| 1 + encoded_len_varint(len as u64) + len;
        let kvs_bytes: usize = kvs.iter().map(|kv| field_len(kv.len())).sum();
        self.keys = next_keys(self.keys, rest.encoded_len() + kvs_bytes, self.target_bytes);
        RangeAnswer { kvs, ..RangeAnswer::default() }
    }

    /// Returns the last message.
    pub(crate) fn finish(self) -> RangeAnswer {
        self.scan.finish()
    }
}

/// The number of keys in the next message, after a message of `keys` keys and `bytes` bytes.
fn next_keys(keys: usize, bytes: usize, target_bytes: usize) -> usize {
    if bytes < target_bytes / 2 {
        keys.saturating_mul(2)
    } else if bytes > target_bytes.saturating_mul(2) {
        (keys / 2).max(1)
    } else {
        keys
    }
}

#[cfg(test)]
mod tests;
