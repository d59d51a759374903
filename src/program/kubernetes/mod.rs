//! `kvorum kubernetes`: a store, the user's API server and perhaps its controllers, for the time of one command.
//!
//! | Module | Job |
//! |---|---|
//! | `programs`, `plane` | find or download the programs of Kubernetes, and run them |
//! | `flags`, `credentials` | their flags, certificates and kubeconfigs |
//! | `set_up` | the steps between their start and the first test |
//! | `default_objects` | the objects that a start takes from an earlier one |
//! | `own_endpoints` | the endpoints of the Service `kubernetes` |
//! | `manifests`, `imitation`, `webhooks`, `api_services`, `egress` | `--apply`, `--nodes` and `--webhook` |
//! | `warnings`, `references` | name what would not work in a real cluster, or does not work here |
//! | `admission` | waits until policies, webhooks and schemas are enforced |
//! | `reset`, `caches` | prepare the control plane for the next test |
//! | `requests`, `reuse` | answer the packages, and let them use a control plane in another terminal |
//! | `writes` | what a failed test has written |
//! | `show`, `opened`, `snapshot` | `--open` |
//! | `client`, `discovery`, `kubectl` | their requests |
//! | `controller_manager` | the controllers for envtest |
//! | `command`, `variables`, `test_variables`, `in_cluster` | run the command, and what it gets |

mod access;
pub(crate) mod admission;
mod api_services;
mod caches;
mod client;
mod command;
pub(crate) mod controller_manager;
mod credentials;
mod default_objects;
mod discovery;
mod egress;
mod flags;
mod imitation;
pub(crate) mod in_cluster;
mod kubectl;
mod manifests;
mod opened;
mod own_endpoints;
mod plane;
mod programs;
mod references;
mod requests;
mod reset;
mod reuse;
mod set_up;
mod show;
mod snapshot;
mod test_variables;
mod user_flags;
mod variables;
mod warnings;
mod webhooks;
pub(crate) mod writes;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{env, io};

use futures_util::future::join;
use kvorum::config::{Config, LogLevel};
use tokio::sync::Mutex;
use tokio::time::timeout;

use self::command::{interrupted, run_command, wait_for_signal};
use self::imitation::Kubelets;
pub(crate) use self::imitation::addresses::NODES_MAX;
pub(crate) use self::opened::Opened;
use self::own_endpoints::OwnEndpoints;
use self::plane::Plane;
use self::programs::Programs;
pub(crate) use self::programs::WantedVersion;
use self::requests::{Requests, run_with_report, serve_tests};
use self::reset::Resets;
use self::set_up::set_up;
use self::show::show;
pub(crate) use self::user_flags::values_of;
pub(crate) use self::webhooks::Route;
use self::webhooks::{Ports, Webhooks};
use crate::program::failure::Failure;
use crate::program::parent;
use crate::program::terminal::{say, warn};
use crate::program::test_cluster::store::{Store, refuse_web_pages};
use crate::program::test_cluster::supervisor::EXIT_TROUBLE;
use crate::program::test_cluster::{self, block_on, no_thread, warn_of_unmet_faults};

/// Time for a last look at the pods.
const LAST_CHECK_MAX: Duration = Duration::from_secs(3);

/// What to start.
pub(crate) struct Kubernetes {
    /// Without one, the programs must be installed.
    pub(crate) version: Option<WantedVersion>,
    pub(crate) members: usize,
    pub(crate) has_tls: bool,
    pub(crate) has_controllers: bool,
    pub(crate) nodes: usize,
    pub(crate) manifests: Vec<String>,
    pub(crate) webhooks: Ports,
    pub(crate) service_account: Option<Name>,
    /// Whether the command gets the variables and files of a pod. It needs a service account and a command.
    pub(crate) is_in_cluster: bool,
    pub(crate) api_server_flags: Vec<String>,
    pub(crate) log_directory: Option<PathBuf>,
    /// With it, there are no controllers, manifests, webhooks or service account.
    pub(crate) opened: Option<Opened>,
    /// Whether a program reads the variables. There is no command then.
    pub(crate) is_json: bool,
    /// It may be empty.
    pub(crate) command: Vec<OsString>,
}

/// The name of an object. Both parts have only characters of DNS names.
#[derive(PartialEq)]
pub(crate) struct Name {
    pub(crate) namespace: String,
    pub(crate) name: String,
}

