//! The processes and files of a control plane.

use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs, io};

use kvorum::testing::Certificates;
use serde_json::json;
use tokio::time::sleep;

use super::super::process::{Output, Process, Variables};
use super::super::request;
use super::super::store::Store;
use super::Kubernetes;
use super::programs::Programs;

/// Time for a program to get ready, and the pause between two looks.
const START_MAX: Duration = Duration::from_secs(120);
const INTERVAL: Duration = Duration::from_millis(200);
/// The API server cannot choose a free port itself, and another program may take the one that it gets.
const PORTS_MAX: usize = 3;
/// An error has so many lines of a log.
const LOG_LINES_MAX: usize = 5;
/// How long a reset waits for the controllers: see `--settle` of `kvorum state reset`.
const SETTLE: &str = "2s";

/// Dropping it kills its processes.
pub(super) struct Plane {
    programs: Programs,
    directory: PathBuf,
    /// Those of the command.
    pub(super) variables: Variables,
    servers: Vec<(&'static str, Process, Output)>,
}

impl Plane {
    pub(super) async fn start(
        options: &Kubernetes,
        programs: Programs,
        store: &Store,
    ) -> Result<Plane, String> {
        let directory = store.directory.join(format!("kubernetes-{}", std::process::id()));
        let unwritable = |error| {
            format!("cannot write to {}: {error}; check the free space", directory.display())
        };
        let variables = prepare(&directory, &programs, store).map_err(unwritable)?;
        let files = Certificates::generate(&directory).map_err(|error| error.to_string())?;
        let mut plane =
            Plane { programs, directory: directory.clone(), variables, servers: Vec::new() };
        for attempt in 1..=PORTS_MAX {
            plane.servers.clear();
            match plane.start_api_server(options, store, &files).await {
                Err(error) if attempt < PORTS_MAX && error.contains("address already in use") => {}
                Err(error) => return Err(error),
                Ok(()) => break,
            }
        }
        if let Some(program) = plane.programs.controller_manager.clone() {
            let flags = [
                flag("kubeconfig", directory.join("kubeconfig")),
                flag("service-account-private-key-file", &files.key),
                flag("root-ca-file", &files.ca),
                // It is the only one, and would exit when the store has no leader for a while.
                flag("leader-elect", "false"),
                flag("secure-port", "0"),
                flag("flex-volume-plugin-dir", directory.join("plugins")),
            ];
            plane.spawn("kube-controller-manager", program, flags)?;
            plane
                .wait_for(&[
                    "get",
                    "--namespace=default",
                    "serviceaccount/default",
                    "configmap/kube-root-ca.crt",
                ])
                .await?;
            plane.variables.push(("KVORUM_STATE_SETTLE".to_owned(), Some(SETTLE.into())));
        }
        for manifest in &options.manifests {
            plane
                .apply(manifest)
                .await
                .map_err(|error| format!("cannot apply {manifest}: {error}"))?;
        }
        Ok(plane)
    }

    async fn start_api_server(
        &mut self,
        options: &Kubernetes,
        store: &Store,
        files: &Certificates,
    ) -> Result<(), String> {
        let address = self
            .write_kubeconfig(files)
            .map_err(|error| format!("cannot prepare the API server: {error}"))?;
        let mut flags = vec![
            flag("etcd-servers", store.endpoints.join(",")),
            flag("bind-address", "127.0.0.1"),
            flag("secure-port", address.port().to_string()),
            flag("advertise-address", "127.0.0.1"),
            flag("endpoint-reconciler-type", "none"),
            flag("service-cluster-ip-range", "10.0.0.0/24"),
            flag("tls-cert-file", &files.cert),
            flag("tls-private-key-file", &files.key),
            flag("token-auth-file", self.directory.join("tokens.csv")),
            flag("authorization-mode", "RBAC"),
            // As in envtest. A pod would need a service account that a controller creates later, or never.
            flag("disable-admission-plugins", "ServiceAccount"),
            flag("allow-privileged", "true"),
            flag("service-account-issuer", "https://kubernetes.default.svc"),
            flag("service-account-key-file", &files.cert),
            flag("service-account-signing-key-file", &files.key),
        ];
        let of_run = [
            ("etcd-cafile", "ETCDCTL_CACERT"),
            ("etcd-certfile", "ETCDCTL_CERT"),
            ("etcd-keyfile", "ETCDCTL_KEY"),
        ];
        let of_run = of_run.into_iter().filter(|_| store.own.is_none());
        flags
            .extend(of_run.filter_map(|(name, variable)| Some(flag(name, env::var_os(variable)?))));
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
        self.wait_for(&["get", "--namespace=default", "service/kubernetes"]).await
    }

