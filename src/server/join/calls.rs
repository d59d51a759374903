//! The calls of a node that is not a member yet, or does not know whether it still is one.

use std::time::Duration;

use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Response, Status};

use crate::config::{ClusterState, Config, Url};
use crate::pb::kvorumpb::peer_client::PeerClient;
use crate::pb::kvorumpb::{JoinRequest, JoinResponse, MembersRequest};
use crate::peer::directories::DirectoryIds;
use crate::peer::{ACCEPT_TIMEOUT, Connector};
use crate::server::sockets::peer_timeouts;
use crate::startup::auto::Answer;

/// A join fails if the cluster has not taken part in it for so long.
pub(in crate::server) const SILENCE_MAX: Duration = Duration::from_secs(30);
/// The pause before a call is repeated.
pub(super) const PAUSE: Duration = Duration::from_millis(100);

/// Calls the peer ports of other nodes.
#[derive(Clone, Copy)]
pub(in crate::server) struct Calls<'a> {
    pub(in crate::server) config: &'a Config,
    pub(in crate::server) connector: &'a Connector,
}

impl Calls<'_> {
    /// The URLs at which `--join` or `auto` expects the cluster. All nodes can have the same list, so this omits the own ones.
    pub(in crate::server) fn others(self) -> Vec<Url> {
        let config = self.config;
        let mut urls = config.join.clone();
        if urls.is_empty() && config.initial_cluster_state == ClusterState::Auto {
            let others = config.initial_cluster.iter().filter(|(name, _)| **name != config.name);
            urls.extend(others.flat_map(|(_, urls)| urls.iter().cloned()));
        }
        urls.retain(|url| !config.initial_advertise_peer_urls.contains(url));
        urls
    }

    pub(super) async fn join(
        self,
        url: &Url,
        request: JoinRequest,
        limit: Duration,
    ) -> Result<JoinResponse, Status> {
        let mut peer = self.client(url.as_str())?;
        Ok(self.within(limit, peer.join(request)).await?.into_inner())
    }

    pub(super) async fn members(self, url: &str) -> Result<Answer, Status> {
        let mut peer = self.client(url)?;
        let response = self.within(ACCEPT_TIMEOUT, peer.members(MembersRequest::default())).await?;
        // An earlier version tells no directories.
        let directories = DirectoryIds::read(response.metadata()).unwrap_or_default();
        Ok(Answer { cluster: response.into_inner(), directories })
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
