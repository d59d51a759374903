//! Why a server cannot be used, and what the user should check.

use std::fmt;

use tonic::{ConnectError, Status};

use crate::error::causes;

/// Its text names the flags of etcdctl.
#[derive(Debug)]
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

    /// An error as Go's client shows it.
    pub fn of(url: &str, status: &Status) -> Unusable {
        let text = status.message();
        let code = format!("{:?}", status.code()).replace("Cancelled", "Canceled");
        let cause = match text.starts_with("etcdserver: ") {
            true => text.to_owned(),
            false => format!("rpc error: code = {code} desc = {text}"),
        };
        // The words are tonic's.
        let is_http = text.contains("with status: ") || text.contains("from HTTP status");
        Unusable::of_connection(url, status)
            .unwrap_or(Unusable { cause, check: is_http.then_some(Check::ClientPort) })
    }

    /// Explains a failed connection. Returns `None` if the server itself returned the error.
    pub(super) fn of_connection(url: &str, status: &Status) -> Option<Unusable> {
        let cause = causes(status).last()?.to_string();
        // The words are those of the TLS library. An alert means that the server refused the client.
        let checks = [("alert", Check::Certificate), ("certificate", Check::Authority)];
        let check = checks.into_iter().find(|(word, _)| cause.contains(word));
        Some(Unusable::new(
            format!("cannot reach {url}: {cause}"),
            check.map_or(Check::Endpoints, |(_, check)| check),
        ))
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

/// Returns whether a request was not sent, because there was no connection.
pub(super) fn is_unsent(status: &Status) -> bool {
    causes(status).any(|cause| cause.is::<ConnectError>())
}
