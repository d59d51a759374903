//! The command line that opens the snapshot of a failed test, in any terminal of this machine.

use std::env;
use std::ffi::OsString;
use std::path::Path;
use std::time::Duration;

use tokio::time::timeout;

use super::super::admission::login::Login;
use super::super::client::Client;
use super::super::programs::cache_root;
use super::super::user_flags::values_of;
use crate::program::json::text;
use crate::program::terminal::command_line;

/// A test can have failed because its API server hangs.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// The flags of the API server without which it could not read all objects.
const NEEDED_FLAGS: [&str; 4] =
    ["emulated-version", "encryption-provider-config", "feature-gates", "runtime-config"];

pub(in super::super) async fn line(
    snapshot: &Path,
    revision: i64,
    login: &Login,
    client: &Client,
) -> String {
    let (api_server, flags) = login.api_server();
    let own = env::current_exe().ok().filter(|own| !is_in_path("kvorum", own));
    let mut words: Vec<OsString> =
        vec![own.map_or("kvorum".into(), Into::into), "kubernetes".into()];
    if let Some(minor) = minor_version(client).await {
        words.push(format!("--kubernetes-version=1.{minor}").into());
    }
    for name in NEEDED_FLAGS {
        let values = values_of(&flags, name).into_iter();
        words.extend(values.map(|value| format!("--api-server-flags=--{name}={value}").into()));
    }
    words.extend(["--open".into(), snapshot.into(), "--at".into(), revision.to_string().into()]);
    let is_found = cache_root().is_ok_and(|cache| api_server.starts_with(cache))
        || is_in_path("kube-apiserver", &api_server);
    let line = command_line(&words);
    if !is_found && let Some(assets) = api_server.parent() {
        return format!("KUBEBUILDER_ASSETS={} {line}", command_line(&[assets.into()]));
    }
    line
}

pub(in super::super) async fn minor_version(client: &Client) -> Option<u32> {
    let version = timeout(ANSWER_MAX, client.get("/version")).await.ok()?.ok()?;
    text(&version, "/gitVersion").split('.').nth(1)?.parse().ok()
}

/// Whether a shell would start this program for that name.
fn is_in_path(name: &str, program: &Path) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let found =
        env::split_paths(&path).find_map(|directory| directory.join(name).canonicalize().ok());
    found.is_some() && found == program.canonicalize().ok()
}
