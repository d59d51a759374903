//! Reads a file and checks everything in it.
//!
//! ```text
//! Database::open ─ the newer valid meta ─▶ page size, root, high water
//!      └─▶ Scan ── buckets() ─▶ names      a scan of all buckets checks the file: no page is used
//!            └──── rows(name) ─▶ rows      twice, none is out of bounds, keys ascend
//! ```
//!
//! Rows are returned in key order. Only the pages from the root to the current leaf are in memory,
//! and the data that was read ahead (`READ_AHEAD_BYTES`). Pages are read with `pread`, not mapped:
//! if the file is truncated meanwhile, the result is an error and not a signal, and no `unsafe` is
//! needed.
//!
//! These limits bound the work on a damaged file: a scan enters each page once (with one bit per
//! page), a tree has at most `DEPTH_MAX` levels, and a run of pages has at most `RUN_BYTES_MAX`
//! bytes.
//!
//! [`Scan::end`] checks that every page was in a tree or on the freelist, if the file has a
//! freelist (etcd writes none). Pages at or above the high water mark are not checked.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::{io, mem};

use bytes::{Buf as _, Bytes};

use super::format::{
    BRANCH_ELEMENT_BYTES, BRANCH_PAGE, BUCKET_ELEMENT, BUCKET_HEADER_BYTES, BranchElement,
    BucketHeader, FREELIST_COUNT_AHEAD, FREELIST_PAGE, LEAF_ELEMENT_BYTES, LEAF_PAGE, LeafElement,
    META_BYTES, Meta, MetaError, NO_FREELIST, PAGE_HEADER_BYTES, PageHeader,
};

/// The smallest page size, in bytes.
const PAGE_BYTES_MIN: u64 = 1 << 10;
/// The largest page size, in bytes.
const PAGE_BYTES_MAX: u64 = 1 << 24;
/// Read size for sequential access, in bytes.
const READ_AHEAD_BYTES: u64 = 256 << 10;
/// The maximum number of pages from a root to a leaf. If each level has twice the pages of the
/// level above, a tree of this depth has more pages than fit on a disk.
const DEPTH_MAX: usize = 48;
/// Size limit of a run of overflow pages, in bytes. It is larger than any etcd request.
const RUN_BYTES_MAX: u64 = 1 << 30;
/// The maximum number of buckets. etcd has ten.
const BUCKETS_MAX: usize = 1000;
const CUT_OFF: &str = "a row extends beyond the page";

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    Io(#[from] io::Error),
    /// The file is smaller than two pages.
    #[error(
        "too short for a bbolt database ({0} bytes): the file was truncated, or is not a database"
    )]
    TooShort(u64),
    /// Neither meta page is valid.
    #[error("not a bbolt database: first meta page: {first}; second meta page: {second}")]
    NoMeta {
        /// The problem of the first.
        first: MetaError,
        /// The problem of the second.
        second: MetaError,
    },
    /// The page size is invalid.
    #[error("invalid page size: {0} bytes")]
    PageSize(u32),
    /// The file is truncated.
    #[error("the file was truncated: it has {len} bytes instead of {needed}")]
    CutOff {
        /// Its length, in bytes.
        len: u64,
        /// The expected length, in bytes.
        needed: u64,
    },
    /// A page is damaged.
    #[error("page {page} is damaged: {problem}")]
    Page {
        /// The number of the page.
        page: u64,
        /// The problem.
        problem: &'static str,
    },
}

/// An open database.
#[derive(Debug)]
pub struct Database {
    file: File,
    len: u64,
    meta: Meta,
}

