//! The URLs that a member advertises, and the update of its peer URLs in the member list after it has moved.
//!
//! A member that has `--join` or `auto`, or is embedded and the only voter, stores its new peer URLs itself. Any other
//! member keeps its stored URLs, as in etcd.
//!
//! A change of the member list needs a quorum, and members that have all stored a wrong URL cannot form one. So a
//! member stores a URL only after a peer has reached it there. The only voter needs no such check, because it can
//! always store another URL.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use kvorum_member::engine::Engine;
use kvorum_member::os::task;
use kvorum_member::pb::etcdserverpb::MemberUpdateRequest;
use kvorum_member::startup::join;
use tokio::time::{Instant, sleep};

use super::blocking::blocking;
use crate::config::{ClusterState, Config, Url};

/// The pause between two attempts to store new URLs. DNS can be late.
const RETRY_BACKOFF: Duration = Duration::from_secs(2);
/// The time between two warnings about URLs that cannot be stored.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// The URLs that a member tells the others.
#[derive(Default)]
pub(super) struct Advertised {
    pub(super) client_urls: Vec<String>,
    pub(super) peer_urls: Vec<String>,
    /// Whether the member is part of another program, and listens for peers.
    pub(super) is_embedded: bool,
}

/// A change of this member's peer URLs.
struct Move {
    engine: Engine,
    stored: Vec<String>,
    new: Vec<String>,
}

/// Stores the member's new peer URLs, if it has any. If the first attempt fails, a task retries until the member stops.
pub(super) async fn store_peer_urls(engine: &Engine, config: &Config, advertised: &Advertised) {
    let may_store = config.adds_itself() || advertised.is_embedded && is_only_voter(engine);
    if !may_store {
        return;
    }
    let stored = stored_urls(engine);
    let Some(new) = new_urls(config, &advertised.peer_urls, &stored).await else { return };
    let change = Move { engine: engine.clone(), stored, new };
    let Err(reason) = change.attempt().await else { return };
    change.warn(&reason);
    let mut stopping = engine.stopping();
    task::spawn(async move {
        tokio::select! {
            () = change.retry() => {}
            _ = stopping.wait_for(|stopping| *stopping) => {}
        }
    });
}

impl Move {
    async fn attempt(&self) -> Result<(), String> {
        if !is_only_voter(&self.engine) {
            self.engine.peers().check_own_urls(&self.new).await?;
        }
        let update =
            MemberUpdateRequest { id: self.engine.member_id(), peer_ur_ls: self.new.clone() };
        self.engine.member_update(update).await.map(drop).map_err(|error| error.to_string())
    }

    async fn retry(&self) {
        let mut warned_at = Instant::now();
        loop {
            sleep(RETRY_BACKOFF).await;
            // An operator's `member update` takes precedence. An attempt that timed out may have succeeded, too.
            if stored_urls(&self.engine) != self.stored {
                return;
            }
            let Err(reason) = self.attempt().await else { return };
            if warned_at.elapsed() >= WARNING_INTERVAL {
                self.warn(&reason);
                warned_at = Instant::now();
            }
        }
    }

    fn warn(&self, reason: &str) {
        tracing::warn!(
            stored = self.stored.join(","),
            new = self.new.join(","),
            error = reason,
            "cannot store this member's new peer URLs yet; retrying. Another member must reach it there: check \
             --initial-advertise-peer-urls, --listen-peer-urls, DNS and the peer certificates"
        );
    }
}

fn stored_urls(engine: &Engine) -> Vec<String> {
    let own = engine.member_records().into_iter().find(|member| member.id == engine.member_id());
    own.map(|member| member.peer_urls).unwrap_or_default()
}

fn is_only_voter(engine: &Engine) -> bool {
    let members = engine.member_records();
    members.iter().all(|member| member.id == engine.member_id() || member.is_learner)
}

/// The URLs that should replace the `stored` ones, if any.
async fn new_urls(
    config: &Config,
    advertised: &[String],
    stored: &[String],
) -> Option<Vec<String>> {
    let are_stored = |urls: &[String]| urls.iter().all(|url| stored.contains(url));
    // These may only be left over, after an operator has set a better address with `member update`.
    let is_default =
        config.initial_advertise_peer_urls == Config::default().initial_advertise_peer_urls;
    let is_less_useful = is_default || are_local(advertised) && !are_local(stored);
    // A member that was removed has no stored URLs.
    if is_less_useful || stored.is_empty() || are_stored(advertised) {
        return None;
    }
    let Some(listed) = listed_urls(config).remove(&config.name) else {
        return Some(advertised.to_vec());
    };
    // The list can have a host name where the member advertises its address, which changes more often.
    if are_stored(&listed) {
        return None;
    }
    let (own, named) = (advertised.to_vec(), listed.clone());
    match blocking(move || join::same_urls(&own, &named, &join::resolve)).await {
        Ok(Ok(())) => Some(listed),
        _ => Some(advertised.to_vec()),
    }
}

/// With `auto`: the URLs at which the nodes expect each other, by name. In the other modes, `--initial-cluster` can be
/// outdated, so the result is empty.
fn listed_urls(config: &Config) -> BTreeMap<String, Vec<String>> {
    let is_auto = config.initial_cluster_state == ClusterState::Auto && config.join.is_empty();
    let mut listed = BTreeMap::new();
    if is_auto && config.initial_cluster.len() > 1 {
        for (name, urls) in &config.initial_cluster {
            listed.insert(name.clone(), urls.iter().map(Url::to_string).collect());
        }
    }
    listed
}

/// The [listed URLs](listed_urls) at which to try the peers. A member that accepts only TLS leaves out the others: its
/// list can be from before the move to TLS, and whoever listens there would get its traffic without a certificate.
pub(super) fn fallback_urls(config: &Config) -> BTreeMap<String, Vec<String>> {
    let mut listed = listed_urls(config);
    if config.listen_peer_urls.iter().all(|url| url.scheme().is_tls()) {
        for urls in listed.values_mut() {
            urls.retain(|url| url.parse::<Url>().is_ok_and(|url| url.scheme().is_tls()));
        }
    }
    listed
}

fn are_local(urls: &[String]) -> bool {
    let is_local = |host: &str| {
        host == "localhost"
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback() || ip.is_unspecified())
    };
    urls.iter().flat_map(|url| url.parse::<Url>()).all(|url| url.host().is_none_or(is_local))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_that_accepts_only_tls_tries_no_listed_url_without_it() {
        let urls = |urls: &[&str]| Vec::from_iter(urls.iter().map(|url| url.parse().unwrap()));
        let mut config = Config { initial_cluster_state: ClusterState::Auto, ..Config::default() };
        config.initial_cluster.insert("a".to_owned(), urls(&["http://a:2380"]));
        config.initial_cluster.insert("b".to_owned(), urls(&["http://b:2380", "https://b:2381"]));
        assert_eq!(fallback_urls(&config)["b"], ["http://b:2380", "https://b:2381"]);
        config.listen_peer_urls = urls(&["https://0.0.0.0:2381"]);
        assert_eq!(fallback_urls(&config)["b"], ["https://b:2381"]);
    }
}
