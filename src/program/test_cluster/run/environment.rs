//! What the command of a run gets: its endpoints, the HTTP API, and the variables that name them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::sync::Arc;

use kvorum::testing::Cluster;

use super::super::api::Control;
use super::super::process::Variables;
use super::super::store::{DIRECTORY, ENDPOINTS};
use super::super::{Options, request};
use super::{Runs, trouble};
use crate::program::failure::Failure;

/// How often the first member is asked to lead. A transfer can time out on a busy machine.
const TRANSFERS_MAX: usize = 5;

/// The variable that other tools read.
const ETCDCTL_ENDPOINTS: &str = "ETCDCTL_ENDPOINTS";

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
    _slot: Slot<'a>,
}

impl Environment<'_> {
    /// The variables of scripts, with these endpoints. They also have `ETCDCTL_ENDPOINTS` if the command has not.
    pub(super) fn scripts_with(&self, runs: &Runs, endpoints: &[String]) -> Variables {
        let names = [ETCDCTL_ENDPOINTS, ENDPOINTS, &runs.variable]
            .into_iter()
            .filter(|name| !name.is_empty());
        let own = names.map(|name| (name.to_owned(), Some(endpoints.join(",").into())));
        self.scripts.iter().cloned().chain(own).collect()
    }

    pub(super) async fn new<'a>(
        options: &Options,
        runs: &Runs,
        cluster: &Arc<Cluster>,
        slots: &'a Slots,
    ) -> Result<Environment<'a>, Failure> {
        let slot = Slot(
            slots,
            (0..usize::MAX).find(|slot| slots.borrow_mut().insert(*slot)).unwrap_or_default(),
        );
        // Each endpoint has the same role in each run.
        for _ in 0..TRANSFERS_MAX {
            if cluster.leader().await.map_err(trouble)? == 0 || cluster.move_leader(0).await.is_ok()
            {
                break;
            }
        }
        let control = Control::open(Arc::clone(cluster), 0, false).await.map_err(trouble)?;
        let directory = cluster.scratch_directory().map_err(trouble)?;
        let mut common = vec![
            (request::VARIABLE, control.url.clone().into()),
            (DIRECTORY, directory.into_os_string()),
            ("KVORUM_TEST_SLOT", slot.1.to_string().into()),
        ];
        common.extend(
            options
                .root_password
                .iter()
                .map(|password| ("ETCDCTL_USER", format!("root:{password}").into())),
        );
        if let Some(files) = cluster.certificates().cloned() {
            let paths = [files.ca, files.cert, files.key].map(OsString::from);
            common.extend(["ETCDCTL_CACERT", "ETCDCTL_CERT", "ETCDCTL_KEY"].into_iter().zip(paths));
        }
        let variables = |client: &str, endpoints: Vec<String>| -> Variables {
            let names = [ENDPOINTS, &runs.variable].into_iter().filter(|name| !name.is_empty());
            let own = names
                .map(|name| (name, endpoints.join(",").into()))
                .chain([("KVORUM_TEST_CLIENT", client.into())]);
            let all = own.chain(common.clone()).map(|(name, value)| (name.to_owned(), Some(value)));
            [(ETCDCTL_ENDPOINTS.to_owned(), None)].into_iter().chain(all).collect()
        };
        let mut clients = Vec::new();
        for name in &runs.clients {
            let ports = if clients.is_empty() { &runs.ports[..] } else { &[] };
            clients
                .push(variables(name, cluster.add_client_on(name, ports).await.map_err(trouble)?));
        }
        Ok(Environment {
            control,
            clients,
            scripts: variables("", cluster.endpoints()),
            _slot: slot,
        })
    }
}
