//! Checks who calls the peer port, and logs the calls that are refused.
//!
//! A call is refused if the caller belongs to another cluster, was removed, addresses another member
//! ([`kvorum_member::peer::identity`]), knows other data directories ([`kvorum_member::peer::directories`]), or is not
//! admitted ([`Receiver::admit`]). The error says what to change, because it appears in the log of the
//! member that cannot join. The log lines about IDs have etcd's texts and fields, because scripts wait for
//! them.

use std::sync::{Arc, Once};

use kvorum_member::engine::Audit;
use kvorum_member::pb::kvorumpb::MembersRequest;
use kvorum_member::pb::rpc;
use kvorum_member::peer::directories::DirectoryIds;
use kvorum_member::peer::identity::{self, CallerClaims};
use kvorum_member::peer::{PeerCall, Receiver, refusal};
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Status};

use crate::transport::listener::Connection;

/// See the module documentation.
pub(super) struct Callers {
    receiver: Arc<dyn Receiver>,
    /// Limits all log lines here, because anybody can cause them.
    audit: Audit,
    /// For the warning about a member of an earlier cluster, which calls every second.
    leftover_warning: Once,
}

/// Marks the requests that arrive over a connection that this member has opened to this peer.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct OpenedTo(pub(super) u64);

/// Who makes a call; `None` if it does not say so.
fn call(method: &'static str, metadata: &MetadataMap, extensions: &Extensions) -> Option<PeerCall> {
    let (claims, client) = (CallerClaims::read(metadata)?, identity::client(metadata).ok()?);
    let connection = extensions.get::<Arc<Connection>>();
    let remote = connection.and_then(|connection| connection.remote);
    let certificate = connection.and_then(|connection| connection.peer_common_name.clone());
    let is_reverse = extensions.get() == Some(&OpenedTo(claims.from));
    let has_member_certificate = connection.is_some_and(|connection| connection.is_member);
    Some(PeerCall {
        claims,
        client,
        certificate,
        has_member_certificate,
        is_reverse,
        remote,
        method,
    })
}

impl Callers {
    pub(super) fn new(receiver: Arc<dyn Receiver>) -> Callers {
        Callers { receiver, audit: Audit::default(), leftover_warning: Once::new() }
    }

