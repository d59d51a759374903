//! The processes and files of a control plane.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Instant;
use std::{env, fs, io};

use kvorum::testing::Certificates;
use serde_json::json;
use tokio::time::sleep;

use super::super::process::{Output, Process};
use super::super::store::Store;
use super::client::Client;
use super::egress::Egress;
use super::kubectl::{INTERVAL, Kubectl, START_MAX};
use super::programs::Programs;
use super::{Kubernetes, Name, unwritable, variables};

/// The API server cannot choose a free port itself, and another program may take the one that it gets.
const PORTS_MAX: usize = 3;
/// An error has so many lines of a log.
const LOG_LINES_MAX: usize = 5;

/// The name of the kubeconfig of `--service-account`.
pub(super) const OF_SERVICE_ACCOUNT: &str = "kubeconfig-service-account";

/// Dropping it kills its processes.
pub(super) struct Plane {
    programs: Programs,
    pub(super) kubectl: Kubectl,
    files: Certificates,
    log_directory: Option<PathBuf>,
    servers: Vec<(&'static str, Process, Output)>,
}

impl Plane {
    /// Starts the API server.
    pub(super) async fn start(
        options: &Kubernetes,
        programs: Programs,
        store: &Store,
    ) -> Result<(Plane, Client, Egress), String> {
        let directory = store.directory.join(format!("kubernetes-{}", std::process::id()));
        let unwritable = |error| unwritable(&directory, &error);
        prepare(&directory, &programs).map_err(unwritable)?;
        let egress = Egress::open(&directory)?;
        let variables =
            variables::of_plane(&directory, store).map_err(io::Error::other).map_err(unwritable)?;
        let files = Certificates::generate(&directory).map_err(|error| error.to_string())?;
        let kubectl =
            Kubectl { program: programs.kubectl.clone(), directory: directory.clone(), variables };
        let log_directory = options.log_directory.clone();
        let (mut plane, mut attempts) =
            (Plane { programs, kubectl, files, log_directory, servers: Vec::new() }, 0);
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

    /// Starts the controller manager and the scheduler, if they are wanted. The garbage collector looks for new kinds
    /// only every 30 seconds, so create the CRDs first.
    pub(super) async fn start_controllers(&mut self, has_nodes: bool) -> Result<(), String> {
        let Some(manager) = self.programs.controller_manager.clone() else { return Ok(()) };
        let mut flags = vec![
            flag("kubeconfig", self.kubectl.directory.join("kubeconfig")),
            // Each is the only one, and would exit when the store has no leader for a while.
            flag("leader-elect", "false"),
            flag("secure-port", "0"),
        ];
        if let Some(scheduler) = self.programs.scheduler.clone() {
            self.spawn("kube-scheduler", scheduler, flags.clone())?;
        }
        flags.extend([
            flag("service-account-private-key-file", &self.files.key),
            flag("root-ca-file", &self.files.ca),
            flag("flex-volume-plugin-dir", self.kubectl.directory.join("plugins")),
        ]);
        // These controllers would wait for the heartbeats of nodes, and for the driver of their volumes.
        flags.extend(has_nodes.then(|| flag("controllers", "*,-nodelifecycle,-attachdetach")));
        self.spawn("kube-controller-manager", manager, flags)?;
        self.wait_for(&[
            "get",
            "--namespace=default",
            "serviceaccount/default",
            "configmap/kube-root-ca.crt",
        ])
        .await
    }

    async fn start_api_server(
        &mut self,
        options: &Kubernetes,
        store: &Store,
        egress: &Egress,
    ) -> Result<Client, String> {
        let files = &self.files;
        let (address, client) = self
            .write_kubeconfigs(options.service_account.as_ref())
            .map_err(|error| format!("cannot prepare the API server: {error}"))?;
        let mut flags = vec![
            flag("etcd-servers", store.endpoints.join(",")),
            flag("bind-address", "127.0.0.1"),
            flag("secure-port", address.port().to_string()),
            flag("advertise-address", "127.0.0.1"),
            flag("endpoint-reconciler-type", "none"),
            flag("service-cluster-ip-range", variables::SERVICE_ADDRESSES),
            flag("tls-cert-file", &files.cert),
            flag("tls-private-key-file", &files.key),
            flag("token-auth-file", self.kubectl.directory.join("tokens.csv")),
            flag("authorization-mode", "RBAC"),
            flag("egress-selector-config-file", &egress.config),
            flag("allow-privileged", "true"),
            flag("service-account-issuer", "https://kubernetes.default.svc"),
            flag("service-account-key-file", &files.cert),
            flag("service-account-signing-key-file", &files.key),
        ];
        if !options.has_controllers {
            // As in envtest. Each pod would need a service account that only a controller creates.
            flags.push(flag("disable-admission-plugins", "ServiceAccount"));
        }
        let of_store = store.certificates().into_iter().flatten();
        let names = ["etcd-cafile", "etcd-certfile", "etcd-keyfile"];
        flags.extend(names.into_iter().zip(of_store).map(|(name, file)| flag(name, file)));
        flags.extend(options.api_server_flags.iter().map(OsString::from));
        self.spawn("kube-apiserver", self.programs.api_server.clone(), flags)?;
        // A kubectl takes more processor time than this.
        let began = Instant::now();
        while TcpStream::connect(address).is_err() {
            if began.elapsed() > START_MAX {
                return Err(format!(
                    "kube-apiserver does not listen on {address} after {START_MAX:?}; check its flags"
                ));
            }
            self.pause().await?;
        }
        self.wait_for(&["get", "--raw=/readyz"]).await?;
        self.wait_for(&["get", "--namespace=default", "service/kubernetes"]).await.map(|()| client)
    }

    /// Chooses a port and the tokens. That of a service account works before the account exists, and does not expire.
    fn write_kubeconfigs(&self, account: Option<&Name>) -> io::Result<(SocketAddr, Client)> {
        let files = &self.files;
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let (directory, mut tokens) = (&self.kubectl.directory, String::new());
        let mut write = |file: &str, user: &str, groups: &str, namespace: &str| {
            let token = format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?);
            tokens += &format!("{token},{user},{user},\"{groups}\"\n");
            let cluster = json!({ "server": format!("https://{address}"), "certificate-authority": files.ca.to_string_lossy() });
            let config = json!({
                "apiVersion": "v1", "kind": "Config", "current-context": "kvorum",
                "clusters": [{ "name": "kvorum", "cluster": cluster }],
                "users": [{ "name": user, "user": { "token": token } }],
                "contexts": [{ "name": "kvorum", "context": { "cluster": "kvorum", "user": user, "namespace": namespace } }],
            });
            fs::write(directory.join(file), format!("{config:#}\n")).map(|()| token)
        };
        let token = write("kubeconfig", "admin", "system:masters", "default")?;
        if let Some(Name { namespace, name }) = account {
            let groups = format!("system:serviceaccounts,system:serviceaccounts:{namespace}");
            write(
                OF_SERVICE_ACCOUNT,
                &format!("system:serviceaccount:{namespace}:{name}"),
                &groups,
                namespace,
            )?;
        }
        fs::write(directory.join("tokens.csv"), tokens)?;
        Ok((address, Client::new(address, token, &files.ca)?))
    }

