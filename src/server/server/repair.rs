//! Repairs a damaged checkpoint at startup with the state of a peer.
//!
//! ```text
//! open ─ valid ────────────────────────────────────────────────▶ start
//!   └─ checkpoint damaged ─▶ ask the known peer URLs for the      ▲
//!                            member list                          │
//!        ─▶ request a snapshot from each member in turn ─▶ install┘
//!        ─▶ no usable snapshot within REPAIR_FOR: refuse to start
//! ```
//!
//! `kvorum_member::startup::repair` explains why this is safe. The repair runs before this member takes
//! part in raft; its peer port only confirms that the requests are its own. Peers answer without a leader, so this also works while a
//! whole cluster starts and no leader is elected yet. A peer's state may be too old until the
//! cluster commits more entries, so the member tries more than once.
//!
//! A member that knows no peer rebuilds its checkpoint from its raft log instead.
//!
//! If no peer helps, the member exits and its error lists the peers that it asked. Nothing on disk
//! has changed, so a supervisor may start it again. If a peer reports that this member was removed
//! from its cluster, it stops at once, like an intact member.

use std::time::Duration;

use kvorum_member::os::task;
use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use kvorum_member::peer::directories::{Age, Directories};
use kvorum_member::peer::identity::Caller;
use kvorum_member::peer::proofs::Proofs;
use kvorum_member::peer::pull::{PullError, Pulled, pull};
use kvorum_member::peer::{Connector, Timeouts, refusal};
use kvorum_member::runtime::fatal::{Fatal, FatalCell};
use kvorum_member::startup::error::OpenError;
use kvorum_member::startup::recover::{self, Bootstrap, DataLocation, Recovery};
use kvorum_member::startup::repair::{Damage, ReplaceError};
use kvorum_member::storage::received_snapshot::ReceivedSnapshots;
use tokio::time::{Instant, sleep};

use super::blocking::blocking;
use super::first_start::PeerListeners;
use super::{StartError, discovery};

/// No new attempt starts later than this after the first one.
const REPAIR_FOR: Duration = Duration::from_secs(60);
/// Pause between attempts.
const RETRY_BACKOFF: Duration = Duration::from_secs(1);
/// Time limit for a peer to return the member list.
const MEMBERS_TIMEOUT: Duration = Duration::from_secs(5);

/// The checkpoint is damaged, and no peer sent a usable copy of its state.
#[derive(Debug, thiserror::Error)]
#[error(
    "{what}. The raft log is intact, so this member can continue with a copy of another member's \
     state, but no member sent one within {} s: {}. Start the other members, fix these errors, and \
     start this member again; nothing was changed. If the other members are lost, restore a \
     snapshot on every member: `kvorum snapshot restore backup.db --data-dir restored.etcd`, with its \
     --name, --initial-cluster and --initial-advertise-peer-urls",
    REPAIR_FOR.as_secs(), errors.join("; ")
)]
pub struct NotHealed {
    /// What is damaged.
    what: String,
    /// The error of each peer.
    errors: Vec<String>,
}

/// Opens a member as [`recover::open_existing`] does. If its checkpoint is damaged and `may_repair` is set, repairs the
/// checkpoint first. Dropping the future cancels the repair, but a disk operation that has started
/// still completes.
///
/// # Errors
/// The errors of [`recover::open_existing`], and [`NotHealed`].
pub(super) async fn open(
    place: DataLocation,
    bootstrap: Bootstrap,
    may_repair: bool,
    connector: &Connector,
    timeouts: Timeouts,
    listeners: &mut PeerListeners<'_>,
) -> Result<Option<Recovery>, StartError> {
    let opened = open_once(&place, &bootstrap).await?;
    let error = match opened {
        Ok(recovery) => return Ok(recovery),
        Err(error) => error,
    };
    let mut damage = {
        let place = place.clone();
        let bootstrap = Bootstrap { force_new_cluster: !may_repair, ..bootstrap.clone() };
        blocking(move || Damage::examine(&place, &bootstrap, error)).await??
    };
    tracing::error!(error = damage.what(), "the database is damaged; repairing it. Check the disk");
    if damage.peer_urls().is_empty() {
        let bootstrap = bootstrap.clone();
        blocking(move || damage.rebuild(&bootstrap)).await??;
        tracing::warn!("repaired the database from the raft log, which is complete");
    } else {
        let dir = place.member_dir();
        let secret = blocking(move || Proofs::open(dir.as_deref(), false).secret()).await?;
        // The state of a cluster that was created again must not replace this member's.
        let (dir, own) = (place.member_dir(), damage.identity());
        let read = move || Directories::open(dir.as_deref(), false, own.member_id, Age::Written, 0);
        let known = blocking(read).await?;
        let caller = |to| Caller::new(own, &secret, to).with(known.clone());
        let repaired = from_a_peer(damage, connector, timeouts, &caller);
        damage = listeners.confirm_during(&secret, repaired).await??;
        // This also releases the lock on the directory.
        drop(damage);
    }
    Ok(open_once(&place, &bootstrap).await??)
}

