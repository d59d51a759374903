//! One process of `kvorum kubernetes`. It ends when it is dropped, or with this process.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, SystemTime};

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::manifests::Manifests;
use crate::process::Process;
use crate::{http, kvorum};

/// The longest line that kvorum can write when it is ready.
const READY_BYTES_MAX: u64 = 1 << 20;

/// The line that kvorum writes when it is ready.
#[derive(Debug, Deserialize)]
struct Ready {
    /// A variable without a value belongs to another cluster, and must be removed.
    variables: BTreeMap<String, Option<String>>,
    store: Store,
}

#[derive(Debug, Deserialize)]
struct Store {
    /// The URL of the HTTP API.
    control: String,
}

#[derive(Deserialize)]
struct Reset {
    /// The action of the last test that a reset cannot undo.
    permanent_action: Option<String>,
}

#[derive(Deserialize)]
struct FaultsWithoutEffect {
    faults: Vec<String>,
}

#[derive(Deserialize)]
struct FailedTest {
    text: String,
}

pub(crate) struct Server {
    process: Process,
    ready: Ready,
    pub(crate) kubeconfig: PathBuf,
    /// The time for each request.
    timeout: Duration,
}

impl Server {
    /// Starts a control plane, and saves its objects.
    pub(crate) fn start(
        flags: &[&str],
        manifests: Manifests,
        start_timeout: Duration,
        timeout: Duration,
    ) -> Result<Server, String> {
        // Unlike a pipe, a socket has a timeout.
        let (ours, theirs) = UnixStream::pair()
            .map_err(|error| format!("cannot open a socket: {error}; check `ulimit -n`"))?;
        // kvorum inherits standard error, because it writes its last warnings after this process has ended. It stays in
        // the process group, so that Ctrl-C also ends a download.
        let mut command = kvorum::command();
        command.args(["kubernetes", "--write-out=json"]).stdout(OwnedFd::from(theirs));
        command.args(flags.iter().flat_map(|flag| arguments(flag)));
        if !manifests.text.is_empty() {
            command.arg("--apply=-").stdin(Stdio::piped());
        }
        let mut child = command.spawn().map_err(kvorum::cannot_run)?;
        // It has the other end of the socket, which must close when kvorum ends.
        drop(command);
        if let Some(mut input) = child.stdin.take() {
            // kvorum reads them only when its API server runs. If it ends earlier, it says why.
            thread::spawn(move || input.write_all(manifests.text.as_bytes()));
        }
        let process = Process::new(child);
        let ready = read_ready(&ours, start_timeout)?;
        let Some(Some(kubeconfig)) = ready.variables.get("KUBECONFIG") else {
            return Err("kvorum has named no kubeconfig; check that $KVORUM is kvorum".to_owned());
        };
        let kubeconfig = PathBuf::from(kubeconfig);
        let server = Server { process, ready, kubeconfig, timeout };
        server.post::<IgnoredAny>("/kubernetes/save")?;
        Ok(server)
    }

    pub(crate) fn var(&self, name: &str) -> Option<&str> {
        self.ready.variables.get(name)?.as_deref()
    }

    pub(crate) fn admin_kubeconfig(&self) -> &Path {
        self.var("KVORUM_ADMIN_KUBECONFIG").map_or(&self.kubeconfig, Path::new)
    }

    /// Leads a command to this control plane, and to no other cluster.
    pub(crate) fn set_environment(&self, command: &mut Command) {
        for (name, value) in &self.ready.variables {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
    }

    /// Sends an action of `kvorum test-cluster` to the store.
    pub(crate) fn send(&self, action: &str) -> Result<(), String> {
        let mut command = kvorum::command();
        command.args(["test-cluster", "--control", &self.ready.store.control]);
        let action = action.replace(['"', '\''], "");
        kvorum::run(command.args(action.split_whitespace()))
    }

    /// Describes each fault that has affected nothing since the last call.
    pub(crate) fn faults_without_effect(&self) -> Result<Vec<String>, String> {
        self.post("/faults-without-effect").map(|FaultsWithoutEffect { faults }| faults)
    }

    /// Returns the writes of a test, and saves the cluster in a file.
    pub(crate) fn describe_failure(&self, name: &str, began: SystemTime) -> String {
        let micros = began.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_micros();
        let encoded: String = name.bytes().map(|byte| format!("%{byte:02x}")).collect();
        match self.post(&format!("/kubernetes/failure?name={encoded}&began={micros}")) {
            Ok(FailedTest { text }) => text,
            Err(error) => format!("kvorum: cannot show the writes during {name}: {error}\n"),
        }
    }

    /// Prepares it for the next test. Returns `false` if an action of the last one cannot be undone.
    pub(crate) fn reset(&self) -> Result<bool, String> {
        self.post("/kubernetes/reset").map(|Reset { permanent_action }| permanent_action.is_none())
    }

    fn post<Answer: DeserializeOwned>(&self, path: &str) -> Result<Answer, String> {
        // Its ports can belong to another control plane by now.
        if let Some(status) = self.process.status() {
            return Err(format!("kvorum has ended ({status}); see its output"));
        }
        http::post(&self.ready.store.control, path, self.timeout)
    }
}

/// Splits `--apply crd.yaml` into two arguments. Spaces in a value stay.
fn arguments(flag: &str) -> Vec<&str> {
    match flag.split_once(' ') {
        Some((name, value)) if name.starts_with("--") && !name.contains('=') => {
            vec![name, value.trim_start()]
        }
        _ => vec![flag],
    }
}

fn read_ready(output: &UnixStream, timeout: Duration) -> Result<Ready, String> {
    output
        .set_read_timeout(Some(timeout))
        .map_err(|error| format!("cannot wait for {timeout:?}: {error}; change Pool::timeout"))?;
    let mut line = Vec::new();
    match BufReader::new(output.take(READY_BYTES_MAX)).read_until(b'\n', &mut line) {
        Ok(0) => Err("the control plane has not started; kvorum has written the reason to \
                      standard error, above this message"
            .to_owned()),
        Ok(_) => serde_json::from_slice(&line).map_err(|error| {
            format!("cannot read kvorum's answer: {error}; check $KVORUM and the flags of the pool")
        }),
        Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
            Err(format!("the control plane is not ready after {timeout:?}; raise Pool::timeout"))
        }
        Err(error) => Err(format!("cannot read kvorum's answer: {error}")),
    }
}
