//! Lets `kvorum state`, `kvorum history` and the report of a failure reach the API server of their store.
//!
//! `kvorum kubernetes` and the Go package write [`FILE`] into the directory in `KVORUM_KUBERNETES_DIRECTORY`. It is JSON
//! with `address`, the path `ca`, and perhaps `server_name`, `token` and the paths `certificate` and `key`. A kubeconfig
//! would not do, because a script can change it. `program` and `flags` are the API server's path and the user's flags.

use std::path::{Path, PathBuf};
use std::{env, fs, io};

use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_file};
use kvorum_server::tls::{Side, TlsSettings};
use serde_json::{Value, json};

use super::super::access::Access;
use super::super::client::Client;
use super::super::variables::KUBECTL_CACHE;
use super::{Changes, wait_until_enforced};
use crate::program::json::{field, items, text};
use crate::program::test_cluster::other_clusters::PLANE_DIRECTORY;

const FILE: &str = "login.json";

/// Only its owner may be able to read `directory`.
pub(in super::super) fn write(
    directory: &Path,
    access: &Access,
    token: &str,
    ca: &Path,
    (program, flags): (&Path, &[String]),
) -> io::Result<()> {
    let login = json!({
        "address": access.address.to_string(), "server_name": access.server_name,
        "token": token, "ca": ca.to_string_lossy(),
        "program": program.to_string_lossy(), "flags": flags,
    });
    fs::write(directory.join(FILE), login.to_string())
}

/// The control plane that this process was started for.
pub(crate) struct Login {
    directory: PathBuf,
}

impl Login {
    pub(crate) fn find() -> Option<Login> {
        let directory = PathBuf::from(env::var_os(PLANE_DIRECTORY)?);
        (directory.is_absolute() && directory.join(FILE).exists()).then_some(Login { directory })
    }

    pub(in super::super) fn of(directory: &Path) -> Login {
        Login { directory: directory.to_owned() }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    pub(crate) fn client(&self) -> Result<Client, String> {
        self.read().and_then(|login| client_of(&login)).map_err(|error| {
            let file = self.directory.join(FILE);
            format!("cannot use {}: {error}; start a new control plane", file.display())
        })
    }

    /// Its program, and the user's flags.
    pub(in super::super) fn api_server(&self) -> (PathBuf, Vec<String>) {
        let login = self.read().unwrap_or_default();
        let flags = items(&login, "/flags").filter_map(Value::as_str).map(str::to_owned);
        (text(&login, "/program").into(), flags.collect())
    }

    fn read(&self) -> io::Result<Value> {
        Ok(serde_json::from_slice(&read_file(self.directory.join(FILE), SETTINGS_BYTES_MAX)?)?)
    }

    /// Waits until the API server enforces these changes.
    pub(crate) async fn wait_for(&self, changes: &Changes) -> Result<(), String> {
        if changes.is_empty() {
            return Ok(());
        }
        if changes.has_crds() {
            // kubectl would remember the earlier CRDs. The directory exists only if kubectl has run.
            let _ = fs::remove_dir_all(self.directory.join(KUBECTL_CACHE));
        }
        wait_until_enforced(changes, &self.client()?).await;
        Ok(())
    }
}

fn client_of(login: &Value) -> io::Result<Client> {
    let given = |pointer| field(login, pointer).as_str();
    let tls = TlsSettings {
        side: Side::Command,
        trusted_ca_file: given("/ca").map(PathBuf::from),
        cert_file: given("/certificate").map(PathBuf::from),
        key_file: given("/key").map(PathBuf::from),
        server_name: given("/server_name").map(str::to_owned),
        ..TlsSettings::default()
    };
    let address = text(login, "/address").parse().map_err(io::Error::other)?;
    Client::with_tls(address, text(login, "/token").to_owned(), tls)
}
