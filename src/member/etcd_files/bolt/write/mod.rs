//! Writes a file from sorted rows, sequentially, one bucket after the other.
//!
//! ```text
//! rows ─▶ leaf ─▶ page 3, 4, 5 …                    a full leaf becomes a page
//!          └─ first key, page ─▶ branch ─▶ page 90  a full branch becomes a page
//!                                 └─ ─▶ branch …    until only one page is left: the root
//! ```
//!
//! The first pages contain the root's page number and the number of pages, which are known only at
//! the end. So the same code processes the rows twice: first it only counts ([`Writer::planning`]),
//! then it writes with the known counts ([`Writer::writing`]). Between rows a writer holds about
//! one page for each level of the current bucket's tree, and the output that was not taken yet
//! ([`Writer::take`]).
//!
//! Leaves are filled as far as possible. A row larger than a page gets its own pages. A branch has
//! at least two children, because bbolt panics if it deletes a row in a branch with a single child.
//! So a full branch is written only when two more children exist for the next branch.
//!
//! Every bucket has its own pages. Inline buckets would save etcd no work at this size. The file
//! has an empty freelist.

use bytes::{BufMut as _, Bytes, BytesMut};

use super::format::{
    BRANCH_ELEMENT_BYTES, BRANCH_PAGE, BUCKET_ELEMENT, BranchElement, BucketHeader, FREELIST_PAGE,
    LEAF_ELEMENT_BYTES, LEAF_PAGE, LeafElement, META_BYTES, META_PAGE, Meta, PAGE_BYTES,
    PAGE_HEADER_BYTES, PageHeader,
};
use crate::invariant::invariant;

/// The page of the freelist, after the two metas.
const FREELIST: u64 = 2;
/// The first page of a tree.
const FIRST: u64 = 3;
/// The transaction ID of the file. It is even, so the next transaction writes its meta to page 1,
/// and page 0 stays valid until that is complete.
const TXID: u64 = 2;
/// The minimum number of children of a branch.
const CHILDREN_MIN: usize = 2;
/// The longest key that bbolt accepts, in bytes.
const KEY_MAX_BYTES: usize = 32768;
/// The longest value that bbolt accepts, in bytes.
const VALUE_MAX_BYTES: usize = (1 << 31) - 2;

/// Why a file cannot be written from the given rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Keys and bucket names must be in ascending order.
    #[error("a row is out of order")]
    OutOfOrder,
    /// A key is empty or too long for bbolt, or a value is too long.
    #[error(
        "a row has a key of {key} bytes and a value of {value} bytes, which bbolt does not \
             accept"
    )]
    Size {
        /// The key's length.
        key: usize,
        /// The value's length.
        value: usize,
    },
    /// The rows differ from those of the first pass.
    #[error("the rows differ from those that the file was planned for")]
    NotAsPlanned,
}

/// The result of the first pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Plan {
    root: u64,
    pages: u64,
}

impl Plan {
    /// The size of the file, in bytes.
    pub(crate) fn file_bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }
}

/// Writes a database. See the module documentation.
#[derive(Debug)]
pub struct Writer {
    pages: Pages,
    /// The result of the first pass. `None` during the first pass.
    plan: Option<Plan>,
    tree: Tree,
    /// The finished buckets: rows of the root.
    buckets: Vec<(Bytes, Bytes)>,
}

impl Writer {
    /// Creates a writer for the first pass, which only counts pages.
    pub fn planning() -> Writer {
        Writer::new(None)
    }

    /// Creates a writer for the second pass.
    pub fn writing(plan: Plan) -> Writer {
        let mut writer = Writer::new(Some(plan));
        let out = &mut writer.pages.out;
        for (id, txid) in [(0, TXID), (1, TXID - 1)] {
            PageHeader { id, flags: META_PAGE, count: 0, overflow: 0 }.encode(out);
            let meta = Meta {
                page_size: PAGE_BYTES as u32,
                root: BucketHeader { root: plan.root, sequence: 0 },
                freelist: FREELIST,
                high_water: plan.pages,
                txid,
            };
            meta.encode(out);
            fill_page(META_BYTES, out);
        }
        PageHeader { id: FREELIST, flags: FREELIST_PAGE, count: 0, overflow: 0 }.encode(out);
        fill_page(0, out);
        writer
    }

    fn new(plan: Option<Plan>) -> Writer {
        let pages = Pages { next: FIRST, is_written: plan.is_some(), out: BytesMut::new() };
        Writer { pages, plan, tree: Tree::default(), buckets: Vec::new() }
    }

    /// Adds a row to the current bucket.
    ///
    /// # Errors
    /// [`WriteError::OutOfOrder`], [`WriteError::Size`].
    pub fn row(&mut self, key: &[u8], value: &[u8]) -> Result<(), WriteError> {
        self.tree.row(&mut self.pages, 0, key, value)
    }

