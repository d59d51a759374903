//! One process of `kvorum kubernetes`, which `kvorum state` resets. It ends when it is dropped, or with this process.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;
use std::{env, fs};

use serde::Deserialize;

use crate::kvorum;

/// The longest line that kvorum can write when it is ready.
const READY_BYTES_MAX: u64 = 1 << 20;

/// The line that kvorum writes when it is ready.
#[derive(Debug, Deserialize)]
struct Ready {
    /// A variable without a value belongs to another cluster, and must be removed.
    variables: BTreeMap<String, Option<String>>,
    store: Store,
    settle: Settle,
}

#[derive(Debug, Deserialize)]
struct Store {
    /// The URL of the HTTP API.
    control: String,
    cacert: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

/// The values for `--settle` of `kvorum state`.
#[derive(Debug, Deserialize)]
struct Settle {
    save: String,
    reset: String,
}

#[derive(Deserialize)]
struct Leader {
    client_url: String,
}

#[derive(Default, Deserialize, PartialEq)]
struct Members {
    members: Vec<Member>,
}

#[derive(Deserialize, PartialEq)]
struct Member {
    name: String,
    state: String,
}

#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        kvorum::end(&mut self.0, "TERM");
    }
}

/// It has no `Debug`, because the saved files contain keys.
pub(crate) struct Server {
    process: Process,
    ready: Ready,
    pub(crate) kubeconfig: PathBuf,
    /// The time for each request of a save or a reset.
    timeout: Duration,
    /// The paths and contents of the kubeconfigs and webhook certificates.
    saved_files: Vec<(PathBuf, Vec<u8>)>,
    saved_members: Members,
}

impl Server {
    /// Starts a control plane, and saves its objects.
    pub(crate) fn start(
        flags: &[&str],
        start_timeout: Duration,
        timeout: Duration,
    ) -> Result<Server, String> {
        // Unlike a pipe, a socket has a timeout.
        let (ours, theirs) = UnixStream::pair()
            .map_err(|error| format!("cannot open a socket: {error}; check `ulimit -n`"))?;
        // kvorum inherits standard error, because it writes its last warnings after this process has ended. It stays in
        // the process group, so that Ctrl-C also ends a download.
        let child = kvorum::command()
            .args(["kubernetes", "--write-out=json"])
            .args(flags.iter().flat_map(|flag| arguments(flag)))
            .stdout(OwnedFd::from(theirs))
            .spawn();
        let process = Process(child.map_err(kvorum::cannot_run)?);
        let ready = read_ready(&ours, start_timeout)?;
        let Some(Some(kubeconfig)) = ready.variables.get("KUBECONFIG") else {
            return Err("kvorum has named no kubeconfig; check that $KVORUM is kvorum".to_owned());
        };
        let kubeconfig = PathBuf::from(kubeconfig);
        let mut server = Server {
            process,
            ready,
            kubeconfig,
            timeout,
            saved_files: Vec::new(),
            saved_members: Members::default(),
        };
        server.save()?;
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

    /// Sends an action of `kvorum test-cluster` to the store, and returns the answer.
    pub(crate) fn send(&self, action: &str) -> Result<Vec<u8>, String> {
        let mut command = kvorum::command();
        command.args(["test-cluster", "--control", &self.ready.store.control]);
        let action = action.replace(['"', '\''], "");
        kvorum::run(command.args(action.split_whitespace()))
    }

    fn members(&self) -> Result<Members, String> {
        serde_json::from_slice(&self.send("members")?)
            .map_err(|error| format!("kvorum has named no members: {error}"))
    }

    fn save(&mut self) -> Result<(), String> {
        self.saved_members = self.members()?;
        self.run_state("save", &self.ready.settle.save)?;
        self.saved_files = self.read_files().map_err(|error| {
            format!("cannot read the files beside {}: {error}", self.kubeconfig.display())
        })?;
        Ok(())
    }

    fn read_files(&self) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
        let mut paths = vec![self.kubeconfig.clone(), self.admin_kubeconfig().to_owned()];
        if let Some(certificates) = self.var("KVORUM_WEBHOOK_CERT_DIR") {
            for entry in fs::read_dir(certificates)? {
                paths.push(entry?.path());
            }
        }
        paths.into_iter().map(|path| fs::read(&path).map(|content| (path, content))).collect()
    }

    /// Ends all faults, and puts the saved objects, kubeconfigs and webhook certificates back.
    pub(crate) fn reset(&mut self) -> Result<(), String> {
        // Its ports can belong to another control plane by now.
        if let Ok(Some(status)) = self.process.0.try_wait() {
            return Err(format!("kvorum has ended ({status})"));
        }
        self.send("quiet")?;
        if self.members()? != self.saved_members {
            return Err("the last test has changed the members of the store".to_owned());
        }
        self.run_state("reset", &self.ready.settle.reset)?;
        for (path, content) in &self.saved_files {
            fs::write(path, content)
                .map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        // kubectl would remember the CRDs that are gone. The directory exists only if kubectl has run.
        if let Some(cache) = self.var("KUBECACHEDIR") {
            let _ = fs::remove_dir_all(cache);
        }
        Ok(())
    }

    /// Runs a command of `kvorum state` on the leader of the store.
    fn run_state(&self, name: &str, settle: &str) -> Result<(), String> {
        let leader: Leader = serde_json::from_slice(&self.send("leader")?)
            .map_err(|error| format!("kvorum has named no leader: {error}"))?;
        let mut command = kvorum::command();
        // The user's variables belong to another store.
        for (variable, _) in env::vars_os() {
            if variable.as_encoded_bytes().starts_with(b"ETCDCTL_") {
                command.env_remove(variable);
            }
        }
        command.args(["state", name, "--settle", settle, "--endpoints", &leader.client_url]);
        command.arg(format!("--command-timeout={}ms", self.timeout.as_millis()));
        let Store { cacert, cert, key, .. } = &self.ready.store;
        for (flag, file) in [("--cacert", cacert), ("--cert", cert), ("--key", key)] {
            if let Some(file) = file {
                command.args([flag, file]);
            }
        }
        command.arg("--").arg(self.kubeconfig.with_file_name("saved.state"));
        match kvorum::run(&mut command) {
            Ok(_) => Ok(()),
            Err(error) => Err(format!("kvorum state {name} has failed: {error}")),
        }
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