impl Database {
    /// Opens a database in the first `len` bytes of a file.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn open(file: File, len: u64) -> Result<Database, ReadError> {
        let meta = newest_meta(&file, len)?;
        let page_bytes = u64::from(meta.page_size);
        if !page_bytes.is_power_of_two() || !(PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes)
        {
            return Err(ReadError::PageSize(meta.page_size));
        }
        let needed = meta.high_water.saturating_mul(page_bytes);
        if needed > len {
            return Err(ReadError::CutOff { len, needed });
        }
        Ok(Database { file, len, meta })
    }

    /// Returns the total size of all pages, in bytes. The file may be longer.
    pub(crate) fn size_bytes(&self) -> u64 {
        // `open` has checked that this is at most the file's length.
        self.meta.high_water.saturating_mul(u64::from(self.meta.page_size))
    }

    /// Starts a scan of the whole file.
    ///
    /// # Errors
    /// The freelist, if there is one, is damaged.
    pub(crate) fn scan(&self) -> Result<Scan<'_>, ReadError> {
        let mut scan = Scan {
            pages: Pages {
                database: self,
                seen: vec![0; usize::try_from(self.meta.high_water / 64 + 1).unwrap_or_default()],
                ahead: Bytes::new(),
                ahead_at: 0,
                previous: Bytes::new(),
            },
        };
        // The two meta pages.
        scan.pages.enter(0, 2)?;
        if self.meta.freelist != NO_FREELIST {
            scan.pages.enter_freelist(self.meta.freelist)?;
        }
        Ok(scan)
    }
}

/// Returns the valid meta with the higher transaction ID.
fn newest_meta(file: &File, len: u64) -> Result<Meta, ReadError> {
    let read = |at: u64| -> Result<Result<Meta, MetaError>, ReadError> {
        let mut page = [0; PAGE_HEADER_BYTES + META_BYTES];
        if at + page.len() as u64 > len {
            return Ok(Err(MetaError::CutOff));
        }
        file.read_exact_at(&mut page, at)?;
        Ok(Meta::decode(page.get(PAGE_HEADER_BYTES..).unwrap_or_default()))
    };
    if len < 2 * PAGE_BYTES_MIN {
        return Err(ReadError::TooShort(len));
    }
    let first = read(0)?;
    // The first meta has the page size, and so the position of the second. If the first is damaged,
    // try each page size.
    let second = match &first {
        Ok(first) => read(u64::from(first.page_size))?,
        Err(_) => {
            let mut found = Err(MetaError::Magic);
            let mut at = PAGE_BYTES_MIN;
            while at <= PAGE_BYTES_MAX && found.is_err() {
                found = match read(at)? {
                    Ok(meta) if u64::from(meta.page_size) == at => Ok(meta),
                    Ok(_) => found,
                    Err(MetaError::Magic | MetaError::CutOff) => found,
                    Err(error) => Err(error),
                };
                at *= 2;
            }
            found
        }
    };
    match (first, second) {
        (Ok(first), Ok(second)) if second.txid > first.txid => Ok(second),
        (Ok(first), _) => Ok(first),
        (Err(_), Ok(second)) => Ok(second),
        (Err(first), Err(second)) => Err(ReadError::NoMeta { first, second }),
    }
}

/// A bucket in the root.
#[derive(Debug, Clone)]
pub(crate) struct BucketRow {
    /// Its name.
    pub(crate) name: Bytes,
    /// Its header, followed by a page if the bucket is inline.
    value: Bytes,
    /// The page that contains the value.
    page: u64,
}

/// A row in the page that a scan has reached.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Row<'a> {
    /// The key.
    pub(crate) key: &'a [u8],
    /// The value.
    pub(crate) value: &'a [u8],
}

/// One pass over a file. It can read each bucket once.
#[derive(Debug)]
pub(crate) struct Scan<'a> {
    pages: Pages<'a>,
}

impl<'a> Scan<'a> {
    /// Returns all buckets, sorted by name. Call it only once.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn buckets(&mut self) -> Result<Vec<BucketRow>, ReadError> {
        let root = self.pages.database.meta.root.root;
        let mut walk = Walk::from_page(&mut self.pages, root)?;
        let mut buckets = Vec::new();
        while let Some(Element { flags, key, value, page }) = walk.next(&mut self.pages)? {
            if flags != BUCKET_ELEMENT {
                return Err(ReadError::Page { page, problem: "a row of the root is not a bucket" });
            }
            if buckets.len() == BUCKETS_MAX {
                return Err(ReadError::Page { page, problem: "too many buckets" });
            }
            let (name, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
            buckets.push(BucketRow { name, value, page });
        }
        Ok(buckets)
    }