async fn open_once(
    place: &DataLocation,
    bootstrap: &Bootstrap,
) -> Result<Result<Option<Recovery>, OpenError>, Fatal> {
    let (place, bootstrap) = (place.clone(), bootstrap.clone());
    blocking(move || recover::open_existing(&place, &bootstrap)).await
}

/// Asks the peers until a snapshot from one of them has replaced the damaged checkpoint.
async fn from_a_peer(
    mut damage: Damage,
    connector: &Connector,
    timeouts: Timeouts,
    caller: &(dyn Fn(u64) -> Caller + Sync),
) -> Result<Damage, StartError> {
    let began = Instant::now();
    loop {
        let (back, errors) = match attempt(damage, connector, timeouts, caller).await? {
            Ok(damage) => return Ok(damage),
            Err(failed) => failed,
        };
        damage = back;
        for error in &errors {
            tracing::warn!(
                error,
                "no peer sent a usable snapshot; see the error, and check that the other members \
                 are running"
            );
        }
        if began.elapsed() >= REPAIR_FOR {
            return Err(NotHealed { what: damage.what().to_owned(), errors }.into());
        }
        sleep(RETRY_BACKOFF).await;
    }
}

/// Asks every peer once. Returns the errors if no peer helped.
async fn attempt(
    mut damage: Damage,
    connector: &Connector,
    timeouts: Timeouts,
    caller: &(dyn Fn(u64) -> Caller + Sync),
) -> Result<Result<Damage, (Damage, Vec<String>)>, StartError> {
    let received_snapshots = damage.received_snapshots().map_err(StartError::Snapshots)?;
    let own = damage.identity();
    let limit = timeouts.exchange(MEMBERS_TIMEOUT);
    let asked = discovery::peers::ask(damage.peer_urls(), &**connector, false, limit).await;
    let cluster = match asked {
        Ok(cluster) => cluster,
        Err(errors) => return Ok(Err((damage, errors))),
    };
    if cluster.cluster_id != own.cluster_id {
        let error = format!(
            "the peers belong to cluster {:x}, but this member belongs to cluster {:x}",
            cluster.cluster_id, own.cluster_id
        );
        return Ok(Err((damage, vec![error])));
    }
    let mut errors = Vec::new();
    for peer in cluster.members.iter().filter(|peer| peer.id != own.member_id) {
        for url in &peer.peer_urls {
            let caller = caller(peer.id);
            let pulled = pull_from(&damage, caller, url, connector, &received_snapshots).await?;
            let pulled = match pulled {
                Ok(pulled) => pulled,
                Err(error) => {
                    errors.push(error);
                    continue;
                }
            };
            let index = pulled.index;
            let (back, replaced) = blocking(move || {
                let replaced = damage.replace(pulled);
                (damage, replaced)
            })
            .await?;
            damage = back;
            match replaced {
                Ok(()) => {
                    let member = format!("{:x}", peer.id);
                    tracing::warn!(member, url, index, "repaired the database from a peer");
                    return Ok(Ok(damage));
                }
                Err(ReplaceError::Open(error)) => return Err(error.into()),
                Err(error) => errors.push(format!("{url}: {error}")),
            }
        }
    }
    if errors.is_empty() {
        errors.push(format!(
            "the member list from {} has no other member",
            damage.peer_urls().join(", ")
        ));
    }
    Ok(Err((damage, errors)))
}

