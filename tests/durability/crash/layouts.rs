//! Runs a test with the versions in sled, and with the versions in the version file. No test chooses its
//! layout by chance, and [`is_in`] shows whether a member has the intended one.

use std::fs;
use std::path::Path;

use kvorum_member::storage::Layout;
use test_support::wait::until;

/// Declares two tests that call an async function with a layout. An ordinary run takes only the default one.
macro_rules! in_each_layout {
    ($check:ident) => {
        mod $check {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn in_sled() {
                super::$check(kvorum_member::storage::Layout::Sled).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "takes long: just test-long"]
            async fn in_the_version_file() {
                super::$check(kvorum_member::storage::Layout::File).await;
            }
        }
    };
    ($check:ident, as root) => {
        mod $check {
            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs root: just test-root"]
            async fn in_sled() {
                super::$check(kvorum_member::storage::Layout::Sled).await;
            }

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            #[ignore = "needs root: just test-root"]
            async fn in_the_version_file() {
                super::$check(kvorum_member::storage::Layout::File).await;
            }
        }
    };
}
pub(crate) use in_each_layout;

/// The `--value-cache-bytes` that selects the default size.
const DEFAULT_CACHE: u64 = 0;

/// The `--value-cache-bytes` that leads to a layout. The limit for sled is half of it.
pub(crate) fn cache_bytes(layout: Layout) -> u64 {
    match layout {
        Layout::Sled => DEFAULT_CACHE,
        Layout::File => 1,
    }
}

pub(crate) fn cache_flag(layout: Layout) -> String {
    format!("--value-cache-bytes={}", cache_bytes(layout))
}

/// Whether the newest versions are in this layout. It tests whether the checkpoint has a version file, which is
/// created with its first versions, also during a move out of sled.
pub(crate) fn is_in(layout: Layout, data_dir: &Path) -> bool {
    let current = || fs::read_to_string(data_dir.join("member/CURRENT")).unwrap();
    let before = current();
    let checkpoint = data_dir.join("member").join(before.lines().next().unwrap());
    let found = if checkpoint.join("frozen").exists() { Layout::File } else { Layout::Sled };
    // A running member may have replaced the checkpoint, and removed the earlier one.
    found == layout && current() == before
}

/// Where the versions are in the rounds of a test that restarts a member under load.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Plan {
    Stay(Layout),
    /// From the version file to sled, and back.
    Move,
}

impl Plan {
    /// Each `--value-cache-bytes` lasts for two rounds. The first one can end during a move, and the second
    /// one waits for its end.
    const ROUNDS_PER_CACHE: u64 = 2;
    /// The rounds that [`Plan::Move`] needs for a move in each direction.
    pub(crate) const ROUNDS_TO_MOVE: u64 = 3 * Plan::ROUNDS_PER_CACHE;

    pub(crate) fn cache_bytes(self, round: u64) -> u64 {
        let caches: &[u64] = match self {
            Plan::Stay(Layout::Sled) => &[DEFAULT_CACHE],
            Plan::Stay(Layout::File) => &[1, 20_000],
            // The load exceeds the limit that follows from a medium cache while the member runs.
            Plan::Move => &[1, DEFAULT_CACHE, 2_000_000, DEFAULT_CACHE],
        };
        caches[(round / Plan::ROUNDS_PER_CACHE) as usize % caches.len()]
    }

    /// In the second round with a cache, waits until the member has its layout. A load must be running.
    pub(crate) async fn wait_for_layout(self, round: u64, data_dir: &Path) {
        if round.is_multiple_of(Plan::ROUNDS_PER_CACHE) {
            return;
        }
        let layout =
            if self.cache_bytes(round) == DEFAULT_CACHE { Layout::Sled } else { Layout::File };
        until(&format!("the layout {layout:?}"), async || is_in(layout, data_dir).then_some(()))
            .await;
    }
}
