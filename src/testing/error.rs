//! Why an operation on a test cluster fails.

use std::time::Duration;

use kvorum_member::error::Error as StoreError;
use kvorum_member::os::same_user::explain_refusal;
use kvorum_server::client::remote::error_of;
use kvorum_server::server::{Fatal, StartError};

const GIVE_ENDPOINTS: &str = "let it use the URLs in $ETCDCTL_ENDPOINTS, or give --endpoints-variable or --client-ports. \
    The packages for Python, Node.js and Go need the option attach, and a closure in Rust can use `Cluster::connect`";

/// The next step if no request of a program has arrived.
pub fn advice_without_requests(refused_user: Option<u32>) -> String {
    refused_user.map_or(GIVE_ENDPOINTS.to_owned(), explain_refusal)
}

/// Why an operation on a [`Cluster`](crate::Cluster) fails. Each text names the member and the next
/// step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The cluster would have no member, or too many.
    #[error("a test cluster has 1 to {most} members, not {members}; choose another number")]
    Members {
        /// The requested number.
        members: usize,
        /// The highest number.
        most: usize,
    },
    /// There is no member with this index.
    #[error("there is no member m{}: the cluster has m1 to m{count}", index.saturating_add(1))]
    NoMember {
        /// The index, which starts from 0.
        index: usize,
        /// The number of members, with those that were removed.
        count: usize,
    },
    /// The member is in a state in which the operation is impossible.
    #[error("{member} {is}; {next}")]
    State {
        /// The name of the member.
        member: String,
        /// Its state.
        is: &'static str,
        /// What to do first.
        next: &'static str,
    },
    /// No member fits `leader`, `follower` or `all`.
    #[error("{0}")]
    Nobody(&'static str),
    /// The cluster has no leader that a majority follows.
    #[error(
        "no leader was elected within {waited:?}: {why}. A majority of the members must run and \
         reach each other; use restart, resume or heal"
    )]
    NoLeader {
        /// How long the operation has waited.
        waited: Duration,
        /// The states and faults of the members.
        why: String,
    },
    /// The cluster can have no leader until members are restarted or faults end.
    #[error(
        "there can be no leader, because no majority of the members runs and is connected: {why}; \
         use {next}"
    )]
    NoMajority {
        /// The states and faults of the members.
        why: String,
        /// The actions that help.
        next: &'static str,
    },
    /// The operation did not take effect in time.
    #[error("{member} did not {what} within {waited:?}; look at its log for the reason")]
    Late {
        /// The name of the member.
        member: String,
        /// What it should do.
        what: &'static str,
        /// How long the operation has waited.
        waited: Duration,
    },
    /// The member does not start.
    #[error("{member} does not start: {error}")]
    Start {
        /// The name of the member.
        member: String,
        /// The reason, and what to change.
        #[source]
        error: Box<StartError>,
    },
    /// The member had failed before it was stopped.
    #[error("{member} had already failed: {error}")]
    Failed {
        /// The name of the member.
        member: String,
        /// The reason.
        #[source]
        error: Fatal,
    },
    /// The cluster refused a change of its members or its leader.
    #[error("cannot {what} {member}: {error}{}", next_step(.error))]
    Refused {
        /// The name of the member.
        member: String,
        /// The change.
        what: &'static str,
        /// The reason.
        #[source]
        error: StoreError,
    },
    /// The program of [`Builder::program`](crate::Builder::program) cannot be used.
    #[error("cannot start members with the program {program}: {reason}")]
    Program {
        /// The program.
        program: String,
        /// The reason, and what to change.
        reason: String,
    },
    /// The process of a member has exited unexpectedly.
    #[error("the process of {member} has exited unexpectedly ({how}); its last log lines: {log}")]
    Ended {
        /// The name of the member.
        member: String,
        /// Its exit status.
        how: String,
        /// The end of its log.
        log: String,
    },
    /// The member runs as a process of its own, so its disk and its clock are real.
    #[error(
        "cannot {what} of {member}, because it runs as a process of its own; {instead}, or start the \
         test cluster without --program"
    )]
    NotSimulated {
        /// The name of the member.
        member: String,
        /// The fault.
        what: &'static str,
        /// What to use instead.
        instead: &'static str,
    },
    /// A name, a selector or a setting is wrong.
    #[error("{0}")]
    Invalid(String),
    /// An [exploration](crate::Explorer) has no clean run to compare with.
    #[error("{0}")]
    Untested(String),
    /// There is no such named client.
    #[error(
        "there is no client {name:?} (named clients: {known}); use add-client, and give the program its endpoints"
    )]
    NoClient {
        /// The name.
        name: String,
        /// The names that there are.
        known: String,
    },
    /// There is no such lease.
    #[error(
        "{0:?} is neither a key with a lease nor the ID of a lease; `etcdctl lease list` shows the IDs"
    )]
    NoLease(String),
    /// A request of the cluster to its leader has failed.
    #[error("cannot {what}: {error}; {next}")]
    Request {
        /// What it should do.
        what: &'static str,
        /// The reason.
        error: String,
        /// What to do.
        next: &'static str,
    },
    /// A directory or a port cannot be used.
    #[error("cannot {what}: {error}; {next}")]
    Io {
        /// What failed.
        what: &'static str,
        /// The reason.
        #[source]
        error: std::io::Error,
        /// What to do.
        next: &'static str,
    },
}

impl Error {
    pub(super) fn request(what: &'static str, status: &tonic::Status) -> Error {
        let next = match needs_user(status) {
            true => "authentication is enabled, so start the cluster with --root-password",
            false => "try again when the cluster has a leader",
        };
        Error::Request { what, error: status.message().to_owned(), next }
    }
}

/// The end of the text of [`Error::Refused`], for an error whose own text is etcd's and names no next step.
fn next_step(error: &StoreError) -> &'static str {
    match error {
        StoreError::LeaderTransferTimeout => {
            "; end the faults of that member and the leader. If they have none, the machine is too busy: \
             give the members a longer --election-timeout"
        }
        _ => "",
    }
}

/// Whether a call was refused because it has no valid token.
pub(super) fn needs_user(status: &tonic::Status) -> bool {
    use kvorum_member::error::Error::{
        AuthOldRevision, InvalidAuthToken, PermissionDenied, UserEmpty,
    };
    matches!(error_of(status), UserEmpty | PermissionDenied | InvalidAuthToken | AuthOldRevision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transfer_that_times_out_names_the_next_step() {
        let error = StoreError::LeaderTransferTimeout;
        let refused =
            Error::Refused { member: "m2".to_owned(), what: "transfer leadership to", error };
        let text = refused.to_string();
        assert!(text.contains("took too long; end the faults"), "{text}");
        assert!(text.ends_with("a longer --election-timeout"), "{text}");
    }
}
