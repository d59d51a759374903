//! Samples the memory and the disk use of a server during a long run, to show whether they stop growing.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::load::usage;
use crate::report::figures::Figures;
use crate::servers::server::Server;

pub const MEMORY_GROWTH: &str = "memory in the last quarter against the second";
pub const DISK_GROWTH: &str = "disk in the last quarter against the second";

/// Time between two samples.
const INTERVAL: Duration = Duration::from_millis(50);
/// Parts of the run for which the highest values are reported.
const QUARTERS: u32 = 4;

/// The use of a server at one time, or the highest use over some time.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    pub memory_bytes: u64,
    /// Without the raft log.
    pub disk_bytes: u64,
}

/// Takes samples until it is dropped.
pub struct Sampler {
    begun: Instant,
    samples: Rc<RefCell<Vec<(Instant, Usage)>>>,
    _task: JoinSet<()>,
}

impl Sampler {
    pub fn start(server: &Rc<Server>) -> Sampler {
        let samples = Rc::new(RefCell::new(Vec::new()));
        let mut task = JoinSet::new();
        task.spawn_local(sample(Rc::clone(server), Rc::clone(&samples)));
        Sampler { begun: Instant::now(), samples, _task: task }
    }

    /// The highest use until now.
    pub fn peak(&self) -> Usage {
        self.peak_between(self.begun, Instant::now())
    }

    /// Records the highest use in each quarter of the time until `ended`, and its growth. The first quarter is the
    /// warm-up.
    pub fn record_quarters(&self, ended: Instant, figures: &mut Figures) {
        let quarter = (ended - self.begun) / QUARTERS;
        let peaks: [Usage; QUARTERS as usize] = std::array::from_fn(|index| {
            let from = self.begun + quarter * index as u32;
            self.peak_between(from, from + quarter)
        });
        for (number, peak) in (1..).zip(peaks) {
            figures.size(&format!("memory in quarter {number}, at most"), peak.memory_bytes);
        }
        for (number, peak) in (1..).zip(peaks) {
            figures.size(&format!("disk in quarter {number}, at most"), peak.disk_bytes);
        }
        let [_, second, _, last] = peaks;
        figures.amount(MEMORY_GROWTH, last.memory_bytes as f64 / second.memory_bytes as f64, "");
        figures.amount(DISK_GROWTH, last.disk_bytes as f64 / second.disk_bytes as f64, "");
    }

    fn peak_between(&self, from: Instant, to: Instant) -> Usage {
        let mut peak = Usage::default();
        for (at, usage) in self.samples.borrow().iter() {
            if (from..to).contains(at) {
                peak.memory_bytes = peak.memory_bytes.max(usage.memory_bytes);
                peak.disk_bytes = peak.disk_bytes.max(usage.disk_bytes);
            }
        }
        peak
    }
}

async fn sample(server: Rc<Server>, samples: Rc<RefCell<Vec<(Instant, Usage)>>>) {
    loop {
        let memory_bytes = usage::resident_bytes(server.pid()).unwrap_or(0);
        let usage = Usage { memory_bytes, disk_bytes: server.disk_bytes() };
        samples.borrow_mut().push((Instant::now(), usage));
        tokio::time::sleep(INTERVAL).await;
    }
}
