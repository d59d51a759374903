//! What a member needs besides its data.
//!
//! All of it is made before the data directory is changed or a peer is asked. So a wrong option leaves no member in
//! the cluster, and no data on the disk.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::auth::tokens::Tokens;
use kvorum_member::engine::Limits;
use kvorum_member::metrics::Metrics;
use kvorum_member::os::faults::Faults;
use kvorum_member::os::runtime::WeakRuntime;
use kvorum_member::peer::Connector;
use kvorum_member::runtime::policies::Policies;
use kvorum_member::startup::recover::{self, DataLocation};

use super::settings::{limits, place};
use crate::config::{Config, MetricsLevel, parse_duration};
use crate::server::blocking::blocking;
use crate::server::sockets::peer_connector;
use crate::server::{Hooks, StartError};

/// See the module documentation.
pub(in crate::server) struct Prepared {
    pub(in crate::server) place: DataLocation,
    /// See [`recover::is_new`].
    pub(in crate::server) is_new: bool,
    pub(in crate::server) connector: Connector,
    pub(in crate::server) limits: Limits,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tokens: Tokens,
    /// Only the members of a test cluster have faults.
    pub(super) faults: Option<Faults>,
    pub(super) policies: Arc<Policies>,
    /// It has all traffic between members.
    pub(super) peer_runtime: WeakRuntime,
}

impl Prepared {
    pub(in crate::server) async fn new(
        config: &Config,
        peer_runtime: WeakRuntime,
        hooks: Option<Hooks>,
    ) -> Result<Prepared, StartError> {
        let place = place(config);
        let is_new = {
            let place = place.clone();
            blocking(move || recover::is_new(&place)).await??
        };
        let (policies, faults, wire) = match hooks {
            Some(hooks) => (hooks.policies, Some(hooks.faults), Some(hooks.wire)),
            None => (Arc::default(), None, None),
        };
        let connector: Connector = {
            let (connect, runtime) = (peer_connector(config, is_new, wire)?, peer_runtime.clone());
            Arc::new(move |url| runtime.enter(|| connect(url)))
        };
        let build = match config.metrics {
            MetricsLevel::Extensive => Metrics::extensive,
            MetricsLevel::Basic => Metrics::new,
        };
        let metrics = blocking(build).await??;
        let token_ttl = Duration::from_secs(config.auth_token_ttl);
        let tokens = Tokens::load(&config.auth_token, token_ttl, parse_duration)?;
        let limits = limits(config);
        Ok(Prepared {
            place,
            is_new,
            connector,
            limits,
            metrics,
            tokens,
            faults,
            policies,
            peer_runtime,
        })
    }
}
