//! A clock that keeps running while the machine is suspended.
//!
//! On Linux and macOS, [`std::time::Instant`] stops during a suspend. Meanwhile, other members may have
//! elected another leader, and leases may have expired. With that clock, a resumed member would
//! take its old information for current.

#[cfg(test)]
use std::sync::Arc;
#[cfg(test)]
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// See the module documentation.
#[derive(Debug, Clone, Default)]
pub enum BootClock {
    /// The system's clock.
    #[default]
    System,
    /// Microseconds set by the simulator.
    #[cfg(test)]
    Simulated(Arc<AtomicU64>),
}

impl BootClock {
    /// The time since a moment that is fixed for the whole process.
    pub fn now(&self) -> Duration {
        match self {
            BootClock::System => system(),
            #[cfg(test)]
            BootClock::Simulated(micros) => Duration::from_micros(micros.load(Ordering::Relaxed)),
        }
    }
}

fn system() -> Duration {
    #[cfg(any(target_os = "linux", target_os = "android"))]
    let clock = rustix::time::ClockId::Boottime;
    // On macOS, this one counts the time of a suspend.
    #[cfg(not(any(target_os = "linux", target_os = "android")))]
    let clock = rustix::time::ClockId::Monotonic;
    let now = rustix::time::clock_gettime(clock);
    let secs = u64::try_from(now.tv_sec).unwrap_or(0);
    Duration::new(secs, u32::try_from(now.tv_nsec).unwrap_or(0))
}
