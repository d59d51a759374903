//! What the command of a run gets: its endpoints, the HTTP API, and the variables that name them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvorum::testing::{Cluster, Error};
use kvorum_testing::trace::download::DOWNLOAD_WAIT_MAX;
use rustix::process::test_kill_process;
use tokio::time::timeout;

use super::super::api::Control;
use super::super::certificate_link::remove_link_into;
use super::super::other_stores::{self, ETCDCTL_ENDPOINTS};
use super::super::process::{INTERVAL, Variables};
use super::super::store::{CERTIFICATES, DIRECTORY, ENDPOINTS, FOR_SCRIPTS, INSTANCE, SUPERVISED};
use super::super::{Options, other_clusters, request};
use super::Runs;

/// How often the first member is asked to lead. A transfer can time out on a busy machine.
const TRANSFERS_MAX: usize = 5;

/// The numbers that runs have now.
pub(super) type Slots = RefCell<BTreeSet<usize>>;

/// Lets a run have a slot until it is dropped.
struct Slot<'a>(&'a Slots, usize);

impl Drop for Slot<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().remove(&self.1);
    }
}

pub(super) struct Environment<'a> {
    pub(super) control: Control,
    /// The variables of each process of the command.
    pub(super) clients: Vec<Variables>,
    /// Those of `--ready` and `--check`. Their requests meet no faults of clients.
    pub(super) scripts: Variables,
    /// Whether the command is known to start a control plane.
    starts_kubernetes: bool,
    pub(super) directory: PathBuf,
    _slot: Slot<'a>,
}

/// A script that first sets the variables of the control plane which has written this file, if there is one.
pub(super) fn script_on(file: &str, script: &str) -> String {
    let file = format!("\"${DIRECTORY}/{file}\"");
    format!("if [ -e {file} ]; then . {file}; fi; {script}")
}

/// A control plane that was killed could not do this.
impl Drop for Environment<'_> {
    fn drop(&mut self) {
        remove_link_into(&self.directory);
    }
}

impl Environment<'_> {
    /// Waits until each control plane is ready, or has ended.
    pub(super) async fn none_starts(&self) {
        let planes = &self.control.told.planes;
        loop {
            planes.send_modify(|planes| {
                planes.starting.retain(|one| test_kill_process(*one).is_ok())
            });
            if planes.borrow().starting.is_empty() {
                return;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }

    /// The same after the first `POST /ready`.
    pub(super) async fn planes_ready(&self) {
        // The sender exists, so this does not fail.
        let _ = self.control.told.planes.subscribe().wait_for(|planes| planes.is_ready).await;
        self.none_starts().await;
    }

    /// Whether the command, which has ended, could not finish its download of Kubernetes.
    pub(super) fn has_failed_download(&self) -> bool {
        let planes = self.control.told.planes.borrow();
        planes.has_failed_download || !planes.downloading.is_empty()
    }

    /// Returns `None` if the work does not end within the limit. Downloads of Kubernetes extend the limit.
    pub(super) async fn within<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.sleep_plus_downloads(limit) => None,
        }
    }

    /// Sleeps for this time, plus that of the downloads of Kubernetes.
    pub(super) async fn sleep_plus_downloads(&self, time: Duration) {
        let _ = timeout(time.saturating_add(DOWNLOAD_WAIT_MAX), self.sleep_outside_downloads(time))
            .await;
    }

    async fn sleep_outside_downloads(&self, mut remaining: Duration) {
        let mut planes = self.control.told.planes.subscribe();
        loop {
            // The sender exists, so this does not fail.
            let _ = planes.wait_for(|planes| planes.downloading.is_empty()).await;
            let began = Instant::now();
            let next_download = planes.wait_for(|planes| !planes.downloading.is_empty());
            if timeout(remaining, next_download).await.is_err() {
                return;
            }
            remaining = remaining.saturating_sub(began.elapsed());
        }
    }

    /// A script of the user as it must run. Before a control plane is ready, its kubectl would reach another cluster.
    pub(super) async fn script(&self, script: &str) -> String {
        if self.starts_kubernetes {
            self.planes_ready().await;
        }
        script_on(FOR_SCRIPTS, script)
    }

    /// The variables of scripts, with these endpoints.
    pub(super) fn scripts_with(&self, runs: &Runs, endpoints: &[String]) -> Variables {
        let own = endpoint_variables(runs)
            .map(|name| (name.to_owned(), Some(endpoints.join(",").into())));
        self.scripts.iter().cloned().chain(own).collect()
    }

    pub(super) async fn new<'a>(
        options: &Options,
        runs: &Runs,
        cluster: &Arc<Cluster>,
        slots: &'a Slots,
    ) -> Result<Environment<'a>, Error> {
        let slot = Slot(
            slots,
            (0..usize::MAX).find(|slot| slots.borrow_mut().insert(*slot)).unwrap_or_default(),
        );
        // Each endpoint has the same role in each run.
        for _ in 0..TRANSFERS_MAX {
            if cluster.leader().await? == 0 || cluster.move_leader(0).await.is_ok() {
                break;
            }
        }
        let control =
            Control::open(Arc::clone(cluster), 0, false).await.map_err(Error::Untested)?;
        let directory = cluster.scratch_directory()?;
        let mut common = vec![
            (request::VARIABLE, control.url.clone().into()),
            (DIRECTORY, directory.clone().into_os_string()),
            ("KVORUM_TEST_SLOT", slot.1.to_string().into()),
        ];
        common.extend(
            options
                .root_password
                .iter()
                .map(|password| ("ETCDCTL_USER", format!("root:{password}").into())),
        );
        let is_supervised = runs.failover.as_ref().is_some_and(|it| it.failover.is_supervised);
        common
            .extend((is_supervised && runs.starts_kubernetes).then(|| (SUPERVISED, "true".into())));
        if let Some(files) = cluster.certificates().cloned() {
            let paths = [files.ca, files.cert, files.key].map(OsString::from);
            common.extend(CERTIFICATES.into_iter().zip(paths));
        }
        let mut hidden = other_stores::hide(&runs.ports);
        // It is removed with the cluster, and the directory of the command stays empty.
        let kubeconfig = directory.with_file_name("no-cluster.kubeconfig");
        hidden.extend(other_clusters::hide(&kubeconfig).map_err(|error| Error::Io {
            what: "write a kubeconfig",
            error,
            next: "check the free space",
        })?);
        let variables = |client: &str, endpoints: Vec<String>| -> Variables {
            let own = endpoint_variables(runs)
                .map(|name| (name, endpoints.join(",").into()))
                .chain([(INSTANCE, client.into())]);
            let all = own.chain(common.clone()).map(|(name, value)| (name.to_owned(), Some(value)));
            hidden.iter().cloned().chain(all).collect()
        };
        let mut clients = Vec::new();
        for name in &runs.clients {
            let ports = if clients.is_empty() { &runs.ports[..] } else { &[] };
            clients.push(variables(name, cluster.add_client_on(name, ports).await?));
        }
        Ok(Environment {
            control,
            clients,
            scripts: variables("", cluster.endpoints()),
            starts_kubernetes: runs.starts_kubernetes,
            directory,
            _slot: slot,
        })
    }
}

/// Without `ETCDCTL_ENDPOINTS`, a plain etcdctl would use 127.0.0.1:2379, where the user's own store may run.
fn endpoint_variables(runs: &Runs) -> impl Iterator<Item = &str> {
    [ETCDCTL_ENDPOINTS, ENDPOINTS, &runs.variable].into_iter().filter(|name| !name.is_empty())
}