/// The failure has the exit code of the command.
pub(crate) fn run(options: &Kubernetes) -> Result<(), Failure> {
    // A download can take minutes, and must not outlive the test that has started it.
    parent::exit_with(parent::find()).map_err(no_thread)?;
    if options.is_json
        && let Some(directory) = reuse::wanted()
    {
        return reuse::attach(options, &directory);
    }
    if env::var_os("ETCD_INITIAL_SNAPSHOT").is_some_and(|file| !file.is_empty())
        && options.opened.is_none()
    {
        warn(
            "$ETCD_INITIAL_SNAPSHOT has no effect on `kvorum kubernetes`; to read that file, give it to --open",
        );
    }
    let prepared = options.opened.as_ref().map(Opened::prepare).transpose().map_err(trouble)?;
    if options.is_in_cluster {
        in_cluster::check_system().map_err(trouble)?;
    }
    let has_nodes = options.nodes > 0;
    let programs = match &options.version {
        Some(version) => Programs::of_release(version, options.has_controllers, has_nodes),
        None => Programs::find(options.has_controllers, has_nodes),
    };
    let programs = programs.map_err(trouble)?;
    let has_scheduler = programs.scheduler.is_some();
    if has_nodes && !has_scheduler {
        warn(
            "kube-scheduler is missing, so pods ignore node selectors, taints, affinity and resources; install it beside kube-apiserver",
        );
    }
    block_on(LogLevel::Error, async |_| {
        let mut signals = command::signals()?;
        if let Some(prepared) = prepared {
            return Box::pin(show(options, programs, prepared, &mut signals)).await;
        }
        let builder = test_cluster::builder().members(options.members).config(protect);
        let builder = if options.has_tls { builder.tls() } else { builder };
        let store = match options.is_json {
            // The packages reset the store, so they must not share it.
            true => Store::start_own(builder, 0).await,
            false => Store::start(builder, 0).await,
        };
        let store = store.map_err(trouble)?;
        if options.has_tls && store.certificates().is_none() {
            return Err(Failure::usage(
                "the store is that of `kvorum test-cluster`; give --tls to that command",
            ));
        }
        let faults = if store.own.is_none() { "; faults begin when it is ready" } else { "" };
        if !options.is_json {
            say(&format!("starting Kubernetes{faults}"));
        }
        if !options.is_in_cluster {
            in_cluster::warn_of_real_token();
        }
        let (plane, client, egress) = tokio::select! {
            started = Plane::start(options, programs, &store, None) => started.map_err(trouble)?,
            signal = signals.next() => return interrupted(signal),
        };
        let (client, directory) = (Arc::new(client), plane.kubectl.directory.clone());
        let plane = Mutex::new(plane);
        let webhooks = Webhooks::prepare(&options.webhooks, &directory, &store)
            .map_err(|error| trouble(unwritable(&directory, &error)))?;
        let warnings = warnings::Warnings::default();
        let kubelets = Kubelets::new(&client, &warnings, options.nodes, has_scheduler);
        let endpoints = OwnEndpoints::new(&options.api_server_flags, &client, &store);
        let requests = store.own.as_ref().map(|(_, cluster)| Requests {
            options,
            resets: Resets {
                cluster,
                client: &client,
                has_controllers: options.has_controllers,
                directory: &directory,
                webhook_directory: &webhooks.directory,
            },
            plane: &plane,
            webhooks: &webhooks,
            store: &store,
        });
        let work = async {
            let set_up = async {
                set_up(options, &mut *plane.lock().await, &client, &webhooks, &store).await
            };
            let variables = tokio::select! {
                (variables, ()) = join(set_up, endpoints.create()) => variables.map_err(trouble)?,
                signal = signals.next() => return interrupted(signal),
            };
            let words = if options.is_in_cluster {
                in_cluster::wrap(&options.command, &client, &directory)
            } else {
                options.command.clone()
            };
            let used = async {
                if words.is_empty() {
                    return tokio::select! {
                        error = serve_tests(options, &variables, requests.as_ref()) => Err(trouble(error)),
                        ended = wait_for_signal(options, &mut signals) => ended,
                    };
                }
                match &requests {
                    Some(requests) => {
                        run_with_report(&words, &variables, requests, &mut signals).await
                    }
                    None => run_command(&words, &variables, &store.control, &mut signals).await,
                }
            };
            let ended = tokio::select! {
                ended = used => ended,
                error = Plane::failure(&plane) => Err(trouble(error)),
            };
            // After the end of its parent, this process has less time left than the check below can take.
            if let Some((_, cluster)) = &store.own {
                warn_of_unmet_faults(cluster);
            }
            let _ = timeout(LAST_CHECK_MAX, kubelets.check_waiting()).await;
            ended
        };
        let ended = tokio::select! {
            ended = Box::pin(work) => ended,
            never = Box::pin(endpoints.maintain()) => match never {},
            never = Box::pin(egress.serve(&client, &options.webhooks)) => match never {},
            never = Box::pin(webhooks.maintain(&client)), if !options.webhooks.is_empty() => match never {},
            never = Box::pin(api_services::connect(&client, &options.webhooks)), if !options.webhooks.is_empty() => match never {},
            never = Box::pin(api_services::check(&client, &options.webhooks)) => match never {},
            never = Box::pin(imitation::run(&client, &kubelets, &warnings)), if has_nodes => match never {},
            never = Box::pin(kubelets.run_without_nodes()), if !has_nodes => match never {},
        };
        ended
    })
}

/// A member can read all data of another, so the peer port needs the certificate too.
fn protect(member: &mut Config) {
    refuse_web_pages(member);
    member.peer_cert_file = member.cert_file.clone();
    member.peer_key_file = member.key_file.clone();
    member.peer_trusted_ca_file = member.trusted_ca_file.clone();
    member.peer_client_cert_auth = member.client_cert_auth;
}

fn unwritable(directory: &Path, error: &io::Error) -> String {
    format!("cannot write to {}: {error}; check the free space, or set TMPDIR", directory.display())
}

fn trouble(message: String) -> Failure {
    Failure::with_code(message, EXIT_TROUBLE)
}
