//! Waits until the member can serve clients.

use std::sync::Arc;
use std::time::Duration;

use kvorum_member::engine::Engine;
use kvorum_member::error::Error;
use kvorum_member::log::Entry;
use kvorum_member::log_event::DETAIL;
use kvorum_member::pb::kvorumpb::auth_change::Change;
use kvorum_member::pb::kvorumpb::command::Request;
use kvorum_member::pb::kvorumpb::{AuthChange, Command};
use kvorum_member::raft;
use kvorum_member::runtime::fatal::FatalCell;
use kvorum_member::runtime::published::Published;
use prost::Message as _;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep};

use super::Member;
use crate::config::Config;
use crate::server::advertised::{Advertised, store_peer_urls};
use crate::server::{StartError, events, join};

/// Pause before the member enables authentication, or publishes its name and client URLs, again after a failure.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Interval between log messages while the member is not ready.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// A member that has no leader after so many election timeouts is not just waiting for an election.
const ELECTIONS_WITHOUT_QUORUM: u32 = 2;

/// Whether one of the entries after `index` enables authentication.
pub(super) fn enables_auth_after(index: u64, entries: &[Entry]) -> bool {
    let commands = entries.iter().filter(|entry| entry.index > index).filter_map(raft::command);
    // The apply thread reports a command that cannot be decoded.
    commands.filter_map(|bytes| Command::decode(bytes.clone()).ok()?.request).any(|request| {
        matches!(request, Request::Auth(AuthChange { change: Some(Change::Enable(_)), .. }))
    })
}

impl Member {
    /// The initial corruption check: compares this member's data on disk with the data of its
    /// peers.
    pub(in crate::server) async fn check(&self) -> Result<(), StartError> {
        let mut applied = self.published.applied.subscribe();
        // Wait until the entries that were committed before the start are applied. This needs no
        // peer.
        let recovered = applied.wait_for(|applied| *applied >= self.recovered_commit);
        tokio::select! {
            _ = recovered => {}
            fatal = self.fatal.wait() => return Err(fatal.into()),
        }
        self.engine.check_initially().await?;
        Ok(())
    }

    /// Waits until the member is ready, see [`Readiness::reached`].
    pub(in crate::server) async fn ready(
        &self,
        config: &Config,
        advertised: Advertised,
    ) -> Result<(), StartError> {
        self.readiness().reached(config, advertised).await
    }

    /// Completes when a member that has served before has applied what it knows to be committed, and finds no leader.
    pub(in crate::server) async fn started_without_quorum(&self, config: &Config) {
        sleep(ELECTIONS_WITHOUT_QUORUM * config.election()).await;
        // The senders live as long as `self`.
        let mut applied = self.published.applied.subscribe();
        let _ = applied.wait_for(|applied| *applied >= self.recovered_commit).await;
        let _ = self.published.role.subscribe().wait_for(|role| !role.has_leader()).await;
        let (id, members) = (self.engine.member_id(), self.engine.member_records());
        let has_served =
            members.iter().any(|member| member.id == id && !member.client_urls.is_empty());
        // The snapshot of a member that has lost its directory would be empty, and could replace a good backup. And
        // an `auth enable` may have been acknowledged, although this member has not recorded its commit.
        let awaits_auth = !config.root_password.is_empty() && !self.engine.auth_status().enabled;
        if !has_served || self.may_enable_auth || awaits_auth {
            std::future::pending::<()>().await;
        }
    }

    /// What a task needs to wait until the member is ready.
    pub(in crate::server) fn readiness(&self) -> Readiness {
        Readiness {
            engine: self.engine.clone(),
            published: Arc::clone(&self.published),
            fatal: self.fatal.clone(),
        }
    }
}

/// See [`Member::readiness`].
pub(in crate::server) struct Readiness {
    engine: Engine,
    published: Arc<Published>,
    fatal: FatalCell,
}