    /// Like [`Writer::row`] in the first pass, which does not need the value.
    ///
    /// # Errors
    /// Those of [`Writer::row`].
    pub(crate) fn plan_row(&mut self, key: &[u8], value_len: usize) -> Result<(), WriteError> {
        invariant!(self.is_planning(), "the second pass has the values");
        self.tree.make_room(&mut self.pages, 0, key, value_len)
    }

    /// Whether this is the first pass.
    pub(crate) fn is_planning(&self) -> bool {
        self.plan.is_none()
    }

    /// Ends the current bucket and names it. It contains all rows since the last bucket.
    ///
    /// # Errors
    /// [`WriteError::OutOfOrder`].
    pub fn end_bucket(&mut self, name: &'static str) -> Result<(), WriteError> {
        let root = std::mem::take(&mut self.tree).end(&mut self.pages);
        let mut header = BytesMut::new();
        BucketHeader { root, sequence: 0 }.encode(&mut header);
        let name = Bytes::from_static(name.as_bytes());
        if self.buckets.last().is_some_and(|(last, _)| *last >= name) {
            return Err(WriteError::OutOfOrder);
        }
        self.buckets.push((name, header.freeze()));
        Ok(())
    }

    /// Ends the file after the last bucket. The rest of the output can be taken then.
    ///
    /// # Errors
    /// [`WriteError::NotAsPlanned`]: the written file is invalid.
    pub fn end(&mut self) -> Result<Plan, WriteError> {
        let mut tree = std::mem::take(&mut self.tree);
        for (name, header) in std::mem::take(&mut self.buckets) {
            tree.row(&mut self.pages, BUCKET_ELEMENT, &name, &header)?;
        }
        let root = tree.end(&mut self.pages);
        let made = Plan { root, pages: self.pages.next };
        if self.plan.is_some_and(|plan| plan != made) {
            return Err(WriteError::NotAsPlanned);
        }
        Ok(made)
    }

    /// Returns the next `len` bytes of the file, or `None` if fewer are ready.
    pub fn take(&mut self, len: usize) -> Option<Bytes> {
        (self.pages.out.len() >= len).then(|| self.pages.out.split_to(len).freeze())
    }

    /// Returns how many bytes are ready to take.
    pub fn ready_bytes(&self) -> usize {
        self.pages.out.len()
    }
}

/// Allocates pages in order.
#[derive(Debug)]
struct Pages {
    next: u64,
    is_written: bool,
    out: BytesMut,
}

impl Pages {
    /// Allocates the pages for a content of this size and writes the header. Returns the page
    /// number.
    fn begin(&mut self, flags: u16, count: usize, content_bytes: usize) -> u64 {
        let id = self.next;
        let pages = (PAGE_HEADER_BYTES + content_bytes).div_ceil(PAGE_BYTES);
        self.next += pages as u64;
        if self.is_written {
            self.out.reserve(pages * PAGE_BYTES);
            // The casts lose nothing: a page has a few hundred elements, and a row has less than 2
            // GiB.
            let (count, overflow) = (count as u16, (pages - 1) as u32);
            PageHeader { id, flags, count, overflow }.encode(&mut self.out);
        }
        id
    }
}

/// Fills the rest of a page with zeros. `content_bytes` is the size of its content.
fn fill_page(content_bytes: usize, out: &mut BytesMut) {
    let used = PAGE_HEADER_BYTES + content_bytes;
    out.put_bytes(0, used.next_multiple_of(PAGE_BYTES) - used);
}

/// The tree of one bucket: the part that is not in pages yet.
#[derive(Debug, Default)]
struct Tree {
    leaf: Leaf,
    last_key: Vec<u8>,
    /// The branches, from the level above the leaves upwards.
    branches: Vec<Branch>,
}

/// Rows without a page.
#[derive(Debug, Default)]
struct Leaf {
    first_key: Bytes,
    /// Their `pos` is the offset in `content`.
    elements: Vec<LeafElement>,
    /// The keys and values. Empty in the first pass.
    content: Vec<u8>,
    /// The size of the elements, keys and values.
    bytes: usize,
}

/// Children without a parent page: the first key and the page number of each.
#[derive(Debug, Default)]
struct Branch {
    children: Vec<(Bytes, u64)>,
    bytes: usize,
}

impl Tree {
    fn row(
        &mut self,
        pages: &mut Pages,
        flags: u32,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), WriteError> {
        self.make_room(pages, flags, key, value.len())?;
        if pages.is_written {
            self.leaf.content.extend_from_slice(key);
            self.leaf.content.extend_from_slice(value);
        }
        Ok(())
    }

