//! `kvorum kubernetes`: a store, the user's API server and perhaps its controllers, for the time of one command.
//!
//! | Module | Job |
//! |---|---|
//! | `programs`, `plane` | find or download the programs of Kubernetes, and run them |
//! | `flags`, `credentials` | their flags, certificates and kubeconfigs |
//! | `default_objects` | the objects that a start takes from an earlier one |
//! | `own_endpoints` | the endpoints of the Service `kubernetes` |
//! | `manifests`, `imitation`, `webhooks`, `api_services`, `egress` | `--apply`, `--nodes` and `--webhook` |
//! | `warnings`, `references` | name what would not work in a real cluster, or does not work here |
//! | `admission` | waits until policies, webhooks and schemas are enforced |
//! | `reset`, `caches` | prepare the control plane for the next test |
//! | `client`, `discovery`, `kubectl` | their requests |
//! | `controller_manager` | the controllers for envtest |
//! | `variables`, `in_cluster` | what the command gets |

mod access;
pub(crate) mod admission;
mod api_services;
mod caches;
mod client;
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
mod own_endpoints;
mod plane;
mod programs;
mod references;
mod reset;
mod user_flags;
mod variables;
mod warnings;
mod webhooks;

use std::env;
use std::ffi::OsString;
use std::io::{self, IsTerminal as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join;
use kvorum::config::{Config, LogLevel};
use kvorum_member::os::atomic_file::{self, SHARED, Syncs};
use kvorum_testing::failover::RESTART_PAUSE;
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use self::client::{Client, Error};
use self::credentials::OF_SERVICE_ACCOUNT;
pub(crate) use self::imitation::addresses::NODES_MAX;
use self::imitation::{Kubelets, nodes};
use self::own_endpoints::OwnEndpoints;
use self::plane::Plane;
use self::programs::Programs;
pub(crate) use self::programs::WantedVersion;
use self::reset::{Resets, SETTLE};
pub(crate) use self::user_flags::values_of;
use self::variables::OF_ADMINISTRATOR;
pub(crate) use self::webhooks::Route;
use self::webhooks::{Ports, Webhooks};
use crate::program::failure::Failure;
use crate::program::parent;
use crate::program::terminal::{say, warn};
use crate::program::test_cluster::other_clusters::kubeconfig_variables;
use crate::program::test_cluster::process::{Output, Process, Variables};
use crate::program::test_cluster::store::{
    FOR_SCRIPTS, INSTANCE, SUPERVISED, Store, for_scripts_of, is_cut_off, refuse_web_pages,
    report_exit,
};
use crate::program::test_cluster::supervisor::{EXIT_SIGNAL, EXIT_TROUBLE, Signals};
use crate::program::test_cluster::{
    self, api, block_on, no_thread, warn_of_unmet_faults, write_line,
};

/// Time for the command to end after a signal. A second signal kills it at once.
const STOP_MAX: Duration = Duration::from_secs(10);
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
        let mut signals = Signals::listen(&[])
            .map_err(|error| trouble(format!("cannot get signals: {error}")))?;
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
        let (mut plane, client, egress) = tokio::select! {
            started = Plane::start(options, programs, &store) => started.map_err(trouble)?,
            signal = signals.next() => return interrupted(signal),
        };
        let (client, directory) = (Arc::new(client), &plane.kubectl.directory);
        let webhooks = Webhooks::prepare(&options.webhooks, directory, &store)
            .map_err(|error| trouble(unwritable(directory, &error)))?;
        let warnings = warnings::Warnings::default();
        let kubelets = Kubelets::new(&client, &warnings, options.nodes, has_scheduler);
        let endpoints = OwnEndpoints::new(&options.api_server_flags, &client, &store);
        let directory = directory.clone();
        let resets = async {
            let Some((control, cluster)) = store.own.as_ref().filter(|_| options.is_json) else {
                return std::future::pending().await;
            };
            let resets = Resets {
                cluster,
                client: &client,
                has_controllers: options.has_controllers,
                directory: &directory,
                webhook_directory: &webhooks.directory,
            };
            resets.serve(control.plane_requests()).await
        };
        let work = async {
            let set_up = set_up(options, &mut plane, &client, &webhooks, &store);
            let variables = tokio::select! {
                (variables, ()) = join(set_up, endpoints.create()) => variables.map_err(trouble)?,
                signal = signals.next() => return interrupted(signal),
            };
            if options.command.is_empty() {
                write_line(&announcement(options, &variables, &store));
            }
            let words = if options.is_in_cluster {
                in_cluster::wrap(&options.command, &client, &directory)
            } else {
                options.command.clone()
            };
            let ended = tokio::select! {
                ended = run_command(options, &words, &variables, &store.control, &mut signals) => ended,
                error = plane.failure() => Err(trouble(error)),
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
            never = Box::pin(resets) => match never {},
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

/// Creates the first objects, starts the controllers, and lets faults begin. Returns the variables of the command.
async fn set_up(
    options: &Kubernetes,
    plane: &mut Plane,
    client: &Client,
    webhooks: &Webhooks,
    store: &Store,
) -> Result<Variables, String> {
    nodes::create(client, options.nodes)
        .await
        .map_err(|error| format!("cannot create the nodes: {error}"))?;
    let [first, mut rest] =
        manifests::read(&options.manifests, options.has_controllers, &plane.kubectl).await?;
    manifests::apply(&first, &plane.kubectl, webhooks, client).await?;
    plane.wait_until_ready(client, store).await?;
    plane.start_controllers(options, client).await?;
    manifests::add_ons::replace(&mut rest, &webhooks.secret_data, client).await;
    manifests::apply(&rest, &plane.kubectl, webhooks, client).await?;
    let (directory, mut variables) = (&plane.kubectl.directory, plane.kubectl.variables.clone());
    let set = |name: &str, value: OsString| (name.to_owned(), Some(value));
    if options.has_controllers {
        variables.push(set("KVORUM_STATE_SETTLE", format!("{SETTLE:?}").into()));
    }
    let mut files = vec![FOR_SCRIPTS.to_owned()];
    if store.own.is_none()
        && let Ok(instance) = env::var(INSTANCE)
    {
        files.push(for_scripts_of(&instance));
    }
    let script = variables::script(&variables);
    for file in files {
        // It appears as a whole, because a script may read it at any time.
        let (temporary, path) = (directory.join(&file), store.directory.join(&file));
        atomic_file::write(&temporary, &path, script.as_ref(), SHARED, Syncs::Nothing)
            .map_err(|error| unwritable(directory, &error))?;
    }
    variables.push(set("ETCDCTL_ENDPOINTS", store.own_endpoints.join(",").into()));
    if !options.webhooks.is_empty() {
        variables.push(set("KVORUM_WEBHOOK_CERT_DIR", webhooks.directory.clone().into()));
    }
    if let Some(Name { namespace, name }) = &options.service_account {
        let found =
            client.get(&format!("/api/v1/namespaces/{namespace}/serviceaccounts/{name}")).await;
        if matches!(found, Err(Error::Outdated)) && name != "default" {
            warn(&format!(
                "there is no service account {namespace}/{name}; check --service-account, unless the command creates it"
            ));
        }
        for name in kubeconfig_variables() {
            variables.retain(|(other, _)| other != name);
            variables.push(set(name, directory.join(OF_SERVICE_ACCOUNT).into()));
        }
        variables.push(set("KVORUM_ADMIN_KUBECONFIG", directory.join(OF_ADMINISTRATOR).into()));
    }
    if options.is_in_cluster {
        in_cluster::add_variables(&mut variables, client);
    }
    store.ready().map(|()| variables)
}

/// What is printed if there is no command.
fn announcement(options: &Kubernetes, variables: &Variables, store: &Store) -> String {
    let Some((_, cluster)) = store.own.as_ref().filter(|_| options.is_json) else {
        return format!("{}# Kubernetes is ready. Ctrl-C stops it.", variables::script(variables));
    };
    let variables =
        variables.iter().map(|(name, value)| (name, value.as_ref().map(|it| it.to_string_lossy())));
    let ready = json!({
        "variables": variables.collect::<Value>(),
        "store": api::overview(cluster, &store.control),
    });
    ready.to_string()
}

async fn run_command(
    options: &Kubernetes,
    words: &[OsString],
    variables: &Variables,
    control: &str,
    signals: &mut Signals,
) -> Result<(), Failure> {
    if words.is_empty() {
        let signal = signals.next().await;
        // This tells a test of Ctrl-C, even if the code under test has taken over that signal.
        return if options.is_json && signal == Signal::INT { interrupted(signal) } else { Ok(()) };
    }
    let is_interactive = io::stdin().is_terminal();
    let start = || {
        let command = match is_interactive {
            true => Process::start_on_terminal(words, variables),
            false => Process::start(words, variables, &Output::new(true, false), true),
        };
        command.map_err(|error| {
            trouble(format!("cannot start the command: {error}; check the words after --"))
        })
    };
    let (mut command, mut stopped) = (start()?, None);
    loop {
        let signal = tokio::select! {
            code = command.ended() => {
                if stopped.is_some() {
                    return exit(code);
                }
                // A correct leader may exit when it loses its Lease, and Kubernetes then restarts it.
                if !is_cut_off() {
                    if env::var_os(SUPERVISED).is_none() {
                        return exit(code);
                    }
                    report_exit(control, code).map_err(trouble)?;
                }
                sleep(RESTART_PAUSE).await;
                command = start()?;
                continue;
            }
            signal = signals.next() => signal,
            () = sleep(STOP_MAX), if stopped.is_some() => return interrupted(stopped.unwrap_or(Signal::TERM)),
        };
        // The terminal sends its own signals to the command too. An interactive shell ignores SIGTERM, but not SIGHUP.
        if !is_interactive || ![Signal::INT, Signal::QUIT].contains(&signal) {
            command.signal(signal);
            if is_interactive {
                command.signal(Signal::HUP);
            }
            if stopped.replace(signal).is_some() {
                return interrupted(signal);
            }
        }
    }
}

fn unwritable(directory: &Path, error: &io::Error) -> String {
    format!("cannot write to {}: {error}; check the free space, or set TMPDIR", directory.display())
}

fn trouble(message: String) -> Failure {
    Failure::with_code(message, EXIT_TROUBLE)
}

fn interrupted(signal: Signal) -> Result<(), Failure> {
    exit(u8::try_from(EXIT_SIGNAL + signal.as_raw()).unwrap_or(1))
}

fn exit(code: u8) -> Result<(), Failure> {
    if code == 0 { Ok(()) } else { Err(Failure::with_code("", code)) }
}
