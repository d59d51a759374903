//! The users and roles that the tests of this directory begin with, and ways to act for them.

use std::path::Path;
use std::process::Command;

use kvorum::pb::etcdserverpb::AuthenticateRequest;
use kvorum::pb::etcdserverpb::auth_client::AuthClient;
use test_common::cluster::Ask as _;
use test_support::member::TestServer;
use tonic::{Request, Status};

/// Hashing passwords as usual would take most of the time.
pub(crate) const CHEAP: &str = "--bcrypt-cost=4";

/// Adds `root`, who may do everything, and `app`, who may change the keys below `app/`, both with the
/// password `secret`; then enables authentication.
pub(crate) const SETUP: &[&str] = &[
    "put app/k 1",
    "put other 1",
    "user add root:secret",
    "user add app:secret",
    "role add app",
    "role grant-permission app readwrite app/ --prefix",
    "user grant-role app app",
    "auth enable",
];

/// Runs etcdctl in the server's directory. Returns what it printed, or its error. The words of `line`
/// are separated by spaces.
pub(crate) fn etcdctl(etcdctl: &Path, server: &TestServer, line: &str) -> Result<String, String> {
    let url = server.client_url();
    let output = Command::new(etcdctl)
        .args(["--endpoints", &url, "--command-timeout=30s"])
        .args(line.split(' '))
        .current_dir(server.directory())
        .env("ETCDCTL_API", "3")
        .output()
        .unwrap();
    if output.status.success() {
        return Ok(String::from_utf8(output.stdout).unwrap());
    }
    // Its log is between its messages.
    let errors = String::from_utf8(output.stderr).unwrap();
    Err(errors.lines().filter(|line| !line.starts_with('{')).collect::<Vec<_>>().join("\n"))
}

/// Runs [`SETUP`].
pub(crate) fn set_up(program: &Path, server: &TestServer) {
    for line in SETUP {
        etcdctl(program, server, line).unwrap_or_else(|error| panic!("{line}: {error}"));
    }
}

/// Returns a token from a member.
pub(crate) async fn login(member: &TestServer, name: &str) -> Result<String, Status> {
    let (name, password) = (name.to_owned(), "secret".to_owned());
    let request = AuthenticateRequest { name, password };
    Ok(AuthClient::new(member.channel()).authenticate(request).await?.into_inner().token)
}

/// A request with a token.
pub(crate) fn with<T>(token: &str, message: T) -> Request<T> {
    let mut request = Request::new(message);
    request.metadata_mut().insert("token", token.parse().unwrap());
    request
}