    fn spawn(
        &mut self,
        name: &'static str,
        program: PathBuf,
        flags: impl IntoIterator<Item = OsString>,
    ) -> Result<(), String> {
        let words: Vec<OsString> = [program.into()].into_iter().chain(flags).collect();
        let log = self.log_directory.as_deref().map(|directory| open_log(directory, name));
        let output = Output::new(false, true).copied_to(log.transpose()?);
        let variables = variables::of_servers(self.kubectl.variables.clone());
        let process = Process::start(&words, &variables, &output, false);
        self.servers.push((
            name,
            process.map_err(|error| format!("cannot start {name}: {error}"))?,
            output,
        ));
        Ok(())
    }

    /// Repeats a kubectl until it succeeds.
    async fn wait_for(&mut self, arguments: &[&str]) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match self.kubectl.run(&[arguments, &["--request-timeout=5s"]].concat()).await {
                Ok(_) => return Ok(()),
                Err(error) if began.elapsed() > START_MAX => {
                    return Err(format!(
                        "Kubernetes is not ready after {START_MAX:?}; check --api-server-flags and the load of the machine. kubectl says: {error}"
                    ));
                }
                Err(_) => self.pause().await?,
            }
        }
    }

    /// Waits a moment. The error says why a server has ended.
    async fn pause(&mut self) -> Result<(), String> {
        sleep(INTERVAL).await;
        for (name, process, output) in &mut self.servers {
            if let Some(code) = process.code() {
                return Err(format!(
                    "{name} has ended with the exit code {code}: {}",
                    last_lines(&output.all().await)
                ));
            }
        }
        Ok(())
    }

    /// Waits until a server has ended, and says why.
    pub(super) async fn failure(&mut self) -> String {
        loop {
            if let Err(error) = self.pause().await {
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

fn flag(name: &str, value: impl Into<OsString>) -> OsString {
    [format!("--{name}=").into(), value.into()].into_iter().collect::<OsString>()
}

fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.trim().lines().collect();
    lines.split_at(lines.len().saturating_sub(LOG_LINES_MAX)).1.join("\n")
}