    /// Returns the caller and its message, or an error if its calls are not accepted.
    pub(super) async fn admit<T>(
        &self,
        method: &'static str,
        request: Request<T>,
    ) -> Result<(PeerCall, T), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let Some(call) = call(method, &metadata, &extensions) else {
            let remote = extensions.get::<Arc<Connection>>().and_then(|of| of.remote);
            let status = Status::invalid_argument(
                "kvorum: the call does not say who calls whom: this port is for the members of \
                 the cluster, clients use --listen-client-urls",
            );
            self.audit.log_denied_peer(method, remote, None, status.message());
            return Err(status);
        };
        let theirs = DirectoryIds::read(&metadata);
        self.check_ids(&call, theirs.as_ref())?;
        self.admit_again(&call).await?;
        if let Some(theirs) = &theirs {
            let received = self.receiver.directories().receive(theirs).await;
            received.map_err(|refused| self.denied(&call, refused.into()))?;
        }
        Ok((call, message))
    }

    /// If the caller and this member belong to two clusters with the same ID, ends the one that must not serve:
    /// tells the caller that `--force-new-cluster` has removed it, or stops this member as a second cluster.
    pub(super) async fn check_cluster(
        &self,
        request: &Request<MembersRequest>,
    ) -> Result<(), Status> {
        let call = call(rpc::PEER_MEMBERS.path, request.metadata(), request.extensions());
        let call =
            call.filter(|call| call.claims.cluster_id == self.receiver.identity().cluster_id);
        let Some((call, theirs)) = call.zip(DirectoryIds::read(request.metadata())) else {
            return Ok(());
        };
        let (from, directories) = (call.claims.from, self.receiver.directories());
        let is_split = directories.known().is_split_by_force(from, &theirs);
        if is_split && self.is_no_member(call.claims).await {
            self.log_removed(from);
            return Err(refusal::removed_by_force());
        }
        let is_second = directories.known().is_second_cluster(from, &theirs);
        if is_second && request.get_ref().has_leader {
            self.receiver.stop_as_second_cluster(&call).await;
        } else if is_second {
            self.leftover_warning.call_once(|| warn_of_leftover(&call));
        }
        Ok(())
    }

    /// A forced member that was behind has not removed the members that it never knew.
    async fn is_no_member(&self, CallerClaims { from, to, .. }: CallerClaims) -> bool {
        let is_addressed = to == self.receiver.identity().member_id;
        self.receiver.is_removed(from) || is_addressed && self.receiver.lacks_member(from).await
    }

    /// Checks that the caller of an open stream may still send and receive data.
    pub(super) async fn check_again(&self, call: &PeerCall) -> Result<(), Status> {
        if self.receiver.is_removed(call.claims.from) {
            return Err(refusal::removed());
        }
        if self.receiver.is_admitted(call) { Ok(()) } else { self.admit_again(call).await }
    }

    /// The checks whose result can change while a stream is open.
    pub(super) async fn admit_again(&self, call: &PeerCall) -> Result<(), Status> {
        self.receiver.admit(call).await.map_err(|status| self.denied(call, status))
    }

    /// Writes the audit line for a refused call.
    pub(super) fn denied(&self, call: &PeerCall, status: Status) -> Status {
        self.audit.log_denied_peer(call.method, call.remote, Some(call), status.message());
        status
    }

    fn log_removed(&self, caller: u64) {
        let own = format!("{:x}", self.receiver.identity().member_id);
        if self.audit.may_log_denial() {
            tracing::warn!(
                "local-member-id" = own,
                "remote-peer-id-stream-handler" = own,
                "remote-peer-id-from" = format!("{caller:x}"),
                "rejected stream from remote peer because it was removed"
            );
        }
    }

    fn check_ids(&self, call: &PeerCall, theirs: Option<&DirectoryIds>) -> Result<(), Status> {
        let (own, CallerClaims { cluster_id, from, to, .. }) =
            (self.receiver.identity(), call.claims);
        let hex = |id: u64| format!("{id:x}");
        if cluster_id != own.cluster_id {
            if self.audit.may_log_denial() {
                tracing::warn!(
                    "local-member-id" = hex(own.member_id),
                    "local-member-cluster-id" = hex(own.cluster_id),
                    "remote-peer-server-name" = hex(from),
                    "remote-peer-cluster-id" = hex(cluster_id),
                    "request cluster ID mismatch"
                );
            }
            return Err(Status::failed_precondition(format!(
                "kvorum: cluster ID mismatch: member {:x} belongs to cluster {:x}, the caller \
                 {from:x} to {cluster_id:x}: check that --initial-cluster-token and \
                 --initial-cluster are the same on all members, and that --data-dir is not of \
                 another cluster",
                own.member_id, own.cluster_id
            )));
        }
        // A member of a cluster that was created again must not take a removal in the old one for its own.
        let checked = theirs.map_or(Ok(()), |theirs| self.receiver.directories().check(theirs));
        checked.map_err(|refused| self.denied(call, refused.into()))?;
        if self.receiver.is_removed(from) {
            self.log_removed(from);
            return Err(refusal::removed());
        }
        if to != own.member_id {
            if self.audit.may_log_denial() {
                tracing::warn!(
                    "local-member-id" = hex(own.member_id),
                    "remote-peer-id-stream-handler" = hex(own.member_id),
                    "remote-peer-id-header" = hex(to),
                    "remote-peer-id-from" = hex(from),
                    "cluster-id" = hex(own.cluster_id),
                    "ignored streaming request; ID mismatch"
                );
            }
            return Err(Status::failed_precondition(format!(
                "kvorum: member ID mismatch: this is member {:x}, the caller {from:x} means {to:x}: \
                 check the peer URLs of the members (etcdctl member list) and, if the data of a \
                 member is lost, remove it and add it anew",
                own.member_id
            )));
        }
        if from == own.member_id {
            let text = "kvorum: the caller has the ID of this member: this port is for the other \
                        members of the cluster, clients use --listen-client-urls";
            return Err(self.denied(call, Status::permission_denied(text)));
        }
        Ok(())
    }
}

fn warn_of_leftover(call: &PeerCall) {
    tracing::warn!(
        member = format!("{:x}", call.claims.from),
        remote = call.remote.map(tracing::field::display),
        "a member of an earlier cluster at this address still runs, and this member has started with an \
         empty data directory. If you expected the earlier data, stop this member and check --data-dir. \
         Otherwise stop the earlier member"
    );
}
