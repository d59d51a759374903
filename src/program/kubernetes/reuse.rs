//! Lets a suite use a control plane that runs in another terminal.
//!
//! ```text
//! kvorum kubernetes                      offers itself with the file reuse.json in its directory
//! kvorum kubernetes --write-out=json     with $KVORUM_REUSE: locks that directory, and asks for POST /kubernetes/attach
//! ```
//!
//! The second command is the one that the packages start anyway. It prints what a new control plane would print, and
//! holds the lock until the suite ends. It reads no kubeconfig, so it cannot reach any other cluster.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, thread};

use kvorum::config::LogLevel;
use kvorum_member::os::input::{DATA_BYTES_MAX, SETTINGS_BYTES_MAX, read_file};
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;
use serde_json::{Value, json};

use super::command::{self, wait_for_signal};
use super::variables::{self, StoreAccess, ready_line};
use super::writes::failure::chosen_directory;
use super::{Kubernetes, Name, Route, WantedVersion, test_variables, trouble, unwritable};
use crate::program::failure::Failure;
use crate::program::json::{field, items, text};
use crate::program::terminal::command_line;
use crate::program::test_cluster::{block_on, request, write_line};

/// The variable with the directory of the running control plane.
pub(super) const VARIABLE: &str = "KVORUM_REUSE";
const OFFER: &str = "reuse.json";
/// The directory for the files of the current suite.
const OF_SUITE: &str = "suite";
/// The process with the lock ends shortly after its suite, so the next suite waits this long.
const LOCK_MAX: Duration = Duration::from_secs(2);
const LOCK_INTERVAL: Duration = Duration::from_millis(10);

/// The directory in [`VARIABLE`].
pub(super) fn wanted() -> Option<PathBuf> {
    let value = env::var(VARIABLE).ok()?;
    let value = value.trim().trim_matches(['"', '\'']);
    (!value.is_empty()).then(|| value.into())
}

/// `release` is the version of the API server, as in `v1.34.3`.
pub(super) fn offer(
    options: &Kubernetes,
    directory: &Path,
    control: &str,
    release: &str,
) -> Result<(), String> {
    let offer = json!({
        "directory": directory.to_string_lossy(), "control": control, "release": release,
        "members": options.members, "flags": fixed_flags(options),
    });
    fs::write(directory.join(OFFER), offer.to_string())
        .map_err(|error| unwritable(directory, &error))
}

/// The flags that only a start can apply.
fn fixed_flags(options: &Kubernetes) -> Vec<String> {
    let mut flags = Vec::new();
    if options.nodes > 0 {
        flags.push(format!("--nodes={}", options.nodes));
    } else if options.has_controllers {
        flags.push("--controllers".to_owned());
    }
    if options.has_tls {
        flags.push("--tls".to_owned());
    }
    if let Some(Name { namespace, name }) = &options.service_account {
        flags.push(format!("--service-account={namespace}/{name}"));
    }
    for Route { service: Name { namespace, name }, service_port, local_port } in
        options.webhooks.iter()
    {
        let port = service_port.map(|port| format!(":{port}")).unwrap_or_default();
        flags.push(format!("--webhook={namespace}/{name}{port}={local_port}"));
    }
    if !options.api_server_flags.is_empty() {
        flags.push(format!("--api-server-flags={}", options.api_server_flags.join(" ")));
    }
    flags
}

