//! The value of a record of [`Table::Mvcc`](super::Table::Mvcc) on its way to the storage.

use bytes::Bytes;

/// The byte with the flags, and the `KeyValue`. They are two parts, because joining them would copy a large value.
#[derive(Debug, Clone)]
pub struct VersionValue {
    /// `None` if `rest` is the whole value.
    flags: Option<u8>,
    rest: Bytes,
}

impl VersionValue {
    pub(crate) fn new(flags: u8, kv: Bytes) -> VersionValue {
        VersionValue { flags: Some(flags), rest: kv }
    }

    /// The stored value is their concatenation.
    pub(crate) fn parts(&self) -> [&[u8]; 2] {
        [self.flags.as_slice(), &self.rest]
    }

    pub(super) fn len(&self) -> usize {
        self.flags.as_slice().len() + self.rest.len()
    }
}

impl From<Bytes> for VersionValue {
    fn from(whole: Bytes) -> VersionValue {
        VersionValue { flags: None, rest: whole }
    }
}

impl From<Vec<u8>> for VersionValue {
    fn from(whole: Vec<u8>) -> VersionValue {
        Bytes::from(whole).into()
    }
}
