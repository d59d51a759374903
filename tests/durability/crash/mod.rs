//! Crashes of the real binary with real sockets and real disks. Afterwards all acknowledged writes
//! are there, and a watcher continues without a gap.
//!
//! `just test crash` runs a few rounds of each; `just test-root crash` and `just test-etcd crash` run those that
//! need disks of their own, or etcd. `just test-long crash` repeats the first ones with the version file, and with
//! moves between the layouts. Variables change the rounds:
//!
//! ```text
//! KVORUM_CRASH_ROUNDS=200              rounds of kill -9
//! KVORUM_CRASH_ROUNDS_SPACE=100        during compactions and checkpoints
//! KVORUM_CRASH_ROUNDS_SNAPSHOT=100     during saves and restores
//! KVORUM_CRASH_ROUNDS_POWER=50         power failures
//! KVORUM_CRASH_POINTS=1000             interrupted file operations of each job
//! KVORUM_SEEDS=7                       the same random decisions again
//! ```
//!
//! * [`killed`]: SIGKILL under load, during the start, and during checkpoints. It shows nothing about syncs.
//! * [`interrupted`]: a kill, a full disk or a power cut at each file operation of a start, a command, or
//!   the installation of a snapshot.
//! * [`orderly`]: SIGTERM under load, and a start on an empty directory.
//! * [`space`]: SIGKILL during compactions, checkpoints and defragmentations.
//! * [`snapshot`]: SIGKILL during saves, restores and imports.
//! * [`syncs`]: the order of writes, renames and syncs, which a kill does not show.
//! * [`power_cut`]: only the current content of the block device remains.
//! * [`damage`]: torn, changed, swapped and missing files.
//! * [`full_disk`]: no space left, slowly or at once.
//! * [`neighbours`]: a disk that hangs or is full, and the other servers of the process.
//! * [`layouts`]: runs a test with the versions in sled, and in the version file.
//! * [`history`]: the answers and events that clients got, and the comparison with them.

mod damage;
mod full_disk;
mod history;
mod interrupted;
mod killed;
pub(crate) mod layouts;
mod load;
mod neighbours;
mod orderly;
mod power_cut;
mod snapshot;
mod space;
mod syncs;
mod watcher;

use std::str::FromStr;

use kvorum_member::random::Rng;

/// A number from the environment, or the default.
fn setting<T: FromStr>(name: &str, default: T) -> T {
    match std::env::var(name) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{name} is {text:?}, not a number")),
        Err(_) => default,
    }
}

fn seeded() -> Rng {
    Rng::new(test_support::seeds::single())
}
