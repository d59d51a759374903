//! The processes and files of a control plane.

use std::ffi::OsString;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{sleep, timeout};

use super::access::Access;
use super::admission::login;
use super::client::{Client, Error, POLL_INTERVAL};
use super::credentials::Credentials;
use super::default_objects::DefaultObjects;
use super::egress::{Egress, Reach};
use super::flags::{Flags, flag};
use super::kubectl::{Kubectl, START_MAX};
use super::opened::{self, Inventory};
use super::programs::Programs;
use super::variables::{self, StoreAccess};
use super::writes::audit::Audit;
use super::{Kubernetes, unwritable};
use crate::program::json::{items, text};
use crate::program::test_cluster::process::{Output, Process};
use crate::program::test_cluster::store::Store;

/// The API server cannot choose a free port itself, and another program may take the one that it gets.
const PORTS_MAX: usize = 3;
/// The exit codes after SIGILL, SIGBUS and SIGSEGV. An intact Go program handles these signals.
const CRASH_CODES: [u8; 3] = [132, 135, 139];
/// An error has this many lines of a log.
const LOG_LINES_MAX: usize = 5;
/// The time for one request that asks whether a server is ready.
const READY_REQUEST_MAX: Duration = Duration::from_secs(5);
/// The pause between two checks that the servers still run.
const EXIT_INTERVAL: Duration = Duration::from_millis(200);
/// Succeeds when the API server works, although its default roles and priority classes may be missing. Before
/// Kubernetes 1.38, the hooks that create them first sleep for a second.
const SERVES: &str = "/readyz?exclude=poststarthook/rbac/bootstrap-roles\
    &exclude=poststarthook/scheduling/bootstrap-system-priority-classes";
/// These checks never succeed if the API server cannot read one of their objects, because it is encrypted or of a later
/// version. Clients do not need them.
const SERVES_SNAPSHOT: &str = "/readyz?exclude=informer-sync\
    &exclude=poststarthook/priority-and-fairness-config-producer\
    &exclude=poststarthook/scheduling/bootstrap-system-priority-classes";
/// The objects that show that the controller manager works, and that a first pod needs.
const OF_CONTROLLERS: [&str; 2] = [
    "/api/v1/namespaces/default/serviceaccounts/default",
    "/api/v1/namespaces/default/configmaps/kube-root-ca.crt",
];

/// Dropping it kills its processes.
pub(super) struct Plane {
    programs: Programs,
    pub(super) kubectl: Kubectl,
    credentials: Credentials,
    log_directory: Option<PathBuf>,
    servers: Vec<RunningServer>,
    /// The flags of the API server for its audit log, or for an opened snapshot.
    more_flags: Vec<OsString>,
    /// The cache, if it lacks the objects of this API server.
    empty_cache: Option<DefaultObjects>,
}

/// One of the programs of a control plane.
struct RunningServer {
    name: &'static str,
    program: PathBuf,
    process: Process,
    output: Output,
}

impl Plane {
    /// Starts the API server. It then accepts CRDs, namespaces and nodes, but is not [ready](Plane::wait_until_ready).
    pub(super) async fn start(
        options: &Kubernetes,
        programs: Programs,
        store: &Store,
        opened: Option<&Inventory>,
    ) -> Result<(Plane, Client, Egress), String> {
        let directory = store.directory.join(format!("kubernetes-{}", std::process::id()));
        let unwritable = |error| unwritable(&directory, &error);
        prepare(&directory, &programs).map_err(unwritable)?;
        let egress =
            Egress::open(&directory, if opened.is_some() { Reach::Nothing } else { Reach::Usual })?;
        let more_flags = match opened {
            Some(inventory) => opened::api_server_flags(&directory, inventory),
            // `run` and `failover` have reports of their own.
            None if store.own.is_none() => Ok(Vec::new()),
            None => Audit::of(&directory).prepare(&options.api_server_flags),
        };
        let more_flags = more_flags.map_err(unwritable)?;
        let variables = variables::of_plane(&directory, &StoreAccess::of(store));
        let variables = variables.map_err(io::Error::other).map_err(unwritable)?;
        let credentials =
            Credentials::generate(&directory, &options.api_server_flags).map_err(unwritable)?;
        let kubectl =
            Kubectl { program: programs.kubectl.clone(), directory: directory.clone(), variables };
        let log_directory = options.log_directory.clone();
        let mut plane = Plane {
            programs,
            kubectl,
            credentials,
            log_directory,
            servers: Vec::new(),
            more_flags,
            empty_cache: None,
        };
        if opened.is_none() {
            plane.restore_default_objects(options, store).await?;
        }
        let mut attempts = 0;
        let client = loop {
            attempts += 1;
            plane.servers.clear();
            match plane.start_api_server(options, store, &egress).await {
                Err(error) if attempts < PORTS_MAX && error.contains("address already in use") => {}
                started => break started?,
            }
        };
        Ok((plane, client, egress))
    }

