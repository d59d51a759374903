//! Evicts the versions from sled's page cache. The state has them in memory, so nothing reads sled's copy.
//!
//! sled does not keep to the size of its cache. The cache has 256 shards, chosen by the ID of a page. A shard evicts
//! only after each 64 accesses, and never the page that was accessed last. Versions are written once, so their pages
//! would stay.
//!
//! A checkpoint therefore gets empty trees whose pages have 256 consecutive IDs, one for each shard. Reading these
//! trees often enough makes each shard evict what exceeds its size. If sled has reused the IDs of freed pages for
//! the trees, a few shards keep a page.

use super::database::{self, Database};
use crate::storage::StorageError;

/// The versions are evicted each time that this many bytes of them were written or read.
pub(super) const EVICT_AFTER_BYTES: usize = 1 << 20;
/// The number of empty trees. Each has a root and a leaf.
const TREES: u8 = 128;
/// A shard handles its 64 queued accesses at the next one.
const READS_PER_TREE: usize = 65;

/// Evicts the pages of the versions. Writes the trees if the checkpoint lacks them.
pub(super) fn evict(db: &Database) -> Result<(), StorageError> {
    db.call("evict pages", |db| {
        for number in 0..TREES {
            let tree = db.open_tree(tree_name(number))?;
            for _ in 0..READS_PER_TREE {
                tree.get([])?;
            }
        }
        Ok(())
    })?;
    database::free_garbage();
    Ok(())
}

/// Like [`evict`], but does nothing if the checkpoint lacks the trees.
pub(super) fn evict_without_writing(db: &Database) -> Result<(), StorageError> {
    let last_name = tree_name(TREES - 1);
    if db.usable()?.tree_names().iter().any(|name| *name == last_name) {
        evict(db)?;
    }
    Ok(())
}

/// The name is short, because sled writes all names again for each new tree.
fn tree_name(number: u8) -> [u8; 1] {
    [number]
}