/// Fetches a snapshot from a peer, or returns the text of the error.
///
/// # Errors
/// This member was removed from its cluster.
async fn pull_from(
    damage: &Damage,
    caller: Caller,
    url: &str,
    connector: &Connector,
    received_snapshots: &ReceivedSnapshots,
) -> Result<Result<Pulled, String>, Fatal> {
    let channel = match connector(url) {
        Ok(channel) => channel,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let client = PeerClient::with_interceptor(channel, caller);
    tracing::info!(url, at_least = damage.at_least(), "requesting a snapshot from a peer");
    match pull(client, damage.at_least(), received_snapshots, &damage.has_room()).await {
        Err(PullError::Refused(why)) if refusal::is_removed(&why) => {
            let _ = task::spawn_blocking(damage.note_removal()).await;
            let fatal = FatalCell::default();
            fatal.raise_removal();
            Err(fatal.wait().await)
        }
        pulled => Ok(pulled.map_err(|error| format!("{url}: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;
    use std::sync::Arc;

    use axum::routing::post;
    use kvorum_member::pb::kvorumpb::{MemberRecord, MembersResponse};
    use kvorum_member::peer::BadUrl;

    use super::discovery::peers::tests::{answering, refusing};
    use kvorum_member::pb::rpc;

    use super::*;
    use crate::config::Config;
    use crate::transport::in_process::in_process_channel;

    async fn open(
        place: DataLocation,
        bootstrap: Bootstrap,
        connector: &Connector,
    ) -> Result<Option<Recovery>, StartError> {
        let config = Config::in_memory();
        super::open(
            place,
            bootstrap,
            true,
            connector,
            Timeouts::default(),
            &mut PeerListeners::new(&config),
        )
        .await
    }

    /// Creates the first of three members and removes its checkpoint. Returns its cluster's ID too.
    fn damaged(dir: &Path) -> (DataLocation, Bootstrap, u64) {
        let names = [("a", "http://127.0.0.1:1"), ("b", "http://b.test:2"), ("c", "nonsense")];
        let initial = names.map(|(name, url)| (name.to_owned(), vec![url.to_owned()]));
        let bootstrap = Bootstrap {
            initial_cluster: initial.into(),
            name: "a".to_owned(),
            cluster_version: "3.7.0".to_owned(),
            ..Bootstrap::default()
        };
        let place = DataLocation::Disk { data_dir: dir.to_owned(), wal_dir: None, fsync: false };
        let made = recover::open(&place, &bootstrap).expect("it is made").identity;
        fs::remove_dir_all(dir.join("member/ckpt-1")).expect("is there");
        (place, bootstrap, made.cluster_id)
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_nobody_helps_says_whom_it_asked_and_changes_nothing() {
        let dir = tempfile::tempdir().expect("a directory");
        let (place, bootstrap, _) = damaged(dir.path());
        let connector: Connector = Arc::new(|url: &str| match url {
            "nonsense" => Err(BadUrl { url: url.to_owned(), reason: "it is none".to_owned() }),
            _ => Ok(refusing()),
        });
        let began = Instant::now();
        let error = open(place, bootstrap, &connector).await.err().expect("nobody helps");
        assert!(began.elapsed() >= REPAIR_FOR);
        let error = error.to_string();
        for words in [
            "ckpt-1 is damaged",
            "it is missing",
            "http://b.test:2: ",
            "refused",
            "cannot connect to nonsense: it is none",
            "Start the other members",
            "kvorum snapshot restore",
        ] {
            assert!(error.contains(words), "{words:?} is not in {error}");
        }
        let current = fs::read_to_string(dir.path().join("member/CURRENT")).expect("is there");
        assert!(current.starts_with("ckpt-1\n"), "{current}");
    }

    #[tokio::test]
    async fn one_that_was_removed_is_told_so_and_how_to_add_it_again() {
        let dir = tempfile::tempdir().expect("a directory");
        let (place, bootstrap, cluster_id) = damaged(dir.path());
        let peer_urls = vec!["http://b.test:2".to_owned()];
        let members = vec![MemberRecord { id: 2, peer_urls, ..MemberRecord::default() }];
        let refuse = || async { refusal::removed().into_http::<axum::body::Body>() };
        let router = answering(Some(MembersResponse { cluster_id, members, ..Default::default() }))
            .route(rpc::PEER_PULL_IMAGE.path, post(refuse));
        let connector: Connector = Arc::new(move |_: &str| Ok(in_process_channel(router.clone())));
        let error = open(place, bootstrap, &connector).await.err().expect("it was removed");
        assert!(matches!(&error, StartError::Fatal(fatal) if fatal.is_removal()), "{error}");
        let error = error.to_string();
        assert!(error.contains("removed from the cluster"), "{error}");
        assert!(error.contains("etcdctl member add"), "{error}");
        assert!(dir.path().join("member/removed").exists(), "it must not continue alone");
    }
}