    /// Returns the rows of a bucket.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn rows(&mut self, bucket: &BucketRow) -> Result<Rows<'_, 'a>, ReadError> {
        let page = bucket.page;
        let header = BucketHeader::decode(&bucket.value)
            .ok_or(ReadError::Page { page, problem: "a bucket has no header" })?;
        let walk = if header.root == 0 {
            Walk::inline(bucket.value.slice(BUCKET_HEADER_BYTES..), page)?
        } else {
            Walk::from_page(&mut self.pages, header.root)?
        };
        Ok(Rows { pages: &mut self.pages, walk })
    }

    /// Checks, after all buckets were read, that every page was used or is free.
    ///
    /// # Errors
    /// A page is neither in a tree nor on the freelist.
    pub(crate) fn end(&self) -> Result<(), ReadError> {
        let meta = &self.pages.database.meta;
        if meta.freelist == NO_FREELIST {
            return Ok(());
        }
        match (0..meta.high_water).find(|page| !self.pages.is_seen(*page)) {
            Some(page) => {
                Err(ReadError::Page { page, problem: "it is neither in use nor on the freelist" })
            }
            None => Ok(()),
        }
    }
}

/// See [`Scan::rows`].
#[derive(Debug)]
pub(crate) struct Rows<'s, 'a> {
    pages: &'s mut Pages<'a>,
    walk: Walk,
}

impl Rows<'_, '_> {
    /// Returns the next row. Do not call it again after an error.
    ///
    /// # Errors
    /// [`ReadError`].
    pub(crate) fn next(&mut self) -> Result<Option<Row<'_>>, ReadError> {
        match self.walk.next(self.pages)? {
            None => Ok(None),
            Some(Element { flags: 0, key, value, .. }) => Ok(Some(Row { key, value })),
            Some(Element { page, .. }) => {
                Err(ReadError::Page { page, problem: "a row has unknown flags" })
            }
        }
    }
}

/// The pages of a file, and which of them the scan has entered.
#[derive(Debug)]
struct Pages<'a> {
    database: &'a Database,
    /// One bit for each page.
    seen: Vec<u64>,
    /// The last data read. `ahead_at` is its position in the file.
    ahead: Bytes,
    ahead_at: u64,
    /// The data before `ahead`. Its memory is reused if no page refers to it any more.
    previous: Bytes,
}

