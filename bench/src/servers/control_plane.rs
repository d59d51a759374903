//! A real kube-apiserver with its store: that of `kvorum kubernetes`, or one that is started as envtest does it.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use http::header::{AUTHORIZATION, CONTENT_TYPE};
use http::{Method, Request};
use kvorum_server::tls::authority::{Authority, Subject};
use kvorum_server::tls::client::ClientTls;
use kvorum_server::tls::{Side, TlsSettings};
use kvorum_server::transport::connector::{self, Dial, send_http1};
use rustix::process::Signal;
use serde_json::Value;
use tempfile::TempDir;
use test_support::ports::free_port;
use test_support::process::Process;

use crate::error::Failure;
use crate::servers::command;

/// The variable with which envtest and `kvorum kubernetes` find the API server.
const API_SERVER: &str = "TEST_ASSET_KUBE_APISERVER";
/// envtest's pause between two requests that ask whether something is ready.
const ENVTEST_POLL: Duration = Duration::from_millis(100);
/// How long a server may take to start or to stop.
const TIMEOUT: Duration = Duration::from_secs(120);
const RESPONSE_BYTES_MAX: usize = 16 << 20;
const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";

/// Dropping it kills its processes.
pub struct ControlPlane {
    /// The store comes first.
    processes: Vec<Process>,
    pub client: Client,
    _directory: TempDir,
}

/// Sends each request as an administrator, on a new connection.
pub struct Client {
    url: String,
    token: String,
    tls: ClientTls,
}

/// The path of the API server's program.
pub fn api_server() -> Result<PathBuf, Failure> {
    let path = env::var_os(API_SERVER)
        .ok_or(format!("set {API_SERVER} to a kube-apiserver that has a kubectl beside it"))?;
    Ok(fs::canonicalize(&path).map_err(|error| format!("${API_SERVER} is {path:?}: {error}"))?)
}

