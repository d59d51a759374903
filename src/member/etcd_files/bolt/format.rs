//! The byte layout of pages, metas and elements.
//!
//! ```text
//! page     0 id u64 │ 8 flags u16 │ 10 count u16 │ 12 overflow u32 │ 16 …
//! leaf     count × ( flags u32 │ pos u32 │ key length u32 │ value length u32 ) … keys and values
//! branch   count × ( pos u32 │ key length u32 │ page u64 )                    … keys
//! meta     magic u32 │ version u32 │ page size u32 │ flags u32 │ root u64 │ sequence u64
//!          │ freelist u64 │ high water u64 │ txid u64 │ FNV-1a of all this u64
//! bucket   root u64 │ sequence u64 │ a leaf page, if root is 0
//! ```
//!
//! `pos` counts from the start of its element. A page that is too small continues in `overflow`
//! further pages without headers. A leaf element with the flag [`BUCKET_ELEMENT`] holds a bucket:
//! its name and a [`BucketHeader`]. A small bucket is *inline*: its page is within the value.
//!
//! Decoding reads from the front of the input and returns `None` if the input is too short. The
//! caller must check the values.

use bytes::{Buf as _, BufMut};

/// The page size of written files, in bytes. Files with other page sizes can be read.
pub(crate) const PAGE_BYTES: usize = 4096;
/// The length of a page header, in bytes.
pub(crate) const PAGE_HEADER_BYTES: usize = 16;
/// The length of a leaf element without key and value, in bytes.
pub(crate) const LEAF_ELEMENT_BYTES: usize = 16;
/// The length of a branch element without key, in bytes.
pub(crate) const BRANCH_ELEMENT_BYTES: usize = 16;
/// The length of a meta, in bytes.
pub(crate) const META_BYTES: usize = 64;
/// The length of a bucket header, in bytes.
pub(crate) const BUCKET_HEADER_BYTES: usize = 16;

/// The first number of a meta.
pub(crate) const MAGIC: u32 = 0xED0C_DAED;
/// The only version of the format.
pub(crate) const VERSION: u32 = 2;
/// The freelist's page number if the file has no freelist. A writer has to compute it.
pub(crate) const NO_FREELIST: u64 = u64::MAX;
/// A freelist with this count or more has the real count in the first eight bytes.
pub(crate) const FREELIST_COUNT_AHEAD: u16 = u16::MAX;

/// Flag of a page of branch elements.
pub(crate) const BRANCH_PAGE: u16 = 0x01;
/// Flag of a page of leaf elements.
pub(crate) const LEAF_PAGE: u16 = 0x02;
/// Flag of a page that holds a meta.
pub(crate) const META_PAGE: u16 = 0x04;
/// Flag of a page that lists free pages.
pub(crate) const FREELIST_PAGE: u16 = 0x10;
/// Flag of a leaf element whose value is a bucket.
pub(crate) const BUCKET_ELEMENT: u32 = 0x01;

/// FNV-1a, 64 bits.
pub fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

/// The header of every page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PageHeader {
    /// The page number.
    pub(crate) id: u64,
    /// The type: [`BRANCH_PAGE`], [`LEAF_PAGE`], [`META_PAGE`] or [`FREELIST_PAGE`].
    pub(crate) flags: u16,
    /// Number of elements.
    pub(crate) count: u16,
    /// Number of overflow pages that follow.
    pub(crate) overflow: u32,
}

impl PageHeader {
    /// Encodes the header in [`PAGE_HEADER_BYTES`] bytes.
    pub(crate) fn encode(&self, to: &mut impl BufMut) {
        to.put_u64_le(self.id);
        to.put_u16_le(self.flags);
        to.put_u16_le(self.count);
        to.put_u32_le(self.overflow);
    }

    /// Decodes the header at the start of a page.
    pub(crate) fn decode(mut page: &[u8]) -> Option<PageHeader> {
        Some(PageHeader {
            id: page.try_get_u64_le().ok()?,
            flags: page.try_get_u16_le().ok()?,
            count: page.try_get_u16_le().ok()?,
            overflow: page.try_get_u32_le().ok()?,
        })
    }
}

