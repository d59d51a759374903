//! One client that sends a request after the other, as a test does.

use crate::error::Failure;
use crate::load::fill;
use crate::load::workload::{Kind, Load, PrefixWatch, VALUE_BYTES};
use crate::report::KVORUM;
use crate::report::figures::Figures;
use crate::scenarios::physical;
use crate::scenarios::plan::{Plan, run_all};

/// The names of a get, a put and a compare-and-put.
pub type Names = [&'static str; 3];

pub const DURABLE: Names = ["get", "put", "compare and put"];
pub const NO_FSYNC: Names = ["get, no fsync", "put, no fsync", "compare and put, no fsync"];
const IN_MEMORY: Names = ["get, in memory", "put, in memory", "compare and put, in memory"];

/// Compare-and-puts without fsync whose prefix is watched, as in envtest.
pub const WATCHED: [(&str, Kind, PrefixWatch); 4] = [
    ("watched update, no fsync", Kind::TxnUpdate, PrefixWatch::OfWriter),
    ("watched update and its event", Kind::TxnToEvent, PrefixWatch::OfWriter),
    ("watched update, other connection", Kind::TxnUpdate, PrefixWatch::Separate),
    ("watched update and its event, other connection", Kind::TxnToEvent, PrefixWatch::Separate),
];

/// Few, because the first compare-and-put of each key fails, and takes two requests.
const KEYS: usize = 100;

/// Measures an empty server for each way to store data.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let ways: [(Names, &[&str]); 3] =
        [(NO_FSYNC, &["--unsafe-no-fsync"]), (IN_MEMORY, &["--in-memory"]), (DURABLE, &[])];
    for (names, flags) in ways {
        if names == IN_MEMORY && side != KVORUM {
            continue;
        }
        let server = plan.server_with(side, flags).await?;
        fill::keys(server.endpoint(), 0..KEYS, VALUE_BYTES).await?;
        let load = |kind| Load { keys: KEYS, ..plan.load(server.endpoint(), kind, 1) };
        let loads = [Kind::Range, Kind::Put, Kind::TxnUpdate].map(load);
        run_all(&server, &names.into_iter().zip(loads).collect::<Vec<_>>(), figures).await?;
        if names == NO_FSYNC {
            let watched = WATCHED.map(|(name, kind, watch)| {
                (name, Load { prefix_watch: Some(watch), ..load(kind) })
            });
            run_all(&server, &watched, figures).await?;
        }
        if names == DURABLE {
            let syncs = physical::syncs(&server.member.directory().join("zeros"), plan.duration)?;
            figures.run(physical::SYNC, syncs)?;
        }
    }
    Ok(())
}