/// Uses the control plane in this directory until a signal arrives.
pub(super) fn attach(options: &Kubernetes, given: &Path) -> Result<(), Failure> {
    let offer = read_offer(given).map_err(|error| {
        trouble(format!(
            "${VARIABLE} is {}, which is not the directory of a running control plane: {error}. Start `kvorum \
             kubernetes` without a command and copy the value that it prints, or unset the variable",
            given.display()
        ))
    })?;
    check_flags(options, &offer).map_err(trouble)?;
    let directory = Path::new(text(&offer, "/directory"));
    let _lock = lock(directory).map_err(trouble)?;
    let manifests = prepare_files(options, directory).map_err(trouble)?;
    let mut query = url::form_urlencoded::Serializer::new(String::new());
    query.append_pair("directory", text(&offer, "/directory"));
    query.extend_pairs(manifests.iter().map(|path| ("apply", path)));
    query.extend_pairs(chosen_directory().iter().map(|path| ("failures", path.to_string_lossy())));
    let store = request::post_form(text(&offer, "/control"), "kubernetes/attach", &query.finish())
        .map_err(|error| {
            trouble(format!("cannot use the control plane in ${VARIABLE}: {error}"))
        })?;
    let certificates =
        ["/cacert", "/cert", "/key"].map(|pointer| OsString::from(text(&store, pointer)));
    let access = StoreAccess {
        control: text(&store, "/control").to_owned(),
        endpoints: items(&store, "/endpoints")
            .filter_map(Value::as_str)
            .map(str::to_owned)
            .collect(),
        certificates: options.has_tls.then_some(certificates),
        is_own: true,
    };
    let of_plane = variables::of_plane(directory, &access);
    let of_plane =
        of_plane.map_err(|error| trouble(unwritable(directory, &io::Error::other(error))))?;
    let variables = test_variables::of_command(of_plane, options, directory, &access);
    block_on(LogLevel::Error, async |_| {
        let mut signals = command::signals()?;
        write_line(&ready_line(&variables, store));
        wait_for_signal(options, &mut signals).await
    })
}

fn read_offer(directory: &Path) -> io::Result<Value> {
    // Another user could lead the tests to any server.
    if fs::metadata(directory)?.uid() != geteuid().as_raw() {
        return Err(io::Error::other("it belongs to another user"));
    }
    Ok(serde_json::from_slice(&read_file(directory.join(OFFER), SETTINGS_BYTES_MAX)?)?)
}

/// A suite must not pass or fail only because the control plane has other flags.
fn check_flags(options: &Kubernetes, offer: &Value) -> Result<(), String> {
    let mut flags = fixed_flags(options);
    let has_version = |version: &WantedVersion| version.accepts_text(text(offer, "/release"));
    if *field(offer, "/flags") == json!(flags)
        && field(offer, "/members").as_u64() >= Some(options.members as u64)
        && options.version.as_ref().is_none_or(has_version)
    {
        return Ok(());
    }
    if options.members > 1 {
        flags.push(format!("--members={}", options.members));
    }
    flags.extend(options.version.iter().map(|version| format!("--kubernetes-version={version}")));
    let words = ["kvorum".to_owned(), "kubernetes".to_owned()].into_iter().chain(flags);
    Err(format!(
        "the control plane in ${VARIABLE} (Kubernetes {}, --members={}{}) has other flags than this suite needs; start \
         it like this: {}",
        text(offer, "/release"),
        field(offer, "/members"),
        String::from_iter(
            items(offer, "/flags").filter_map(Value::as_str).flat_map(|flag| [" ", flag])
        ),
        command_line(&Vec::from_iter(words.map(OsString::from)))
    ))
}

/// The system releases the lock when this process ends.
fn lock(directory: &Path) -> Result<File, String> {
    let file = File::open(directory.join(OFFER)).map_err(|error| unwritable(directory, &error))?;
    let began = Instant::now();
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if began.elapsed() > LOCK_MAX {
            return Err(format!(
                "another suite uses the control plane in ${VARIABLE}; wait until it ends, and run one test process at a \
                 time, as with `go test -p 1` or pytest without -n"
            ));
        }
        thread::sleep(LOCK_INTERVAL);
    }
    Ok(file)
}

/// Empties the directory of the suite. Returns the values of `--apply` as another process can read them.
fn prepare_files(options: &Kubernetes, directory: &Path) -> Result<Vec<String>, String> {
    let of_suite = directory.join(OF_SUITE);
    let failed = |error| unwritable(&of_suite, &error);
    if of_suite.exists() {
        fs::remove_dir_all(&of_suite).map_err(failed)?;
    }
    fs::create_dir(&of_suite).map_err(failed)?;
    let mut paths = Vec::new();
    for (number, given) in options.manifests.iter().enumerate() {
        let path = if given.contains("://") {
            given.into()
        } else if given == "-" {
            let path = of_suite.join(format!("standard-input-{number}.yaml"));
            let mut file = File::create(&path).map_err(failed)?;
            io::copy(&mut io::stdin().take(DATA_BYTES_MAX), &mut file).map_err(failed)?;
            path
        } else {
            std::path::absolute(given).map_err(failed)?
        };
        paths.push(path.to_string_lossy().into_owned());
    }
    Ok(paths)
}