/// A leaf element. It describes a key and a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LeafElement {
    /// 0, or [`BUCKET_ELEMENT`].
    pub(crate) flags: u32,
    /// The offset of the key from the start of the element. The value follows the key.
    pub(crate) pos: u32,
    /// The key's length, in bytes.
    pub(crate) key_len: u32,
    /// The value's length, in bytes.
    pub(crate) value_len: u32,
}

impl LeafElement {
    /// Encodes the element in [`LEAF_ELEMENT_BYTES`] bytes.
    pub(crate) fn encode(&self, to: &mut impl BufMut) {
        for field in [self.flags, self.pos, self.key_len, self.value_len] {
            to.put_u32_le(field);
        }
    }

    /// Decodes the element at the start of `bytes`.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<LeafElement> {
        Some(LeafElement {
            flags: bytes.try_get_u32_le().ok()?,
            pos: bytes.try_get_u32_le().ok()?,
            key_len: bytes.try_get_u32_le().ok()?,
            value_len: bytes.try_get_u32_le().ok()?,
        })
    }
}

/// A branch element. It describes a child and its first key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BranchElement {
    /// The offset of the key from the start of the element.
    pub(crate) pos: u32,
    /// The key's length, in bytes.
    pub(crate) key_len: u32,
    /// The page number of the child.
    pub(crate) page: u64,
}

impl BranchElement {
    /// Encodes the element in [`BRANCH_ELEMENT_BYTES`] bytes.
    pub(crate) fn encode(&self, to: &mut impl BufMut) {
        to.put_u32_le(self.pos);
        to.put_u32_le(self.key_len);
        to.put_u64_le(self.page);
    }

    /// Decodes the element at the start of `bytes`.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<BranchElement> {
        Some(BranchElement {
            pos: bytes.try_get_u32_le().ok()?,
            key_len: bytes.try_get_u32_le().ok()?,
            page: bytes.try_get_u64_le().ok()?,
        })
    }
}

/// The start of a bucket's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BucketHeader {
    /// The root page of its tree. 0 if the bucket is inline: then its page follows the header.
    pub(crate) root: u64,
    /// A counter for applications. etcd does not use it.
    pub(crate) sequence: u64,
}

impl BucketHeader {
    /// Encodes the header in [`BUCKET_HEADER_BYTES`] bytes.
    pub(crate) fn encode(&self, to: &mut impl BufMut) {
        to.put_u64_le(self.root);
        to.put_u64_le(self.sequence);
    }

    /// Decodes the header at the start of a bucket's value.
    pub(crate) fn decode(mut bytes: &[u8]) -> Option<BucketHeader> {
        let root = bytes.try_get_u64_le().ok()?;
        Some(BucketHeader { root, sequence: bytes.try_get_u64_le().ok()? })
    }
}

/// The entry point of a file. A file has two metas. The valid one with the higher `txid` counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Meta {
    /// The size of all pages of the file, in bytes.
    pub(crate) page_size: u32,
    /// The root of the tree that holds the buckets.
    pub(crate) root: BucketHeader,
    /// The page number of the freelist, or [`NO_FREELIST`].
    pub(crate) freelist: u64,
    /// The number of pages: all page numbers are below it.
    pub(crate) high_water: u64,
    /// The transaction ID.
    pub(crate) txid: u64,
}

/// Why a meta is invalid.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum MetaError {
    /// The input is too short.
    #[error("truncated")]
    CutOff,
    /// The magic number is wrong.
    #[error("wrong magic number")]
    Magic,
    /// The format version is unknown.
    #[error("unsupported format version {0}, expected {VERSION}")]
    Version(u32),
    /// The checksum does not match.
    #[error("checksum mismatch")]
    Checksum,
}

impl Meta {
    /// Encodes the meta with its checksum in [`META_BYTES`] bytes.
    pub(crate) fn encode(&self, to: &mut impl BufMut) {
        let mut summed = Vec::with_capacity(META_BYTES);
        for field in [MAGIC, VERSION, self.page_size, 0] {
            summed.put_u32_le(field);
        }
        self.root.encode(&mut summed);
        for field in [self.freelist, self.high_water, self.txid] {
            summed.put_u64_le(field);
        }
        to.put_slice(&summed);
        to.put_u64_le(fnv1a(&summed));
    }

