//! The options of the control planes that the tests of one process share, and the choice between a reset and a start.

use std::io::{self, Write as _};
use std::time::Duration;
use std::{env, fmt};

use crate::control_plane::ControlPlane;
use crate::manifests::Manifests;
use crate::server::Server;
use crate::slots::Slots;

/// The default of [`Pool::limit`]. An API server takes hundreds of megabytes, and seconds of processor time to start.
const PLANES_MAX: usize = 2;
/// The default of [`Pool::timeout`]. It is longer than kvorum waits for Kubernetes, so that its own error comes first.
const TIMEOUT: Duration = Duration::from_secs(300);
/// The start gets this much more if it may have to download Kubernetes.
const DOWNLOAD_MAX: Duration = Duration::from_secs(1800);

/// Control planes with the same flags, which tests use one after the other. Put it into a `static`.
///
/// ```
/// # use kvorum_kubernetes::Pool;
/// static PLANES: Pool = Pool::new(&["--apply=config/crd", "--controllers"]).limit(4);
/// ```
///
/// A control plane starts when a test needs it. It ends with the pool or with the process, also after an abort,
/// Ctrl-C or SIGKILL. cargo-nextest runs each test in a process of its own, so there each test starts a control plane.
pub struct Pool {
    flags: &'static [&'static str],
    manifests: fn(&mut Manifests) -> &mut Manifests,
    timeout: Duration,
    slots: Slots<Server>,
}

impl Pool {
    /// Takes the flags that `kvorum kubernetes --help` lists, one flag in each string. Paths are relative to the
    /// working directory, which cargo sets to the directory of the package.
    #[must_use]
    pub const fn new(flags: &'static [&'static str]) -> Pool {
        Pool { flags, manifests: |none| none, timeout: TIMEOUT, slots: Slots::new(PLANES_MAX) }
    }

    /// Lets each control plane start with the objects that a function computes, after those of `--apply`. Unlike a
    /// file, they cannot go stale.
    ///
    /// ```
    /// # use kvorum_kubernetes::Pool;
    /// # struct Widget;
    /// # impl Widget { fn crd() -> serde_json::Value { serde_json::json!({}) } }
    /// static PLANES: Pool = Pool::new(&[]).apply(|manifests| manifests.add(Widget::crd()));
    /// ```
    #[must_use]
    pub const fn apply(mut self, manifests: fn(&mut Manifests) -> &mut Manifests) -> Pool {
        self.manifests = manifests;
        self
    }

    /// Sets how many tests can have a control plane at the same time. The default is 2. Use 1 with `--webhook`,
    /// because all control planes call the same port.
    ///
    /// # Panics
    /// If `planes` is 0.
    #[must_use]
    pub const fn limit(mut self, planes: usize) -> Pool {
        assert!(planes > 0, "a pool needs a limit of at least 1");
        self.slots.limit = planes;
        self
    }

    /// Sets the time for a start, for a reset, and for a wait in which no test returns a control plane.
    /// The default is five minutes. A start or a wait gets half an hour more if Kubernetes may have to be downloaded.
    #[must_use]
    pub const fn timeout(mut self, timeout: Duration) -> Pool {
        self.timeout = timeout;
        self
    }

    /// Returns a control plane that has no faults, and only the objects of its start. It resets the one of an earlier
    /// test, or starts one. It also starts one after an action that a reset cannot undo, such as `advance-clock`, and with
    /// a warning if a reset fails.
    ///
    /// At the [limit](Pool::limit), it waits for another test. A thread that already has a control plane, from any
    /// pool, does not wait but exceeds the limit. So tests that need two cannot deadlock.
    ///
    /// If `$KVORUM_REUSE` names a control plane that `kvorum kubernetes` runs, the pool has only that one.
    ///
    /// # Panics
    /// If kvorum is not installed, if the control plane does not start, or after the [timeout](Pool::timeout).
    #[must_use = "the control plane returns to the pool when it is dropped"]
    #[track_caller]
    pub fn take(&self) -> ControlPlane<'_> {
        let start_timeout = self.start_timeout();
        let Some(mut slot) = self.slots.take(start_timeout) else {
            panic!(
                "no test has returned a control plane for {start_timeout:?}; drop each ControlPlane \
                 when its test ends, or raise Pool::limit or Pool::timeout"
            );
        };
        // A reset at the end of the last test would be too early, because its tasks can outlive its ControlPlane.
        let server = match slot.server.take().and_then(reset) {
            Some(server) => Ok(server),
            None => {
                let mut manifests = Manifests::default();
                (self.manifests)(&mut manifests);
                Server::start(self.flags, manifests, start_timeout, self.timeout)
            }
        };
        match server {
            Ok(server) => ControlPlane::new(slot, server),
            Err(error) => panic!("{error}"),
        }
    }

    fn start_timeout(&self) -> Duration {
        let has_flag = self.flags.iter().any(|flag| flag.starts_with("--kubernetes-version"));
        let version = env::var_os("KVORUM_KUBERNETES_VERSION");
        if has_flag || version.is_some_and(|version| !version.is_empty()) {
            return self.timeout.saturating_add(DOWNLOAD_MAX);
        }
        self.timeout
    }
}

/// Returns the server after a reset, or ends it if that is impossible.
fn reset(server: Server) -> Option<Server> {
    let error = match server.reset() {
        Ok(true) => return Some(server),
        Ok(false) => return None,
        Err(error) => error,
    };
    // `cargo test` would hide the output of `eprintln!` if the test passes.
    let _ = writeln!(
        io::stderr(),
        "kvorum: warning: Kubernetes restarts after a failed reset: {error}"
    );
    None
}

impl fmt::Debug for Pool {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Pool")
            .field("flags", &self.flags)
            .field("limit", &self.slots.limit)
            .field("timeout", &self.timeout)
            .finish()
    }
}
