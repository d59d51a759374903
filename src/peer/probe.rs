//! Looks for a sign that a member runs, before a joining node takes its place.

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
    /// False only if this member knows the other one, has no connection to it, and cannot open one.
    pub(crate) async fn may_run(&self, member: u64) -> bool {
        let Some(urls) = self.links.read().get(&member).map(|link| link.urls()) else {
            return true;
        };
        if self.active_since(member).is_some() {
            return true;
        }
        let results = join_all(urls.iter().map(|url| self.may_run_at(url, member))).await;
        results.contains(&true) || self.active_since(member).is_some()
    }

    async fn may_run_at(&self, url: &str, member: u64) -> bool {
        let Ok(channel) = (self.shared.connector)(url) else { return false };
        let mut client = super::client(channel, self.shared.caller(member));
        // Any call that names its receiver would do.
        let call = client.rolling_hashes(RollingHashesRequest::default());
        match timeout(self.shared.timeouts.exchange(ACCEPT_TIMEOUT), call).await {
            // A paused process accepts the connection, and says nothing.
            Err(_) | Ok(Ok(_)) => true,
            // Another member at this URL answers with that code.
            Ok(Err(status)) if status.source().is_none() => {
                status.code() != Code::FailedPrecondition
            }
            Ok(Err(status)) => is_tls_error(&status) || self.times_out_without_tls(url).await,
        }
    }

    /// The TLS handshake with a paused process times out like a connection to a lost machine. Without TLS, the two differ.
    async fn times_out_without_tls(&self, url: &str) -> bool {
        let plain = url.replacen("https:", "http:", 1).replacen("unixs:", "unix:", 1);
        let Ok(channel) = (self.shared.connector)(&plain) else { return false };
        let uses_tls = plain != url;
        if !uses_tls {
            return false;
        }
        // This client sends no proof.
        let mut client = PeerClient::new(channel);
        let limit = self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        timeout(limit, client.members(MembersRequest::default())).await.is_err()
    }

    /// Checks that one of these URLs leads to the node that has sent `proof` with its request to join.
    ///
    /// # Errors
    /// What was found at each URL.
    pub(crate) async fn reach_node(&self, urls: &[String], proof: &Bytes) -> Result<(), String> {
        let results = join_all(urls.iter().map(|url| self.reach_node_at(url, proof))).await;
        let mut errors = Vec::new();
        for (url, result) in urls.iter().zip(results) {
            let Err(error) = result else { return Ok(()) };
            errors.push(format!("{url}: {error}"));
        }
        Err(errors.join("; "))
    }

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

    /// The result of [`Peers::may_run`] on `voter`, if it answers.
    pub(crate) async fn ask_may_run(&self, voter: u64, member: u64) -> Option<bool> {
        if voter == self.shared.identity.member_id {
            return Some(self.may_run(member).await);
        }
        let mut client = self.client(voter)?;
        let limit = 2 * self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        let response = timeout(limit, client.probe(ProbeRequest { member })).await.ok()?.ok()?;
        Some(response.into_inner().may_run)
    }
}

/// Whether a server has answered, and a certificate was refused.
fn is_tls_error(status: &Status) -> bool {
    causes(status)
        .filter_map(|cause| cause.downcast_ref::<io::Error>())
        .any(|error| error.kind() == io::ErrorKind::InvalidData)
}