impl Readiness {
    /// Retries without a time limit until authentication is enabled, by this member or another one.
    async fn ensure_auth(&self, root_password: &str) -> Result<(), StartError> {
        let mut tell_at = Instant::now() + TELL_EVERY;
        loop {
            let Err(error) = self.engine.ensure_auth(root_password).await else { return Ok(()) };
            if error == Error::PasswordTooLong {
                let text =
                    "the password of root has more than 72 bytes; shorten ETCD_ROOT_PASSWORD";
                self.fatal.raise("start", text);
            }
            if let Some(fatal) = self.fatal.get() {
                return Err(fatal.into());
            }
            if error == Error::Stopped {
                return Err(StartError::Publish(error));
            }
            if Instant::now() >= tell_at {
                tracing::warn!(
                    %error,
                    "failed to enable authentication for ETCD_ROOT_PASSWORD; retrying. Check that a \
                     majority of the voting members is running"
                );
                tell_at = Instant::now() + TELL_EVERY;
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Waits without a time limit until the member has a leader and data, and has published its name and
    /// client URLs. A member that the CORRUPT alarm names then compares its data with its peers'
    /// before it is ready.
    pub(in crate::server) async fn reached(
        &self,
        config: &Config,
        advertised: Advertised,
    ) -> Result<(), StartError> {
        if config.adds_itself() {
            join::become_voter(&self.engine).await;
        }
        let mut role = self.published.role.subscribe();
        let mut applied = self.published.applied.subscribe();
        let mut tell = interval_at(Instant::now() + TELL_EVERY, TELL_EVERY);
        tell.set_missed_tick_behavior(MissedTickBehavior::Delay);
        self.engine.log_if_waiting_for_majority();
        // A member that has published is listed as started, and cannot join again with an empty directory.
        loop {
            let has_leader = role.borrow().has_leader();
            if has_leader && self.published.has_data() {
                break;
            }
            tokio::select! {
                _ = role.changed() => {}
                _ = applied.changed() => {}
                fatal = self.fatal.wait() => return Err(fatal.into()),
                _ = tell.tick() => match has_leader {
                    true => tracing::info!(name: DETAIL, "waiting for the cluster's data from the leader"),
                    false => self.engine.log_unreachable_voters(),
                },
            }
        }
        // This comes first, because the peer port lets nodes join as soon as the member has published.
        if !config.root_password.is_empty() {
            self.ensure_auth(&config.root_password).await?;
        }
        // A failure soon after the start is not logged: it is expected when the member starts from
        // a snapshot, because the result of its proposal is then lost.
        let mut tell_at = Instant::now() + TELL_EVERY;
        // Client URLs tell the others that this member has run, so that they refuse it if it loses its data.
        // So a member without any publishes an empty one, which member lists leave out.
        let client_urls = &advertised.client_urls;
        let urls = if client_urls.is_empty() { vec![String::new()] } else { client_urls.clone() };
        loop {
            let published = self.engine.publish(config.name.clone(), urls.clone()).await;
            match published {
                // This entry is applied, so every entry from before the last stop is applied too,
                // including a CORRUPT alarm that names this member.
                Ok(()) => {
                    events::published(&self.engine, &config.name, client_urls);
                    store_peer_urls(&self.engine, config, &advertised).await;
                    self.engine.verify_alarm_at_start().await;
                    return self.fatal.get().map_or(Ok(()), |fatal| Err(fatal.into()));
                }
                Err(error) if self.fatal.get().is_none() && error != Error::Stopped => {
                    // Retry without a limit, as etcd does: the other members may still be starting.
                    if Instant::now() >= tell_at {
                        tracing::warn!(
                            %error,
                            "failed to publish the member's name and client URLs; retrying. Check \
                             that a majority of the voting members is running"
                        );
                        tell_at = Instant::now() + TELL_EVERY;
                    }
                    sleep(RETRY_BACKOFF).await;
                }
                Err(error) => {
                    return Err(self.fatal.get().map_or(StartError::Publish(error), Into::into));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use test_support::log::TestLog;

    use super::*;
    use crate::server::first_start::PeerListeners;
    use crate::server::start;

    #[tokio::test]
    async fn a_member_that_cannot_publish_its_urls_says_so_every_ten_seconds() {
        let log = TestLog::capture();
        // Every request is too large, so publishing fails at once.
        let config = Config { max_request_bytes: 1, ..Config::in_memory() };
        let mut peers = PeerListeners::new(&config);
        let member = start::member(&config, &mut peers, None, Default::default()).await.unwrap();
        member.published.role.subscribe().wait_for(|role| role.has_leader()).await.unwrap();
        tokio::time::pause();
        let ready = member.ready(&config, Advertised::default());
        tokio::time::timeout(6 * TELL_EVERY, ready).await.unwrap_err();
        tokio::time::resume();
        member.stop.finish().await;
        let told = log.text().matches("failed to publish the member's name").count();
        assert!((1..=6).contains(&told), "{told} times");
    }
}
