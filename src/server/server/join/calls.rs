//! The calls of a node that is not a member yet, or does not know whether it still is one.

use std::time::Duration;

use kvorum_member::pb::kvorumpb::join_response::Outcome;
use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use kvorum_member::pb::kvorumpb::{JoinRequest, JoinResponse, MembersRequest};
use kvorum_member::peer::directories::DirectoryIds;
use kvorum_member::peer::{ACCEPT_TIMEOUT, Connector};
use kvorum_member::startup::decision::Answer;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::config::Config;
use crate::server::sockets::peer_timeouts;

/// A join fails if the cluster has not taken part in it for so long.
pub(in crate::server) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The pause before a call is repeated.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// The longest result of [`backoff`].
const RETRY_BACKOFF_MAX: Duration = Duration::from_secs(2);

/// The pause before the next attempt of a node that has tried for `waited`. A wait can last for hours, and each
/// call to a name that does not resolve causes several DNS queries.
pub(in crate::server) fn backoff(waited: Duration) -> Duration {
    (waited / 5).clamp(RETRY_BACKOFF, RETRY_BACKOFF_MAX)
}

/// Calls the peer ports of other nodes.
#[derive(Clone, Copy)]
pub(in crate::server) struct Calls<'a> {
    pub(in crate::server) config: &'a Config,
    pub(in crate::server) connector: &'a Connector,
}

impl Calls<'_> {
    pub(super) async fn join(
        self,
        url: &str,
        request: JoinRequest,
        limit: Duration,
    ) -> Result<JoinResponse, Status> {
        let mut peer = self.client(url)?;
        Ok(self.within(limit, peer.join(request)).await?.into_inner())
    }

    /// Whether the member at `url` says that the member `id` was removed.
    pub(in crate::server) async fn was_removed(self, url: &str, id: u64) -> bool {
        let request = JoinRequest { existing: id, ..JoinRequest::default() };
        let answer = self.join(url, request, ACCEPT_TIMEOUT).await;
        answer.is_ok_and(|answer| answer.outcome == Some(Outcome::Removed(id)))
    }

    pub(in crate::server) async fn members(
        self,
        url: &str,
        request: MembersRequest,
    ) -> Result<Answer, Status> {
        self.members_within(ACCEPT_TIMEOUT, url, request).await
    }

    pub(in crate::server) async fn members_within(
        self,
        limit: Duration,
        url: &str,
        request: MembersRequest,
    ) -> Result<Answer, Status> {
        let mut peer = self.client(url)?;
        let response = self.within(limit, peer.members(request)).await?;
        let directories = DirectoryIds::read(response.metadata()).unwrap_or_default();
        Ok(Answer { url: url.to_owned(), cluster: response.into_inner(), directories })
    }

    fn client(self, url: &str) -> Result<PeerClient<Channel>, Status> {
        let channel =
            (self.connector)(url).map_err(|error| Status::unavailable(error.to_string()))?;
        Ok(PeerClient::new(channel))
    }

    async fn within<T>(
        self,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<Response<T>, Status> {
        let limit = peer_timeouts(self.config).nested(limit);
        let silent = |_| Status::unavailable(format!("no answer within {limit:?}"));
        timeout(limit, call).await.map_err(silent)?
    }
}