    async fn restore_default_objects(
        &mut self,
        options: &Kubernetes,
        store: &Store,
    ) -> Result<(), String> {
        // The store of `run` can have the objects of another control plane.
        let Some((_, cluster)) = &store.own else { return Ok(()) };
        let directory = self.kubectl.directory.to_string_lossy();
        let mut own_flags = self.flags(options).of_api_server();
        own_flags.retain(|flag| !flag.to_string_lossy().contains(&*directory));
        let program = &self.programs.api_server;
        let Some(cache) = DefaultObjects::of(program, &own_flags, &options.api_server_flags) else {
            return Ok(());
        };
        if !cache.restore(&cluster.client(0)).await.map_err(store_failure)? {
            self.empty_cache = Some(cache);
        }
        Ok(())
    }

    /// Waits for the hooks of the default objects. A test must not begin earlier, even if these come from the cache: it
    /// could see `/readyz` fail, and a late hook would undo its changes of the default roles.
    pub(super) async fn wait_until_ready(
        &mut self,
        client: &Client,
        store: &Store,
    ) -> Result<(), String> {
        self.wait_for_path(client, "/readyz").await?;
        if let Some((cache, (_, cluster))) = self.empty_cache.take().zip(store.own.as_ref()) {
            cache.save(&cluster.client(0)).await.map_err(store_failure)?;
        }
        // The API server creates its Service only after `/readyz` has succeeded.
        let path = "/api/v1/namespaces/default/services";
        let is_own = |service: &Value| text(service, "/metadata/name") == "kubernetes";
        let has_service = async || match client.get(path).await {
            Ok(list) if items(&list, "/items").any(is_own) => Ok(()),
            Ok(_) => Err(Error::Outdated),
            // It serves no Services.
            Err(Error::Outdated) => Ok(()),
            Err(error) => Err(error),
        };
        self.wait_for(&format!("{path}/kubernetes"), has_service).await
    }

    /// Starts the controller manager and the scheduler, if they are wanted. The garbage collector looks for new kinds
    /// only every 30 seconds, so create the CRDs first.
    pub(super) async fn start_controllers(
        &mut self,
        options: &Kubernetes,
        client: &Client,
    ) -> Result<(), String> {
        let Some(manager) = self.programs.controller_manager.clone() else { return Ok(()) };
        if let Some(scheduler) = self.programs.scheduler.clone() {
            self.spawn("kube-scheduler", scheduler, self.flags(options).of_scheduler())?;
        }
        self.spawn(
            "kube-controller-manager",
            manager,
            self.flags(options).of_controller_manager(),
        )?;
        for path in OF_CONTROLLERS {
            self.wait_for_path(client, path).await?;
        }
        Ok(())
    }

    pub(super) fn stop_controllers(&mut self) {
        // The API server is the first.
        self.servers.truncate(1);
    }

