//! Checks that a member can be reached at new peer URLs, before they replace those in the member list.
//!
//! The member asks its peers to call it there. Its own view is not enough: a name can resolve only on its own machine,
//! and a firewall or a certificate can keep the others out.

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::timeout;

use super::directories::DirectoryIds;
use super::identity::responder_of;
use super::{ACCEPT_TIMEOUT, Client, Peers, refusal};
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::{MembersRequest, ProbeRequest};

/// Maximum number of URLs that one request makes a member call.
const URLS_MAX: usize = 16;

/// What a peer says about the new URLs of this member.
enum Verdict {
    Reached,
    /// The peer has not reached this member, for this reason.
    Unreachable(String),
    NoAnswer,
}

impl Peers {
    /// Checks that a peer reaches this member at one of `urls`.
    ///
    /// # Errors
    /// The reason, for the log.
    pub async fn check_own_urls(&self, urls: &[String]) -> Result<(), String> {
        let mut verdicts = FuturesUnordered::new();
        for link in self.links.read().values().filter(|link| link.active_since().is_some()) {
            verdicts.extend(link.client(None).map(|client| self.ask_to_reach(client, urls)));
        }
        let mut failure = "no other member answers".to_owned();
        while let Some(verdict) = verdicts.next().await {
            match verdict {
                Verdict::Reached => return Ok(()),
                Verdict::Unreachable(reason) => failure = reason,
                Verdict::NoAnswer => {}
            }
        }
        Err(failure)
    }

    async fn ask_to_reach(&self, mut peer: Client, urls: &[String]) -> Verdict {
        let request =
            ProbeRequest { member: self.shared.identity.member_id, new_urls: urls.to_vec() };
        // The peer's own call can take a whole timeout before the peer responds.
        let limit = 2 * self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        match timeout(limit, peer.probe(request)).await {
            Ok(Ok(response)) => match response.into_inner().unreachable {
                Some(reason) if reason.is_empty() => Verdict::Reached,
                Some(reason) => Verdict::Unreachable(reason),
                None => Verdict::NoAnswer,
            },
            Ok(Err(_)) | Err(_) => Verdict::NoAnswer,
        }
    }

    /// Checks that `member` answers at one of `urls`. One is enough, because a link tries all of them.
    ///
    /// # Errors
    /// The failure at each URL.
    pub async fn reach(&self, member: u64, urls: &[String]) -> Result<(), String> {
        let mut calls = FuturesUnordered::new();
        for url in urls.iter().take(URLS_MAX) {
            calls.push(async move { (url, self.reach_at(member, url).await) });
        }
        let mut errors = Vec::new();
        while let Some((url, result)) = calls.next().await {
            let Err(error) = result else { return Ok(()) };
            errors.push(format!("{url}: {error}"));
        }
        Err(errors.join("; "))
    }

    async fn reach_at(&self, member: u64, url: &str) -> Result<(), String> {
        let channel = (self.shared.connector)(url).map_err(|error| error.to_string())?;
        // A mistyped URL can lead to anybody, so this client omits the metadata that authenticates this member.
        let mut client = PeerClient::new(channel);
        let limit = self.shared.timeouts.exchange(ACCEPT_TIMEOUT);
        let response = timeout(limit, client.members(MembersRequest::default())).await;
        let response = response.map_err(|_| format!("no answer within {limit:?}"))?;
        let response = response.map_err(|status| refusal::reason(&status))?;
        // Clusters that were created with the same flags differ only in the IDs of their directories.
        let directories = DirectoryIds::read(response.metadata()).unwrap_or_default();
        let is_own_cluster = response.get_ref().cluster_id == self.shared.identity.cluster_id
            && self.shared.directories.check(&directories).is_ok();
        if is_own_cluster && responder_of(response.get_ref()) == member {
            Ok(())
        } else {
            Err("another server answers there".to_owned())
        }
    }
}
