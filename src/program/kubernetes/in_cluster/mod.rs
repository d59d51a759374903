//! `--in-cluster`: the command finds the control plane as a process in a pod does.
//!
//! ```text
//! supervisor ──▶ kvorum test-cluster in-cluster ADDRESS DIRECTORY COMMAND… ── exec ──▶ COMMAND
//! ```
//!
//! Only that process enters the [namespaces](mounts), so the supervisor treats the command like any other. Without
//! arguments, it only tries whether the system allows them.

#[cfg(target_os = "linux")]
mod mounts;

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::{fs, io};

use super::client::Client;
use super::credentials::{FILES_OF_SERVICE_ACCOUNT, NAMES};
use super::{trouble, variables};
use crate::program::failure::Failure;
use crate::program::terminal::warn;
use crate::program::test_cluster::process::Variables;
use crate::program::test_cluster::supervisor::{self, OWN_PROGRAM_ON_LINUX};

/// The words of the command.
pub(crate) const WORDS: [&str; 2] = ["test-cluster", "in-cluster"];

/// Where a pod has the files of its service account.
const POD_DIRECTORY: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
/// With this file, that directory is kvorum's and not that of a real pod.
const MARKER: &str = ".kvorum";

/// Says whether the restriction of Ubuntu 24.04 is on.
const APPARMOR_SETTING: &str = "/proc/sys/kernel/apparmor_restrict_unprivileged_userns";

/// Fails if the system would not let the command start.
pub(super) fn check_system() -> Result<(), String> {
    if !cfg!(target_os = "linux") {
        return Err("--in-cluster needs the mount namespaces of Linux; run kvorum in a Linux container or virtual \
                    machine, or let the program read $KUBECONFIG"
            .to_owned());
    }
    let trial = supervisor::own_program()
        .and_then(|mut command| command.args(WORDS).stdin(Stdio::null()).output())
        .map_err(|error| {
            format!("cannot start a process: {error}; check the limit on processes")
        })?;
    if trial.status.success() {
        return Ok(());
    }
    match String::from_utf8_lossy(&trial.stderr).trim().strip_prefix("Error: ") {
        Some(message) => Err(message.to_owned()),
        // A seccomp filter can kill the process.
        None => Err(forbidden(&format!("the attempt ended with {}", trial.status))),
    }
}

/// Warns if this process runs in a real pod whose token the command can read.
pub(super) fn warn_of_real_token() {
    let directory = Path::new(POD_DIRECTORY);
    if directory.join("token").exists() && !directory.join(MARKER).exists() {
        warn(&format!(
            "a client that prefers {POD_DIRECTORY}/token to KUBECONFIG reaches the cluster of this pod; set \
             automountServiceAccountToken: false in the pod"
        ));
    }
}

/// Adds the variables with which a pod finds the API server.
pub(super) fn add_variables(variables: &mut Variables, client: &Client) {
    let host = client.server_name.map_or_else(|| client.address.ip().to_string(), str::to_owned);
    let port = client.address.port().to_string();
    variables::bypass_proxy(variables, &NAMES.join(","));
    let of_pod = [
        ("KUBERNETES_SERVICE_HOST", &host),
        ("KUBERNETES_SERVICE_PORT", &port),
        ("KUBERNETES_SERVICE_PORT_HTTPS", &port),
    ];
    variables.extend(of_pod.map(|(name, value)| (name.to_owned(), Some(value.into()))));
}

/// The words that run `command` with the files of a pod. `directory` is that of the control plane.
pub(super) fn wrap(command: &[OsString], client: &Client, directory: &Path) -> Vec<OsString> {
    let mut words = vec![OsString::from(OWN_PROGRAM_ON_LINUX)];
    words.extend(WORDS.map(OsString::from));
    words.push(client.address.ip().to_string().into());
    words.push(directory.join(FILES_OF_SERVICE_ACCOUNT).into());
    words.extend_from_slice(command);
    words
}

/// Runs the command of the module documentation. The process must have only one thread.
pub(crate) fn run(words: &[OsString]) -> Result<(), Failure> {
    let refused = |error: io::Error| trouble(forbidden(&error.to_string()));
    match words {
        [] => enter("127.0.0.1", Vec::new()).map_err(refused),
        [address, directory, program, arguments @ ..] => {
            let files = read_files(Path::new(directory)).map_err(|error| {
                trouble(format!("cannot read {}: {error}; do not delete it", directory.display()))
            })?;
            enter(&address.to_string_lossy(), files).map_err(refused)?;
            Err(supervisor::cannot_start(program, &Command::new(program).args(arguments).exec()))
        }
        _ => Err(Failure::usage("only `kvorum kubernetes --in-cluster` can use this command")),
    }
}

/// The name and the content of a file.
type File = (OsString, Vec<u8>);

fn read_files(directory: &Path) -> io::Result<Vec<File>> {
    let read = |entry: fs::DirEntry| Ok((entry.file_name(), fs::read(entry.path())?));
    fs::read_dir(directory)?.map(|entry| read(entry?)).collect()
}

/// Gives this process the files, and lets the names of the Service `kubernetes` lead to `address`.
#[cfg(target_os = "linux")]
fn enter(address: &str, mut files: Vec<File>) -> io::Result<()> {
    const HOSTS: &str = "/etc/hosts";
    const NEW_HOSTS: &str = ".hosts";

    files.push((MARKER.into(), Vec::new()));
    let hosts = fs::read(HOSTS).ok();
    if let Some(hosts) = &hosts {
        // The first line with an address decides its name, so this one is the last.
        let line = format!("\n{address} {}\n", NAMES.join(" "));
        files.push((NEW_HOSTS.into(), [hosts, line.as_bytes()].concat()));
    }
    mounts::unshare()?;
    mounts::replace_directory(Path::new(POD_DIRECTORY), &files)?;
    if hosts.is_some() {
        mounts::bind(&Path::new(POD_DIRECTORY).join(NEW_HOSTS), Path::new(HOSTS))?;
    }
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn enter(_address: &str, _files: Vec<File>) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

fn forbidden(cause: &str) -> String {
    let has_apparmor_rule = fs::read_to_string(APPARMOR_SETTING).is_ok_and(|on| on.trim() == "1");
    let next = if has_apparmor_rule && !rustix::process::geteuid().is_root() {
        "AppArmor restricts user namespaces here, so run `sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0`, \
         or run kvorum as root. A container also needs"
    } else {
        "check that the sysctls user.max_user_namespaces and kernel.unprivileged_userns_clone are not 0, or run kvorum \
         as root. A container needs"
    };
    format!(
        "--in-cluster needs a mount namespace, which this system does not allow: {cause}; {next} \
         `--security-opt seccomp=unconfined --security-opt apparmor=unconfined`"
    )
}