    async fn start_api_server(
        &mut self,
        options: &Kubernetes,
        store: &Store,
        egress: &Egress,
    ) -> Result<Client, String> {
        let unprepared = |error: io::Error| format!("cannot prepare the API server: {error}");
        let access = Access::of(&options.api_server_flags)?;
        let account = options.service_account.as_ref();
        let token = self.credentials.write_kubeconfigs(&access, account).map_err(unprepared)?;
        let client = Client::new(&access, token.clone(), &self.credentials.ca.certificate)
            .map_err(unprepared)?;
        let (ca, program) = (&self.credentials.ca.certificate, &self.programs.api_server);
        login::write(
            &self.kubectl.directory,
            &access,
            &token,
            ca,
            (program, &options.api_server_flags),
        )
        .map_err(unprepared)?;

        let mut flags = self.flags(options).of_api_server();
        flags.extend([
            flag("etcd-servers", store.endpoints.join(",")),
            flag("secure-port", access.address.port().to_string()),
            flag("egress-selector-config-file", &egress.config),
        ]);
        let of_store = store.certificates().into_iter().flatten();
        let names = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];
        flags.extend(names.into_iter().zip(of_store).map(|(name, file)| flag(name, file)));
        flags.extend(self.more_flags.iter().cloned());
        flags.extend(options.api_server_flags.iter().map(OsString::from));
        flags.extend(self.flags(options).for_own_clients(&access));
        self.spawn("kube-apiserver", self.programs.api_server.clone(), flags)?;
        if options.opened.is_some() {
            self.credentials.write_reader_kubeconfig(&access).map_err(unprepared)?;
            self.wait_for_path(&client, SERVES_SNAPSHOT).await?;
        } else {
            self.credentials.write_admin_kubeconfig(&access, &token).map_err(unprepared)?;
            self.wait_for_path(&client, SERVES).await?;
        }
        Ok(client)
    }

    fn flags<'a>(&'a self, options: &'a Kubernetes) -> Flags<'a> {
        Flags { options, credentials: &self.credentials, directory: &self.kubectl.directory }
    }

    fn spawn(
        &mut self,
        name: &'static str,
        program: PathBuf,
        flags: impl IntoIterator<Item = OsString>,
    ) -> Result<(), String> {
        let words: Vec<OsString> = [program.clone().into()].into_iter().chain(flags).collect();
        let log = self.log_directory.as_deref().map(|directory| open_log(directory, name));
        let output = Output::new(false, true).copied_to(log.transpose()?);
        let variables = variables::of_servers(self.kubectl.variables.clone());
        let process = Process::start(&words, &variables, &output, false)
            .map_err(|error| format!("cannot start {name}: {error}"))?;
        self.servers.push(RunningServer { name, program, process, output });
        Ok(())
    }

    async fn wait_for_path(&mut self, client: &Client, path: &str) -> Result<(), String> {
        self.wait_for(path, async || client.check(path).await).await
    }

    /// Repeats a request for `path` until it succeeds.
    async fn wait_for(
        &mut self,
        path: &str,
        request: impl AsyncFn() -> Result<(), Error>,
    ) -> Result<(), String> {
        let began = Instant::now();
        loop {
            let error = match timeout(READY_REQUEST_MAX, request()).await {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(Error::Outdated)) => "it does not exist".to_owned(),
                Ok(Err(Error::Refused(reason))) => {
                    return Err(format!(
                        "the API server refuses the request for {path}: {reason}; check --api-server-flags"
                    ));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "there is no answer".to_owned(),
            };
            if began.elapsed() > START_MAX {
                return Err(not_ready(&format!("{path}: {error}")));
            }
            sleep(POLL_INTERVAL).await;
            self.check_servers().await?;
        }
    }

    /// The error says why a server has ended.
    async fn check_servers(&mut self) -> Result<(), String> {
        for RunningServer { name, program, process, output } in &mut self.servers {
            if let Some(code) = process.code() {
                let advice = if CRASH_CODES.contains(&code) {
                    format!("\n{} may be damaged; delete it, and get it again", program.display())
                } else {
                    String::new()
                };
                return Err(format!(
                    "{name} has exited with code {code}: {}{advice}",
                    last_lines(&output.all().await)
                ));
            }
        }
        Ok(())
    }

    /// Waits until a server has ended, and says why.
    pub(super) async fn failure(plane: &Mutex<Plane>) -> String {
        loop {
            sleep(EXIT_INTERVAL).await;
            if let Err(error) = plane.lock().await.check_servers().await {
                return error;
            }
        }
    }
}

/// Creates the directory, with the programs for the command.
fn prepare(directory: &Path, programs: &Programs) -> io::Result<()> {
    // In a container, a killed run can have had the same process ID.
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    let bin = directory.join("bin");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&bin)?;
    symlink(env::current_exe()?, bin.join("kvorum"))?;
    symlink(&programs.kubectl, bin.join("kubectl"))
}

/// Appends to the file, because `failover` starts several control planes. A verbose log can contain Secrets.
fn open_log(directory: &Path, server: &str) -> Result<fs::File, String> {
    let path = directory.join(format!("{server}.log"));
    fs::create_dir_all(directory)
        .and_then(|()| fs::File::options().append(true).create(true).mode(0o600).open(&path))
        .map_err(|error| format!("cannot write {}: {error}; check --log-dir", path.display()))
}

fn store_failure(error: kvorum::Error) -> String {
    format!("the new store has failed: {error}; check the load of the machine and its free space")
}

fn not_ready(cause: &str) -> String {
    format!(
        "Kubernetes is not ready after {START_MAX:?}; check --api-server-flags and the load of the machine. {cause}"
    )
}

fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.trim().lines().collect();
    lines.split_at(lines.len().saturating_sub(LOG_LINES_MAX)).1.join("\n")
}