impl Pages<'_> {
    fn is_seen(&self, page: u64) -> bool {
        let word = usize::try_from(page / 64).ok().and_then(|word| self.seen.get(word));
        word.is_some_and(|word| word & 1 << (page % 64) != 0)
    }

    /// Marks `count` pages from `first` on as used.
    fn enter(&mut self, first: u64, count: u64) -> Result<(), ReadError> {
        let end = first.checked_add(count).filter(|end| *end <= self.database.meta.high_water);
        let Some(end) = end else {
            return Err(ReadError::Page { page: first, problem: "it is beyond the last page" });
        };
        for page in first..end {
            if self.is_seen(page) {
                return Err(ReadError::Page { page, problem: "it is used twice" });
            }
            if let Ok(at) = usize::try_from(page / 64)
                && let Some(word) = self.seen.get_mut(at)
            {
                *word |= 1 << (page % 64);
            }
        }
        Ok(())
    }

    /// Reads a page with its overflow pages.
    fn read(&mut self, page: u64) -> Result<(PageHeader, Bytes), ReadError> {
        let page_bytes = u64::from(self.database.meta.page_size);
        self.enter(page, 1)?;
        // `enter` has checked the page number, so this is within the file.
        let at = page.saturating_mul(page_bytes);
        let first = self.bytes(at, page_bytes)?;
        let damaged = |problem| ReadError::Page { page, problem };
        let header = PageHeader::decode(&first).ok_or(damaged("it has no header"))?;
        if header.id != page {
            return Err(damaged("its header has a different page number"));
        }
        if header.overflow == 0 {
            return Ok((header, first));
        }
        let run_bytes = (u64::from(header.overflow) + 1).saturating_mul(page_bytes);
        if run_bytes > RUN_BYTES_MAX {
            return Err(damaged("it has too many overflow pages"));
        }
        self.enter(page + 1, u64::from(header.overflow))?;
        drop(first);
        Ok((header, self.bytes(at, run_bytes)?))
    }

    /// Returns bytes of the file. The range must be within the file.
    fn bytes(&mut self, at: u64, len: u64) -> Result<Bytes, ReadError> {
        let ahead_end = self.ahead_at + self.ahead.len() as u64;
        if at < self.ahead_at || at + len > ahead_end {
            let goes_on = (self.ahead_at..=ahead_end).contains(&at);
            let wanted = if goes_on { len.max(READ_AHEAD_BYTES) } else { len };
            let wanted = wanted.min(self.database.len.saturating_sub(at));
            let mut read = mem::take(&mut self.previous).try_into_mut().unwrap_or_default();
            read.resize(usize::try_from(wanted).unwrap_or_default(), 0);
            self.database.file.read_exact_at(&mut read, at)?;
            self.previous = mem::replace(&mut self.ahead, read.freeze());
            self.ahead_at = at;
        }
        let mut bytes = self.ahead.clone();
        let skipped = usize::try_from(at - self.ahead_at).unwrap_or(usize::MAX);
        bytes.advance(skipped.min(bytes.len()));
        bytes.truncate(usize::try_from(len).unwrap_or(usize::MAX));
        Ok(bytes)
    }

    /// Marks the pages of the freelist, and the free pages, as used.
    fn enter_freelist(&mut self, page: u64) -> Result<(), ReadError> {
        let damaged = |problem| ReadError::Page { page, problem };
        let (header, mut bytes) = self.read(page)?;
        if header.flags != FREELIST_PAGE {
            return Err(damaged(
                "the meta page refers to it as the freelist, but it is not a freelist",
            ));
        }
        bytes.advance(PAGE_HEADER_BYTES);
        let mut count = u64::from(header.count);
        if header.count == FREELIST_COUNT_AHEAD {
            count = bytes.try_get_u64_le().map_err(|_| damaged("it is truncated"))?;
        }
        for _ in 0..count {
            let free = bytes.try_get_u64_le();
            self.enter(free.map_err(|_| damaged("it lists more pages than it can hold"))?, 1)?;
        }
        Ok(())
    }
}

/// A page on the path to the current leaf. `next` is its next element to read.
#[derive(Debug)]
struct Frame {
    page: u64,
    header: PageHeader,
    bytes: Bytes,
    next: usize,
}

impl Frame {
    /// Returns the position of the next element in the page, and moves past it.
    fn take_element(&mut self) -> usize {
        let at = PAGE_HEADER_BYTES + self.next * LEAF_ELEMENT_BYTES.max(BRANCH_ELEMENT_BYTES);
        self.next += 1;
        at
    }
}

/// An element of a leaf, and the number of its page.
struct Element<'a> {
    flags: u32,
    key: &'a [u8],
    value: &'a [u8],
    page: u64,
}

/// The path from a root to the current leaf.
#[derive(Debug)]
struct Walk {
    frames: Vec<Frame>,
    last_key: Vec<u8>,
}

impl Walk {
    fn from_page(pages: &mut Pages<'_>, root: u64) -> Result<Walk, ReadError> {
        let mut walk = Walk { frames: Vec::new(), last_key: Vec::new() };
        walk.descend(pages, root)?;
        Ok(walk)
    }

    /// Starts in an inline bucket. `bytes` is its only page, and `page` is the page around it.
    fn inline(bytes: Bytes, page: u64) -> Result<Walk, ReadError> {
        let header = PageHeader::decode(&bytes).filter(|header| header.flags == LEAF_PAGE);
        let problem = "an inline bucket in it is not a leaf page";
        let header = header.ok_or(ReadError::Page { page, problem })?;
        let frame = Frame { page, header, bytes, next: 0 };
        Ok(Walk { frames: vec![frame], last_key: Vec::new() })
    }

