//! Kubernetes control planes for the tests of an operator, with a reset between tests and faults on demand.
//!
//! A control plane is a real kube-apiserver whose store is kvorum. This crate starts it with the program in `$KVORUM`,
//! or else with the `kvorum` in `$PATH`. It works with any client that reads a kubeconfig, and with any async runtime.
//! `docs/kube-rs.md` in kvorum's repository is the guide.
//!
//! ```no_run
//! use kvorum_kubernetes::Pool;
//!
//! static PLANES: Pool = Pool::new(&["--apply=crd.yaml", "--members=3"]);
//!
//! // In each test:
//! let plane = PLANES.take();
//! let _operator = plane.spawn("./operator", |command| command.arg("--verbose"));
//! plane.fault("kill leader");
//! let status = plane.command("kubectl").args(["get", "widgets"]).status().unwrap();
//! assert!(status.success());
//! ```
//!
//! # Your real cluster
//!
//! Before `main`, the crate points `KUBECONFIG` to a file whose server does not exist, and removes
//! `KUBERNETES_SERVICE_HOST` and similar variables. So code that finds its cluster through the environment, as
//! `kube::Client::try_default()` does, finds none. Put tests that need a real cluster into another file of `tests`.
//!
//! **The crate changes only the environment, and blocks no connection.** Code that opens `~/.kube/config` by its path,
//! or that has the address and the credentials of a cluster, still reaches that cluster.
//!
//! # Proxies
//!
//! If the environment names a proxy, the crate adds 127.0.0.1 and localhost to `NO_PROXY` before `main`, so that clients
//! connect to the control plane directly. kube reads that variable only with its feature `http-proxy` or `socks5`.
//!
//! # Blocking
//!
//! All calls block their thread, and can be made inside `#[tokio::test]`. That runtime has one thread by default, so
//! its tasks do not run during a call. Use `#[tokio::test(flavor = "multi_thread")]` if they must.
//!
//! # Errors and warnings
//!
//! A failure is a panic, which fails the test. kvorum writes to the standard error of the test process, which
//! `cargo test` does not capture. A control plane stops with that process, so its last warnings follow the test results.

mod control_plane;
mod http;
mod kvorum;
mod manifests;
mod pool;
mod process;
mod program;
mod proxy;
mod real_cluster;
mod server;
mod slots;

pub use crate::control_plane::ControlPlane;
pub use crate::manifests::Manifests;
pub use crate::pool::Pool;
pub use crate::program::Program;