impl ControlPlane {
    /// Returns when the command of `kvorum kubernetes` runs.
    pub async fn of_kvorum(
        kvorum: &Path,
        parent: &Path,
        crd: Option<&Value>,
    ) -> Result<ControlPlane, Failure> {
        let directory = tempfile::tempdir_in(parent)?;
        let mut command = Command::new(kvorum);
        command.arg("kubernetes").env_remove("KVORUM_KUBERNETES_VERSION");
        if let Some(crd) = crd {
            let file = directory.path().join("crd.json");
            fs::write(&file, crd.to_string())?;
            command.arg("--apply").arg(file);
        }
        command.args(["--", "sh", "-c", r#"echo "$KUBECONFIG"; exec sleep 100000"#]);
        let mut process = Process::of(command.stdin(Stdio::null()).stdout(Stdio::piped()))?;
        let output = BufReader::new(process.take_output());
        let Some(line) = tokio::task::spawn_blocking(|| output.lines().next()).await? else {
            return Err(format!("kvorum kubernetes has failed: {}", process.log_tail()).into());
        };
        let path = PathBuf::from(line?);
        let kubeconfig: Value = serde_json::from_slice(&fs::read(&path)?)?;
        let text = |pointer| {
            let value = kubeconfig.pointer(pointer).and_then(Value::as_str);
            value.ok_or(format!("the kubeconfig lacks {pointer}"))
        };
        let (url, token) = (text("/clusters/0/cluster/server")?, text("/users/0/user/token")?);
        let client = Client::new(url, token, path.with_file_name("ca.crt"))?;
        Ok(ControlPlane { processes: vec![process], client, _directory: directory })
    }

    /// Takes the steps of `Environment.Start` in controller-runtime 0.22, with its flags and its polls. It saves the time
    /// in which envtest generates an RSA key.
    pub async fn as_envtest(
        etcd: &Path,
        parent: &Path,
        crd: Option<&Value>,
    ) -> Result<ControlPlane, Failure> {
        let directory = tempfile::tempdir_in(parent)?;
        let store_url = format!("http://127.0.0.1:{}", free_port());
        let store_flags = [
            format!("--advertise-client-urls={store_url}"),
            "--data-dir=etcd".to_owned(),
            format!("--listen-client-urls={store_url}"),
            format!("--listen-peer-urls=http://127.0.0.1:{}", free_port()),
            "--unsafe-no-fsync=true".to_owned(),
        ];
        let mut store = start_after_help(etcd, directory.path(), &store_flags).await?;
        poll(&mut store, async || match connector::get(&store_url, None, "/health").await? {
            (200, _) => Ok(()),
            (status, _) => Err(format!("/health has the status {status}").into()),
        })
        .await?;

        let (port, token) = (free_port(), format!("{:x}", getrandom::u64()?));
        let authority = Authority::new("envtest")?;
        let pair = authority.issue(Subject::Server(&["127.0.0.1"]))?;
        for (name, content) in [
            ("ca.crt", authority.own.certificate),
            ("apiserver.crt", pair.certificate),
            ("apiserver.key", pair.key),
            ("tokens.csv", format!("{token},admin,admin,system:masters")),
        ] {
            fs::write(directory.path().join(name), content)?;
        }
        let flags = format!(
            "--allow-privileged=true --authorization-mode=RBAC --bind-address=127.0.0.1 --cert-dir=. \
             --client-ca-file=ca.crt --disable-admission-plugins=ServiceAccount --etcd-servers={store_url} \
             --secure-port={port} --service-account-issuer=https://127.0.0.1:{port}/ \
             --service-account-key-file=apiserver.crt --service-account-signing-key-file=apiserver.key \
             --service-cluster-ip-range=10.0.0.0/24 --token-auth-file=tokens.csv"
        );
        let flags: Vec<String> = flags.split(' ').map(str::to_owned).collect();
        let mut server = start_after_help(&api_server()?, directory.path(), &flags).await?;
        let url = format!("https://127.0.0.1:{port}");
        let client = Client::new(&url, &token, directory.path().join("ca.crt"))?;
        for path in ["/healthz", "/api/v1/namespaces/default"] {
            poll(&mut server, async || client.get(path).await).await?;
        }
        if let Some(crd) = crd {
            client.create(CRDS, crd).await?;
            let text = |pointer| crd.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
            let path = format!("/apis/{}/{}", text("/spec/group"), text("/spec/versions/0/name"));
            poll(&mut server, async || client.get(&path).await).await?;
        }
        Ok(ControlPlane { processes: vec![store, server], client, _directory: directory })
    }

    /// The ID of the process that has the store.
    pub fn store_pid(&self) -> u32 {
        self.processes[0].pid()
    }

    /// Returns when its processes have ended, so that they cannot slow down the next start.
    pub async fn stop(mut self) -> Result<(), Failure> {
        for process in self.processes.iter_mut().rev() {
            process.end(Signal::TERM, TIMEOUT).await?;
        }
        Ok(())
    }
}

/// envtest first reads the help of each program, to see which flags it has.
async fn start_after_help(
    program: &Path,
    directory: &Path,
    flags: &[String],
) -> Result<Process, Failure> {
    let mut help = Command::new(program);
    help.arg("--help");
    command::output(help).await?;
    Ok(Process::start(program, directory, flags))
}

async fn poll(
    process: &mut Process,
    request: impl AsyncFn() -> Result<(), Failure>,
) -> Result<(), Failure> {
    let began = Instant::now();
    while let Err(error) = request().await {
        if let Some(words) = process.last_words() {
            return Err(format!("{} {words}", process.program.display()).into());
        }
        if began.elapsed() > TIMEOUT {
            return Err(format!("{} is not ready: {error}", process.program.display()).into());
        }
        tokio::time::sleep(ENVTEST_POLL).await;
    }
    Ok(())
}

impl Client {
    fn new(url: &str, token: &str, ca: PathBuf) -> Result<Client, Failure> {
        let settings = TlsSettings {
            side: Side::Command,
            trusted_ca_file: Some(ca),
            ..TlsSettings::default()
        };
        Ok(Client { url: url.to_owned(), token: token.to_owned(), tls: ClientTls::load(settings)? })
    }

    pub async fn get(&self, path: &str) -> Result<(), Failure> {
        self.send(Method::GET, path, String::new()).await
    }

    pub async fn create(&self, path: &str, object: &Value) -> Result<(), Failure> {
        self.send(Method::POST, path, object.to_string()).await
    }

    async fn send(&self, method: Method, path: &str, body: String) -> Result<(), Failure> {
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(AUTHORIZATION, format!("Bearer {}", self.token))
            .header(CONTENT_TYPE, "application/json")
            .body(body.into())?;
        let response =
            send_http1(&self.url, Dial::default(), Some(self.tls.clone()), request).await?;
        let status = response.status();
        let body = axum::body::to_bytes(response.into_body(), RESPONSE_BYTES_MAX).await?;
        if !status.is_success() {
            return Err(format!("{path}: {status}: {}", String::from_utf8_lossy(&body)).into());
        }
        Ok(())
    }
}