    /// Adds a row without its content.
    fn make_room(
        &mut self,
        pages: &mut Pages,
        flags: u32,
        key: &[u8],
        value_len: usize,
    ) -> Result<(), WriteError> {
        if key.is_empty() || key.len() > KEY_MAX_BYTES || value_len > VALUE_MAX_BYTES {
            return Err(WriteError::Size { key: key.len(), value: value_len });
        }
        if key <= self.last_key.as_slice() {
            return Err(WriteError::OutOfOrder);
        }
        key.clone_into(&mut self.last_key);
        let bytes = LEAF_ELEMENT_BYTES + key.len() + value_len;
        if self.leaf.bytes > 0 && PAGE_HEADER_BYTES + self.leaf.bytes + bytes > PAGE_BYTES {
            self.end_leaf(pages);
        }
        let leaf = &mut self.leaf;
        if leaf.elements.is_empty() {
            leaf.first_key = Bytes::copy_from_slice(key);
        }
        // The casts lose nothing: the total is below 4 GiB, because the size of a row is limited.
        let (pos, key_len, value_len) =
            (leaf.content.len() as u32, key.len() as u32, value_len as u32);
        leaf.elements.push(LeafElement { flags, pos, key_len, value_len });
        leaf.bytes += bytes;
        Ok(())
    }

    fn end_leaf(&mut self, pages: &mut Pages) {
        let (first, id) = self.leaf.write(pages);
        self.child(pages, 0, first, id);
    }

    /// Adds a finished page to the branch above it, which is at `level` in `branches`.
    fn child(&mut self, pages: &mut Pages, level: usize, first: Bytes, id: u64) {
        if self.branches.len() == level {
            self.branches.push(Branch::default());
        }
        let Some(branch) = self.branches.get_mut(level) else { return };
        let before_bytes = branch.bytes;
        branch.bytes += BRANCH_ELEMENT_BYTES + first.len();
        branch.children.push((first, id));
        // All children but the last do not fit into a page. All but the last two do.
        let closing = branch.children.len().saturating_sub(CHILDREN_MIN);
        if PAGE_HEADER_BYTES + before_bytes > PAGE_BYTES && closing >= CHILDREN_MIN {
            let (first, id) = branch.write(closing, pages);
            self.child(pages, level + 1, first, id);
        }
    }

    /// Writes the remaining pages and returns the page number of the root.
    fn end(mut self, pages: &mut Pages) -> u64 {
        // A bucket without rows has one empty leaf.
        if !self.leaf.elements.is_empty() || self.branches.is_empty() {
            self.end_leaf(pages);
        }
        let mut level = 0;
        while let Some(branch) = self.branches.get_mut(level) {
            if let [(_, root)] = branch.children.as_slice() {
                return *root;
            }
            // The last branch may be one child too large. Then it is split in two.
            let count = branch.children.len();
            let is_two = PAGE_HEADER_BYTES + branch.bytes > PAGE_BYTES && count >= 2 * CHILDREN_MIN;
            let first_part = if is_two { count - CHILDREN_MIN } else { count };
            for part in [first_part, count - first_part].into_iter().filter(|part| *part > 0) {
                if let Some(branch) = self.branches.get_mut(level) {
                    let (first, id) = branch.write(part, pages);
                    self.child(pages, level + 1, first, id);
                }
            }
            level += 1;
        }
        0
    }
}

impl Branch {
    /// Writes the first `count` children as a page. Returns its first key and its page number.
    fn write(&mut self, count: usize, pages: &mut Pages) -> (Bytes, u64) {
        let children: Vec<(Bytes, u64)> = self.children.drain(..count).collect();
        let bytes = children.iter().map(|(key, _)| BRANCH_ELEMENT_BYTES + key.len()).sum();
        self.bytes -= bytes;
        let id = pages.begin(BRANCH_PAGE, count, bytes);
        if pages.is_written {
            write_branch(&children, &mut pages.out);
            fill_page(bytes, &mut pages.out);
        }
        let first = children.into_iter().next().map(|(key, _)| key).unwrap_or_default();
        (first, id)
    }
}

impl Leaf {
    /// Moves the rows to a page. Returns its first key and its page number.
    fn write(&mut self, pages: &mut Pages) -> (Bytes, u64) {
        let count = self.elements.len();
        let id = pages.begin(LEAF_PAGE, count, self.bytes);
        if pages.is_written {
            for (index, element) in self.elements.iter().enumerate() {
                // In the file, the position counts from the element.
                let pos = element.pos + ((count - index) * LEAF_ELEMENT_BYTES) as u32;
                LeafElement { pos, ..*element }.encode(&mut pages.out);
            }
            pages.out.put_slice(&self.content);
            fill_page(self.bytes, &mut pages.out);
        }
        self.elements.clear();
        self.content.clear();
        self.bytes = 0;
        (std::mem::take(&mut self.first_key), id)
    }
}

fn write_branch(children: &[(Bytes, u64)], out: &mut BytesMut) {
    let mut pos = children.len() * BRANCH_ELEMENT_BYTES;
    for (key, page) in children {
        let element = BranchElement { pos: pos as u32, key_len: key.len() as u32, page: *page };
        element.encode(out);
        pos = pos + key.len() - BRANCH_ELEMENT_BYTES;
    }
    for (key, _) in children {
        out.put_slice(key);
    }
}

#[cfg(test)]
pub(crate) mod tests;
