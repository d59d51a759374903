//! Liveness checks for a join: whether a member still runs before a node replaces it, and whether that node is
//! reachable.
//!
//! A *node* is a server that asks to join the cluster. Its request contains a *proof*: bytes that the node recognizes
//! as its own when it gets them back in a `Confirm` call.

use std::error::Error as _;
use std::io;

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{ACCEPT_TIMEOUT, Peers};
use crate::error::causes;
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::{ConfirmRequest, MembersRequest, ProbeRequest, RollingHashesRequest};

impl Peers {
    /// Whether `member` may be running. False only if the member is known, is not connected, and cannot be reached.
    pub async fn may_run(&self, member: u64) -> bool {
        let Some(urls) = self.links.read().get(&member).map(|link| link.urls()) else {
            return true;
        };
        if self.active_since(member).is_some() {
            return true;
        }
        let results = join_all(urls.iter().map(|url| self.may_run_at(url, member))).await;
        // The link may have connected during the probes.
        results.contains(&true) || self.active_since(member).is_some()
    }

    /// Whether `member` may be running at `url`. A paused process counts as running, because it can resume.
    async fn may_run_at(&self, url: &str, member: u64) -> bool {
        let Ok(channel) = (self.shared.connector)(url) else { return false };
        let mut client = super::client(channel, self.shared.caller(member));
        // The hashes are not used. Any call that names its receiver would do, because other members reject it.
        let call = client.rolling_hashes(RollingHashesRequest::default());
        match timeout(self.shared.timeouts.exchange(ACCEPT_TIMEOUT), call).await {
            // The member has responded, or the call has timed out. A paused process causes this timeout, because it
            // accepts the connection but never responds. A lost machine hits the shorter connect timeout instead.
            Err(_) | Ok(Ok(_)) => true,
            // A status without a source is a server's response, and not a transport error. `FailedPrecondition` is how
            // another member at this URL rejects the call. Any other code may come from `member`.
            Ok(Err(status)) if status.source().is_none() => {
                status.code() != Code::FailedPrecondition
            }
            // A transport error can still come from a live process.
            Ok(Err(status)) => is_tls_error(&status) || self.times_out_without_tls(url).await,
        }
    }

    /// Whether a plaintext call to a TLS URL gets no response, which indicates a paused process. False for a URL
    /// without TLS. With TLS, a paused process and a lost machine both time out while connecting, because that includes
    /// the handshake. Without TLS, only the paused process accepts the connection and then hangs.
    async fn times_out_without_tls(&self, url: &str) -> bool {
        let plain = url.replacen("https:", "http:", 1).replacen("unixs:", "unix:", 1);
        let Ok(channel) = (self.shared.connector)(&plain) else { return false };
        let uses_tls = plain != url;
        if !uses_tls {
            return false;
        }
        // The connection is not encrypted, so this client omits the metadata that authenticates this member.
        let mut client = PeerClient::new(channel);
        let limit = self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        timeout(limit, client.members(MembersRequest::default())).await.is_err()
    }

    /// Checks that one of these URLs leads to the node that has sent `proof` with its request to join.
    ///
    /// # Errors
    /// The failure at each URL.
    pub(crate) async fn reach_node(&self, urls: &[String], proof: &Bytes) -> Result<(), String> {
        let results = join_all(urls.iter().map(|url| self.reach_node_at(url, proof))).await;
        let mut errors = Vec::new();
        for (url, result) in urls.iter().zip(results) {
            let Err(error) = result else { return Ok(()) };
            errors.push(format!("{url}: {error}"));
        }
        Err(errors.join("; "))
    }

    /// Asks the server at `url` whether `proof` is its own, which shows that the URL leads to the joining node.
    async fn reach_node_at(&self, url: &str, proof: &Bytes) -> Result<(), String> {
        let channel = (self.shared.connector)(url).map_err(|error| error.to_string())?;
        let mut client = PeerClient::new(channel);
        let limit = self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        match timeout(limit, client.confirm(ConfirmRequest { proof: proof.clone() })).await {
            Ok(Ok(response)) if response.get_ref().is_own => Ok(()),
            Ok(Ok(_)) => Err("another server answers there".to_owned()),
            Ok(Err(status)) => Err(super::refusal::reason(&status)),
            Err(_) => Err(format!("no answer within {limit:?}")),
        }
    }

    /// Asks `voter`, which may be this member, whether it sees any sign that `member` still runs. `None` if the voter
    /// is unknown, or if the call fails or times out.
    pub(crate) async fn ask_may_run(&self, voter: u64, member: u64) -> Option<bool> {
        if voter == self.shared.identity.member_id {
            return Some(self.may_run(member).await);
        }
        let mut client = self.client(voter)?;
        // The voter's own probe can take a whole timeout before the voter responds.
        let limit = 2 * self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        let request = ProbeRequest { member, new_urls: Vec::new() };
        let response = timeout(limit, client.probe(request)).await.ok()?.ok()?;
        Some(response.into_inner().may_run)
    }
}

/// Whether a server has answered, and a certificate was refused.
fn is_tls_error(status: &Status) -> bool {
    // TLS failures arrive as I/O errors of the kind `InvalidData`.
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::InvalidData)
}
