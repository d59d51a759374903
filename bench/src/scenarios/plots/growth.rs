//! How cost grows with keys, watchers, connections and the size of values.
//!
//! One server goes through all steps of a sweep, from the smallest to the largest.

use std::time::Duration;

use rustix::process::Signal;

use crate::error::Failure;
use crate::load::watchers::Watchers;
use crate::load::workload::{Kind, Load, USUAL_KEYS, VALUE_BYTES};
use crate::load::{fill, usage};
use crate::report::figures::{Aspect, Figures};
use crate::scenarios::plan::{Plan, SETTLING, run_all};

const MEMORY: &str = "memory";
const MEMORY_LOADED: &str = "memory after loading";
const START: &str = "start";
const PUT: &str = "put";
const GET: &str = "get";
const EVENTS: &str = "events";

const SMALL_VALUE_BYTES: usize = 32;
/// The most bytes that the key space has while the size of values grows.
const STATE_BYTES: usize = 64 << 20;
/// How long a server may take for a sweep, besides the time of its runs.
const TIMEOUT: Duration = Duration::from_secs(1_200);

/// The quantity that grows.
#[derive(Clone, Copy, PartialEq)]
pub enum Sweep {
    Watchers,
    Connections,
    Values,
    Keys,
}

impl Sweep {
    pub const ALL: [Sweep; 4] = [Sweep::Watchers, Sweep::Connections, Sweep::Values, Sweep::Keys];

    /// What `--only` and the file call it.
    pub fn name(self) -> &'static str {
        match self {
            Sweep::Keys => "keys",
            Sweep::Watchers => "watchers",
            Sweep::Connections => "connections",
            Sweep::Values => "values",
        }
    }

    /// What is measured.
    pub fn title(self) -> &'static str {
        match self {
            Sweep::Keys => "Keys of 32 B with values of 32 B; gets by 100 clients",
            Sweep::Watchers => "Watchers of one key, at up to 50,000 events/s",
            Sweep::Connections => "Connections with one request in flight each; values of 256 B",
            Sweep::Values => "Size of values; 10 clients",
        }
    }

    /// The sizes, in ascending order.
    pub fn steps(self, plan: &Plan) -> Vec<usize> {
        let full: &[usize] = match self {
            Sweep::Keys => &[10_000, 100_000, 1_000_000, 10_000_000],
            Sweep::Watchers => &[100, 1_000, 10_000, 100_000],
            Sweep::Connections => &[1, 10, 100, 500, 2_000],
            // A trial has fewer values, not smaller ones.
            Sweep::Values => return vec![32, 256, 4 << 10, 64 << 10, 1 << 20],
        };
        let mut steps: Vec<usize> = full.iter().map(|size| plan.scaled(*size)).collect();
        steps.dedup();
        steps
    }

    /// The title of each panel, and the figure that it shows.
    pub fn panels(self) -> &'static [(&'static str, &'static str, Aspect)] {
        match self {
            Sweep::Keys => &[
                ("RSS after loading, MiB", MEMORY_LOADED, Aspect::Amount),
                ("RSS after a start and gets, MiB", MEMORY, Aspect::Amount),
                ("start after SIGTERM, ms", START, Aspect::Amount),
                ("gets per second", GET, Aspect::Rate),
                ("CPU per get, µs", GET, Aspect::Cpu),
                ("p99 of gets, ms", GET, Aspect::P99),
            ],
            Sweep::Watchers => &[
                ("RSS, MiB", MEMORY, Aspect::Amount),
                ("CPU per event, µs", EVENTS, Aspect::Cpu),
                ("p99 from put to event, ms", EVENTS, Aspect::P99),
            ],
            Sweep::Connections | Sweep::Values => &[
                ("puts per second", PUT, Aspect::Rate),
                ("CPU per put, µs", PUT, Aspect::Cpu),
                ("p99 of puts, ms", PUT, Aspect::P99),
                ("gets per second", GET, Aspect::Rate),
                ("CPU per get, µs", GET, Aspect::Cpu),
                ("p99 of gets, ms", GET, Aspect::P99),
            ],
        }
    }

    /// The figures of each step. A failure ends the sweep, and is recorded in its step.
    pub async fn measure(self, plan: &Plan, side: usize) -> Vec<Figures> {
        let mut steps: Vec<_> =
            self.steps(plan).into_iter().map(|size| (size, Figures::default())).collect();
        let timeout = TIMEOUT + plan.duration * 2 * steps.len() as u32;
        let result = tokio::time::timeout(timeout, self.grow(plan, side, &mut steps)).await;
        let result =
            result.unwrap_or_else(|_| Err(format!("not finished after {timeout:?}").into()));
        let mut figures: Vec<Figures> = steps.into_iter().map(|(_, figures)| figures).collect();
        let incomplete =
            |step: &Figures| self.panels().iter().any(|(_, name, _)| step.sample(name).is_none());
        if let (Err(error), Some(step)) = (result, figures.iter().position(incomplete)) {
            figures[step].fail(&error);
        }
        figures
    }

    async fn grow(
        self,
        plan: &Plan,
        side: usize,
        steps: &mut [(usize, Figures)],
    ) -> Result<(), Failure> {
        if self == Sweep::Connections {
            // Those of the run before may still be open.
            usage::allow_connections(2 * steps.last().map_or(0, |(size, _)| *size))?;
        }
        let mut server = plan.server(side).await?;
        let endpoint = server.endpoint().to_owned();
        let gets = |clients| plan.load(&endpoint, Kind::Range, clients);
        let and_puts = |gets: Load| [(GET, gets.clone()), (PUT, Load { kind: Kind::Put, ..gets })];
        let steps = steps.iter_mut().map(|(size, figures)| (*size, figures));
        match self {
            Sweep::Keys => {
                let mut loaded = 0;
                for (keys, figures) in steps {
                    fill::keys(&endpoint, loaded..keys, SMALL_VALUE_BYTES).await?;
                    loaded = keys;
                    tokio::time::sleep(SETTLING).await;
                    figures.memory(MEMORY_LOADED, &[server.pid()])?;
                    server.restart(Signal::TERM).await?;
                    figures.time(START, server.startup());
                    run_all(&server, &[(GET, Load { keys, ..gets(100) })], figures).await?;
                    figures.memory(MEMORY, &[server.pid()])?;
                }
            }
            Sweep::Watchers => {
                let mut watchers = Watchers::connect(server.endpoint(), server.pid(), true).await?;
                for (count, figures) in steps {
                    watchers.grow_to(count).await?;
                    figures.run(EVENTS, watchers.run(plan.duration).await?)?;
                    figures.memory(MEMORY, &[server.pid()])?;
                }
            }
            Sweep::Connections => {
                fill::keys(&endpoint, 0..USUAL_KEYS, VALUE_BYTES).await?;
                for (conns, figures) in steps {
                    run_all(&server, &and_puts(Load { conns, ..gets(conns) }), figures).await?;
                }
            }
            Sweep::Values => {
                for (val_size, figures) in steps {
                    let keys = plan.scaled(USUAL_KEYS.min(STATE_BYTES / val_size));
                    fill::keys(&endpoint, 0..keys, val_size).await?;
                    run_all(&server, &and_puts(Load { keys, val_size, ..gets(10) }), figures)
                        .await?;
                }
            }
        }
        Ok(())
    }
}
