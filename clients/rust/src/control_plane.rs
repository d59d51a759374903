//! What a test can do with the control plane that it has taken.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{self, Command};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;
use std::{env, fmt, thread};

use crate::kvorum;
use crate::program::Program;
use crate::server::Server;
use crate::slots::Slot;

/// A control plane that one test has to itself. Dropping it returns it to its [`Pool`](crate::Pool), so keep it in a
/// variable until the test ends.
///
/// Create each client from [`kubeconfig`](ControlPlane::kubeconfig). Code that looks for a cluster by itself, as
/// `kube::Client::try_default()` does, [finds none](crate#your-real-cluster).
///
/// If the test panics, dropping it prints the test's writes, and a command that opens the cluster as it was after each.
///
/// # Panics
/// When it is dropped, if a [fault](ControlPlane::fault) has affected nothing. The test has then not tested it.
pub struct ControlPlane<'pool> {
    /// It has a server until it is dropped.
    slot: Slot<'pool, Server>,
    allows_faults_without_effect: AtomicBool,
    taken: SystemTime,
}

impl<'pool> ControlPlane<'pool> {
    pub(crate) fn new(mut slot: Slot<'pool, Server>, server: Server) -> ControlPlane<'pool> {
        slot.server = Some(server);
        ControlPlane {
            slot,
            allows_faults_without_effect: AtomicBool::new(false),
            taken: SystemTime::now(),
        }
    }

    fn server(&self) -> &Server {
        self.slot.server.as_ref().expect("only `drop` removes the server")
    }

    /// The path of a kubeconfig. It has all rights, or those of `--service-account`.
    #[must_use]
    pub fn kubeconfig(&self) -> &Path {
        &self.server().kubeconfig
    }

    /// The path of a kubeconfig that always has all rights.
    #[must_use]
    pub fn admin_kubeconfig(&self) -> &Path {
        self.server().admin_kubeconfig()
    }

    /// The value of a variable that `kvorum kubernetes` sets for a program, such as `KVORUM_WEBHOOK_CERT_DIR`.
    #[must_use]
    pub fn var(&self, name: &str) -> Option<&str> {
        self.server().var(name)
    }

    /// Applies an action to the store, and returns when it has taken effect. `kvorum test-cluster actions --help` lists
    /// the actions. Spaces separate their words.
    ///
    /// ```no_run
    /// # let pool = kvorum_kubernetes::Pool::new(&["--members=3"]);
    /// # let plane = pool.take();
    /// plane.fault("lose-response --prefix /registry/configmaps/");
    /// plane.fault("isolate leader");
    /// plane.fault("heal");
    /// ```
    ///
    /// The next test gets no fault of this one. A fault that affects nothing fails the test at its end.
    ///
    /// # Panics
    /// If there is no such action, or if it is impossible now.
    #[track_caller]
    pub fn fault(&self, action: &str) {
        if let Err(error) = self.server().send(action) {
            panic!("the action {action:?} has failed: {error}");
        }
    }

    /// Lets this test pass although one of its faults affects nothing.
    pub fn allow_faults_without_effect(&self) {
        self.allows_faults_without_effect.store(true, Ordering::Relaxed);
    }

    /// Returns a command for a program that ends by itself, such as `kubectl` or `helm`. For an operator, use
    /// [`spawn`](ControlPlane::spawn).
    ///
    /// The program gets `KUBECONFIG`, has `kubectl` in its `PATH`, and lacks the variables of other clusters. It has no
    /// input by default. It runs as a child of kvorum, which kills it and its children when the test process ends. If
    /// there is no such program, the exit code is 127.
    #[must_use]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = kvorum::command();
        command.args(["test-cluster", "supervise", &process::id().to_string(), "--"]).arg(program);
        self.server().set_environment(&mut command);
        // A SIGKILL for the process group of the tests must not reach the supervisor, which has to clean up.
        command.process_group(0);
        command
    }

    /// Starts a program that runs until the returned [`Program`] is dropped. `configure` gets its
    /// [`command`](ControlPlane::command), and can add arguments and variables.
    ///
    /// ```no_run
    /// # let pool = kvorum_kubernetes::Pool::new(&[]);
    /// # let plane = pool.take();
    /// let _operator = plane.spawn("./operator", |command| command.env("RUST_LOG", "info"));
    /// ```
    ///
    /// # Panics
    /// If no process can be started.
    #[track_caller]
    pub fn spawn(
        &self,
        program: impl AsRef<OsStr>,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Program<'_> {
        let program = program.as_ref();
        match configure(&mut self.command(program)).spawn() {
            Ok(supervisor) => Program::new(supervisor, program),
            Err(error) => panic!("cannot start {}: {error}", program.display()),
        }
    }
}

impl Drop for ControlPlane<'_> {
    fn drop(&mut self) {
        let faults = self.server().faults_without_effect();
        if thread::panicking() {
            // The test harness gives each thread the name of its test, and shows this output with the failure.
            let test = thread::current();
            eprint!(
                "{}",
                self.server().describe_failure(test.name().unwrap_or("the test"), self.taken)
            );
        }
        // No other test follows in this process. nextest would miss the last warnings of a control plane that
        // outlives it, and report a leak.
        if env::var_os("NEXTEST_EXECUTION_MODE").is_some_and(|mode| mode == "process-per-test") {
            self.slot.server = None;
        }
        if thread::panicking() || *self.allows_faults_without_effect.get_mut() {
            return;
        }
        match faults {
            Ok(faults) => assert!(
                faults.is_empty(),
                "{}\nIf the test expects that, call ControlPlane::allow_faults_without_effect. That also shows the error \
                 of a test that has returned early with `?`.",
                faults.join("\n")
            ),
            Err(error) => panic!("the control plane has failed during the test: {error}"),
        }
    }
}

impl fmt::Debug for ControlPlane<'_> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("ControlPlane")
            .field("kubeconfig", &self.kubeconfig())
            .finish_non_exhaustive()
    }
}
