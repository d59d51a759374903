//! A state that is larger than the server's memory limit.
//!
//! ```text
//! put and get a few hot keys ─▶ load the rest ─▶ get any keys ─▶ get the hot keys ─▶ put any keys
//! ```

use crate::error::Failure;
use crate::load::fill;
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::Figures;
use crate::scenarios::plan::{Plan, SETTLING, run_all};
use crate::servers::cgroup::Cgroup;
use crate::servers::server::Server;

const HOT_BEFORE: &str = "get hot keys before loading, 10 clients";
pub const HOT_AFTER: &str = "get hot keys after loading, 10 clients";
pub const LOADING: &str = "put every key";
pub const PUT: &str = "put random keys, 100 clients";
pub const GET: &str = "get random keys, 100 clients";
pub const MEMORY: &str = "memory at the end";
/// In the failure of a server that the kernel has killed at the limit.
pub const OUT_OF_MEMORY: &str = "killed for lack of memory";

const SIZE_MIB: usize = 4 << 10;
/// `--scale` does not go below this limit, because servers need memory without any data.
const LIMIT_MIB: usize = 512;
const VALUE_BYTES: usize = 16 << 10;
const HOT_KEYS: usize = 100;
/// Gets that bring the hot keys into the caches.
const WARMING_GETS: u64 = 20 * HOT_KEYS as u64;

/// The state and the limit.
pub struct Sizes {
    size_mib: usize,
    limit_mib: usize,
}

impl Sizes {
    /// The sizes that `--scale` asks for.
    pub fn of(plan: &Plan) -> Sizes {
        Sizes { size_mib: plan.scaled(SIZE_MIB), limit_mib: plan.scaled(LIMIT_MIB).max(LIMIT_MIB) }
    }

    /// For the head of a table.
    pub fn description(&self) -> String {
        let Sizes { size_mib, limit_mib } = self;
        format!(
            "{size_mib} MiB in values of {VALUE_BYTES} bytes, with a memory limit of {limit_mib} MiB."
        )
    }

    /// A cgroup with the limit.
    pub fn cgroup(&self) -> Result<Cgroup, String> {
        Cgroup::create((self.limit_mib as u64) << 20).map_err(|error| {
            format!(
                "{error}. Run the benchmark as root, or with cgroup v2 under \
                 `systemd-run --user --scope -p Delegate=yes`"
            )
        })
    }
}

/// Measures a server in a cgroup of its own.
pub async fn measure(plan: &Plan, side: usize, figures: &mut Figures) -> Result<(), Failure> {
    let sizes = &Sizes::of(plan);
    let cgroup = sizes.cgroup()?;
    let result = async {
        let server = Server::start(plan.program(side), &plan.directory, &[], Some(&cgroup)).await?;
        load_and_run(plan, sizes, &server, figures).await
    };
    result.await.map_err(|error| match cgroup.has_killed() {
        true => format!("{OUT_OF_MEMORY} ({error})").into(),
        false => error,
    })
}

async fn load_and_run(
    plan: &Plan,
    sizes: &Sizes,
    server: &Server,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (endpoint, val_size) = (server.endpoint(), VALUE_BYTES);
    let keys = ((sizes.size_mib << 20) / val_size).max(HOT_KEYS + 1);
    let any = |kind| Load { keys, val_size, ..plan.load(endpoint, kind, 100) };
    let get_hot = async |name, figures: &mut Figures| {
        let hot = Load { keys: HOT_KEYS, ..plan.load(endpoint, Kind::Range, 10) };
        workload::run(&Load { total: Some(WARMING_GETS), ..hot.clone() }, &[]).await?;
        run_all(server, &[(name, hot)], figures).await
    };
    fill::keys(endpoint, 0..HOT_KEYS, val_size).await?;
    get_hot(HOT_BEFORE, figures).await?;
    figures.amount(LOADING, fill::keys(endpoint, HOT_KEYS..keys, val_size).await?, "/s");
    tokio::time::sleep(SETTLING).await;
    figures.size("disk after loading, without the log", server.disk_bytes());
    run_all(server, &[(GET, any(Kind::Range))], figures).await?;
    get_hot(HOT_AFTER, figures).await?;
    run_all(server, &[(PUT, any(Kind::Put))], figures).await?;
    figures.memory(MEMORY, &[server.pid()])?;
    figures.size("of it without pages of files", server.anonymous_bytes()?);
    Ok(())
}