    /// Decodes the bytes after a page header.
    ///
    /// # Errors
    /// [`MetaError`]. Page size and page numbers are not checked.
    pub(crate) fn decode(bytes: &[u8]) -> Result<Meta, MetaError> {
        let meta = bytes.first_chunk::<META_BYTES>().ok_or(MetaError::CutOff)?;
        let (mut fields, checksum) = meta.split_at(META_BYTES - size_of::<u64>());
        let is_intact = checksum == fnv1a(fields).to_le_bytes();
        let magic = fields.get_u32_le();
        if magic != MAGIC {
            return Err(MetaError::Magic);
        }
        let version = fields.get_u32_le();
        if version != VERSION {
            return Err(MetaError::Version(version));
        }
        if !is_intact {
            return Err(MetaError::Checksum);
        }
        let page_size = fields.get_u32_le();
        let _flags = fields.get_u32_le();
        Ok(Meta {
            page_size,
            root: BucketHeader { root: fields.get_u64_le(), sequence: fields.get_u64_le() },
            freelist: fields.get_u64_le(),
            high_water: fields.get_u64_le(),
            txid: fields.get_u64_le(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        bytes
    }

    #[test]
    fn fnv_is_the_one_that_go_has() {
        // Test vectors of the algorithm's authors.
        assert_eq!(fnv1a(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(fnv1a(b"a"), 0xaf63_dc4c_8601_ec8c);
        assert_eq!(fnv1a(b"foobar"), 0x8594_4171_f739_67e8);
    }

    #[test]
    fn what_is_written_is_read_and_is_as_long_as_it_says() {
        let header = PageHeader { id: 7, flags: LEAF_PAGE, count: 3, overflow: 2 };
        let bytes = encoded(|to| header.encode(to));
        assert_eq!(bytes, [7, 0, 0, 0, 0, 0, 0, 0, 2, 0, 3, 0, 2, 0, 0, 0]);
        assert_eq!((bytes.len(), PageHeader::decode(&bytes)), (PAGE_HEADER_BYTES, Some(header)));

        let leaf = LeafElement { flags: BUCKET_ELEMENT, pos: 32, key_len: 5, value_len: 16 };
        let bytes = encoded(|to| leaf.encode(to));
        assert_eq!((bytes.len(), LeafElement::decode(&bytes)), (LEAF_ELEMENT_BYTES, Some(leaf)));

        let branch = BranchElement { pos: 16, key_len: 17, page: 1 << 40 };
        let bytes = encoded(|to| branch.encode(to));
        let decoded = BranchElement::decode(&bytes);
        assert_eq!((bytes.len(), decoded), (BRANCH_ELEMENT_BYTES, Some(branch)));

        let bucket = BucketHeader { root: 9, sequence: 4 };
        let bytes = encoded(|to| bucket.encode(to));
        let decoded = BucketHeader::decode(&bytes);
        assert_eq!((bytes.len(), decoded), (BUCKET_HEADER_BYTES, Some(bucket)));
        assert_eq!(BucketHeader::decode(&bytes[..15]), None);
    }

    #[test]
    fn a_meta_is_refused_for_each_bit_that_differs() {
        let meta = Meta {
            page_size: 4096,
            root: BucketHeader { root: 12, sequence: 0 },
            freelist: NO_FREELIST,
            high_water: 13,
            txid: 2,
        };
        let bytes = encoded(|to| meta.encode(to));
        assert_eq!((bytes.len(), Meta::decode(&bytes)), (META_BYTES, Ok(meta)));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(Meta::decode(&flipped).is_err(), "bit {bit}");
        }
        assert_eq!(Meta::decode(&bytes[..63]), Err(MetaError::CutOff));
        assert_eq!(Meta::decode(&[0; 64]), Err(MetaError::Magic));
    }
}