    fn descend(&mut self, pages: &mut Pages<'_>, page: u64) -> Result<(), ReadError> {
        let damaged = |problem| ReadError::Page { page, problem };
        if self.frames.len() == DEPTH_MAX {
            return Err(damaged("it is too deep in its tree"));
        }
        let (header, bytes) = pages.read(page)?;
        match header.flags {
            LEAF_PAGE => {}
            BRANCH_PAGE if header.count > 0 => {}
            BRANCH_PAGE => return Err(damaged("it is a branch page without children")),
            _ => return Err(damaged("it is neither a leaf page nor a branch page")),
        }
        self.frames.push(Frame { page, header, bytes, next: 0 });
        Ok(())
    }

    fn next(&mut self, pages: &mut Pages<'_>) -> Result<Option<Element<'_>>, ReadError> {
        self.go_to_leaf(pages)?;
        let Some(frame) = self.frames.last_mut() else { return Ok(None) };
        let page = frame.page;
        let damaged = |problem| ReadError::Page { page, problem };
        let at = frame.take_element();
        let element = frame.bytes.get(at..).unwrap_or_default();
        let found = LeafElement::decode(element).ok_or(damaged(CUT_OFF))?;
        let LeafElement { flags, pos, key_len, value_len } = found;
        let key = slice(&frame.bytes, at, pos, 0, key_len).ok_or(damaged(CUT_OFF))?;
        let value = slice(&frame.bytes, at, pos, key_len, value_len).ok_or(damaged(CUT_OFF))?;
        if key.is_empty() || *key <= *self.last_key {
            return Err(damaged("its keys are not in order"));
        }
        key.clone_into(&mut self.last_key);
        Ok(Some(Element { flags, key, value, page }))
    }

    /// Continues until the last frame is a leaf with an element left to read, or no frame is left.
    fn go_to_leaf(&mut self, pages: &mut Pages<'_>) -> Result<(), ReadError> {
        while let Some(frame) = self.frames.last_mut() {
            if frame.next == usize::from(frame.header.count) {
                self.frames.pop();
                continue;
            }
            if frame.header.flags == LEAF_PAGE {
                break;
            }
            let page = frame.page;
            let damaged = |problem| ReadError::Page { page, problem };
            let is_first = frame.next == 0;
            let at = frame.take_element();
            let branch = frame.bytes.clone();
            let element = branch.get(at..).unwrap_or_default();
            let found = BranchElement::decode(element).ok_or(damaged(CUT_OFF))?;
            let key = slice(&branch, at, found.pos, 0, found.key_len).ok_or(damaged(CUT_OFF))?;
            // All previous keys must be smaller than this key. The first row below must not be
            // smaller than it, which `check_first` checks. The key of a branch's first child may be
            // outdated.
            if !is_first && *key <= *self.last_key {
                return Err(damaged("its keys are not in order"));
            }
            self.descend(pages, found.page)?;
            if !is_first {
                self.check_first(key)?;
            }
        }
        Ok(())
    }

    /// Checks that the first key of the page just entered is at least `from` and above the last key.
    fn check_first(&self, from: &[u8]) -> Result<(), ReadError> {
        let Some(frame) = self.frames.last() else { return Ok(()) };
        let damaged = |problem| ReadError::Page { page: frame.page, problem };
        let element = frame.bytes.get(PAGE_HEADER_BYTES..).unwrap_or_default();
        let (pos, len) = match frame.header.flags {
            LEAF_PAGE => LeafElement::decode(element).map(|row| (row.pos, row.key_len)),
            _ => BranchElement::decode(element).map(|child| (child.pos, child.key_len)),
        }
        .ok_or(damaged(CUT_OFF))?;
        if frame.header.count == 0 {
            return Ok(());
        }
        let first = slice(&frame.bytes, PAGE_HEADER_BYTES, pos, 0, len);
        let first = first.ok_or(damaged(CUT_OFF))?;
        if first < from || *first <= *self.last_key {
            return Err(damaged("its first key is smaller than its key in the parent page"));
        }
        Ok(())
    }
}

/// Returns `len` bytes that start `pos + skipped` bytes after the start `at` of an element.
fn slice(page: &[u8], at: usize, pos: u32, skipped: u32, len: u32) -> Option<&[u8]> {
    let start = at.checked_add(pos as usize)?.checked_add(skipped as usize)?;
    let end = start.checked_add(len as usize)?;
    page.get(start..end)
}

#[cfg(test)]
mod tests;
