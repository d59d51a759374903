//! Why a server cannot be used, and what the user should check.

use std::{fmt, io};

use kvorum_member::error::causes;
use tonic::Status;

use super::errors::{is_broken, is_refused};
use super::wire::NotGrpc;
use crate::tls::client::{Rejected, rejected};

/// Its text names the flags of etcdctl.
#[derive(Debug, Clone)]
pub struct Unusable {
    pub(super) cause: String,
    pub(super) check: Option<Check>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Check {
    Runs,
    Leader,
    Login,
    ClientPort,
    Endpoints,
    Certificate,
    Authority,
}

impl Check {
    /// For a command, and for a program that uses the library.
    fn texts(self) -> [&'static str; 2] {
        match self {
            Check::Runs => ["that it runs"; 2],
            Check::Leader | Check::Login => ["that a majority of the members runs"; 2],
            Check::ClientPort => ["that the endpoint is a client port, not a peer port"; 2],
            Check::Endpoints => {
                ["--endpoints", "the endpoints of Client::connect, and whether they need https"]
            }
            Check::Certificate => ["--cert and --key", "Connect::certificate"],
            Check::Authority => ["--cacert", "Connect::ca_file"],
        }
    }
}

impl Unusable {
    pub(super) fn new(cause: String, check: Check) -> Unusable {
        Unusable { cause, check: Some(check) }
    }

    /// The connections and tasks of a client run in the runtime that has created it.
    pub(in crate::client) fn runtime_ended() -> Unusable {
        let cause = "the tokio runtime of Client::connect has shut down; connect again".to_owned();
        Unusable { cause, check: None }
    }

    /// Explains a failed connection, or shows the error of a server as Go's client does.
    pub fn of(url: &str, status: &Status) -> Unusable {
        if is_refused(status) {
            let cause = format!("{url} rejects requests; it may have no leader, or be stopping");
            return Unusable::new(cause, Check::Leader);
        }
        if is_broken(status)
            && let Some(origin) = causes(status).last()
        {
            return Unusable::new(
                format!("cannot reach {url}: {origin}"),
                connection_check(status),
            );
        }
        let text = status.message();
        if text.starts_with("etcdserver: ") {
            return Unusable { cause: text.to_owned(), check: None };
        }
        let code = format!("{:?}", status.code()).replace("Cancelled", "Canceled");
        let cause = format!("rpc error: code = {code} desc = {text}");
        if causes(status).any(|cause| cause.is::<NotGrpc>()) {
            return Unusable::new(cause, Check::ClientPort);
        }
        Unusable { cause, check: None }
    }

    /// Of several problems, the one with the highest rank explains most.
    pub(super) fn rank(&self) -> u8 {
        match self.check {
            Some(Check::Certificate) => 2,
            // A member without a leader explains more than one that is down.
            Some(Check::Leader) => 1,
            _ => 0,
        }
    }

    /// The text with the names of the library.
    pub(crate) fn for_library(&self) -> String {
        let check = self.check.map(Check::texts).map(|[_, text]| format!("; check {text}"));
        format!("{}{}", self.cause, check.unwrap_or_default())
    }
}

impl fmt::Display for Unusable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)?;
        self.check.map(Check::texts).map_or(Ok(()), |[text, _]| write!(f, "; check {text}"))
    }
}

/// What to check after a connection has failed.
fn connection_check(status: &Status) -> Check {
    let mut errors = causes(status).filter_map(|cause| cause.downcast_ref::<io::Error>());
    match errors.find_map(rejected) {
        Some(Rejected::ClientCertificate) => Check::Certificate,
        Some(Rejected::ServerCertificate) => Check::Authority,
        None => Check::Endpoints,
    }
}