    /// Chooses a port and a token.
    fn write_kubeconfig(&self, files: &Certificates) -> io::Result<std::net::SocketAddr> {
        let address = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let token = format!("{:016x}{:016x}", getrandom::u64()?, getrandom::u64()?);
        fs::write(
            self.directory.join("tokens.csv"),
            format!("{token},admin,admin,system:masters\n"),
        )?;
        let cluster = json!({ "server": format!("https://{address}"), "certificate-authority": files.ca.to_string_lossy() });
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "kvorum",
            "clusters": [{ "name": "kvorum", "cluster": cluster }],
            "users": [{ "name": "admin", "user": { "token": token } }],
            "contexts": [{ "name": "kvorum", "context": { "cluster": "kvorum", "user": "admin", "namespace": "default" } }],
        });
        fs::write(self.directory.join("kubeconfig"), format!("{config:#}\n")).map(|()| address)
    }

    /// Applies a file or a directory, and waits until its CRDs can be used.
    async fn apply(&self, manifest: &str) -> Result<(), String> {
        let kustomizations = ["kustomization.yaml", "kustomization.yml", "Kustomization"];
        let is_kustomized =
            kustomizations.iter().any(|name| Path::new(manifest).join(name).exists());
        let source =
            format!("--{}={manifest}", if is_kustomized { "kustomize" } else { "filename" });
        let mut applied = Ok(String::new());
        // Its objects may need its own CRDs or namespaces.
        for _ in 0..2 {
            applied = self.kubectl(&["apply", "--server-side", "--output=name", &source]).await;
            let (Ok(output) | Err(output)) = &applied;
            let definitions: Vec<&str> = output
                .lines()
                .filter(|line| line.starts_with("customresourcedefinition.apiextensions.k8s.io/"))
                .collect();
            if !definitions.is_empty() {
                self.kubectl(
                    &[&["wait", "--for=condition=Established"], &definitions[..]].concat(),
                )
                .await?;
            }
            if applied.is_ok() {
                break;
            }
        }
        applied.map(drop).map_err(|output| last_lines(&output))
    }

    fn spawn(
        &mut self,
        name: &'static str,
        program: PathBuf,
        flags: impl IntoIterator<Item = OsString>,
    ) -> Result<(), String> {
        let (words, output) = (
            [program.into()].into_iter().chain(flags).collect::<Vec<_>>(),
            Output::new(false, true),
        );
        let process = Process::start(&words, &self.variables, &output, false);
        self.servers.push((
            name,
            process.map_err(|error| format!("cannot start {name}: {error}"))?,
            output,
        ));
        Ok(())
    }

    /// Returns its output, as an error if it has failed.
    async fn kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        let words = [self.programs.kubectl.clone().into()]
            .into_iter()
            .chain(arguments.iter().map(OsString::from));
        let output = Output::new(false, true);
        let process = Process::start(&words.collect::<Vec<_>>(), &self.variables, &output, false);
        let code = process.map_err(|error| format!("cannot start kubectl: {error}"))?.ended().await;
        if code == 0 { Ok(output.all().await) } else { Err(output.all().await) }
    }

    /// Repeats a kubectl until it succeeds.
    async fn wait_for(&mut self, arguments: &[&str]) -> Result<(), String> {
        let began = Instant::now();
        loop {
            match self.kubectl(&[arguments, &["--request-timeout=5s"]].concat()).await {
                Ok(_) => return Ok(()),
                Err(output) if began.elapsed() > START_MAX => {
                    return Err(format!(
                        "Kubernetes is not ready after {START_MAX:?}: {}",
                        last_lines(&output)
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

/// Creates the directory, and returns the variables of the command.
fn prepare(directory: &Path, programs: &Programs, store: &Store) -> io::Result<Variables> {
    let bin = directory.join("bin");
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&bin)?;
    symlink(env::current_exe()?, bin.join("kvorum"))?;
    symlink(&programs.kubectl, bin.join("kubectl"))?;
    let path = env::var_os("PATH").unwrap_or_default();
    let set = [
        ("KUBECONFIG", directory.join("kubeconfig").into()),
        ("KUBECACHEDIR", directory.join("cache").into()),
        ("ETCDCTL_ENDPOINTS", store.own_endpoints.join(",").into()),
        (request::VARIABLE, store.control.clone().into()),
        (
            "PATH",
            env::join_paths([bin].into_iter().chain(env::split_paths(&path)))
                .map_err(io::Error::other)?,
        ),
    ];
    // They are meant for another cluster.
    let others = env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    let others = others
        .filter(|name| store.own.is_some() && name.starts_with("ETCDCTL_"))
        .map(|name| (name, None));
    Ok(others.chain(set.map(|(name, value)| (name.to_owned(), Some(value)))).collect())
}

fn flag(name: &str, value: impl Into<OsString>) -> OsString {
    [format!("--{name}=").into(), value.into()].into_iter().collect::<OsString>()
}

fn last_lines(output: &str) -> String {
    let lines: Vec<&str> = output.trim().lines().collect();
    lines.split_at(lines.len().saturating_sub(LOG_LINES_MAX)).1.join("\n")
}
