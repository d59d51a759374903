//! Warns about flags that do not have the effect that the operator may expect.

use std::collections::BTreeSet;
use std::path::Path;

use kvorum_member::pb::kvorumpb::MemberRecord;
use kvorum_member::startup::leftovers;
use kvorum_member::state::StateMachine;
use kvorum_member::state::members::Members;

use crate::config::{ClusterState, Config, Url};
use crate::server::member::settings::bootstrap;

/// Compares the flags with the member that was opened or created.
pub(super) fn warn_of_flags(config: &Config, state: &StateMachine, is_new: bool) {
    // Only a joining member starts without the first entry.
    let joins = state.applied().index == 0;
    if config.initial_snapshot.is_some() && (joins || !is_new) {
        tracing::warn!(
            data_dir = %config.data_dir.display(),
            "ignored --initial-snapshot, because this member has data or joins a cluster. To start from \
             the file, use a new --data-dir and --initial-cluster-state=new"
        );
    }
    if is_new && !joins && config.force_new_cluster && config.initial_snapshot.is_none() {
        tracing::warn!(
            data_dir = %config.data_dir.display(),
            "--force-new-cluster creates an empty cluster because the data directory has no data. \
             If you expected data, check --data-dir"
        );
    }
    let members = state.members();
    if !is_new {
        warn_of_other_cluster(config, members);
        warn_of_unlisted_members(config, members);
    }
    // A forced member has yet to apply the removal of the others.
    let has_others = (joins || !is_new) && members.records().len() > 1 && !config.force_new_cluster;
    let Some(member) = members.get(state.member_id()).filter(|_| has_others) else { return };
    let advertised: BTreeSet<&str> =
        config.initial_advertise_peer_urls.iter().map(|url| url.as_str()).collect();
    let known: BTreeSet<&str> = member.peer_urls.iter().map(String::as_str).collect();
    if known != advertised && !config.adds_itself() {
        let command = format!("etcdctl member update {:x} --peer-urls=…", member.id);
        tracing::warn!(
            ?known,
            ?advertised,
            "ignored --initial-advertise-peer-urls: the other members use the peer URLs that are \
             stored in the cluster. If this member's address has changed, run: {command}. If the cluster has \
             no majority without this member, first let it listen at the stored URLs, or start another \
             member once with --force-new-cluster and add this one again"
        );
    }
}

/// For a node without data. Blocks.
pub(super) fn warn_of_member_beside(data_dir: &Path) {
    let Some(found) = leftovers::member_beside(data_dir) else { return };
    tracing::warn!(
        found = %found.display(),
        data_dir = %data_dir.display(),
        "the data directory is empty, and the member beside it is not used. If that has the data that you expect, for \
         example from a restore, stop all servers, move their data directories away, and restore into --data-dir itself"
    );
}

/// Warns if `--initial-cluster` describes another cluster than the one in the data directory. The
/// flag only matters at the first start, and it need not match the current members: there is no
/// warning if the flag has not changed since the first start, or if members were added or removed
/// since.
fn warn_of_other_cluster(config: &Config, members: &Members) {
    // The default value of `--initial-cluster`.
    let own_urls: BTreeSet<&Url> = config.initial_advertise_peer_urls.iter().collect();
    if let [(name, urls)] = config.initial_cluster.iter().collect::<Vec<_>>()[..]
        && *name == config.name
        && urls.iter().collect::<BTreeSet<_>>() == own_urls
    {
        return;
    }
    let told: Vec<(String, Vec<String>)> = bootstrap(config).initial_cluster;
    let founded = Members::bootstrap(&told, &config.initial_cluster_token);
    let records = members.records();
    // For a member that joined, `--initial-cluster` may have other host names for the same
    // addresses.
    let joined = config.initial_cluster_state != ClusterState::New;
    let is_known = |told: &MemberRecord| {
        let is_same = |known: &MemberRecord| {
            let has = |url: &String| known.peer_urls.contains(url);
            joined && known.name == told.name || told.peer_urls.iter().any(has)
        };
        records.iter().any(is_same)
    };
    if founded.cluster_id() == members.cluster_id()
        || !members.removed().is_empty()
        || founded.records().iter().all(is_known)
    {
        return;
    }
    let text = |members: &[MemberRecord]| {
        let urls = members.iter().flat_map(|member| {
            member.peer_urls.iter().map(move |url| format!("{}={url}", member.name))
        });
        // Sort by name, as in the flag.
        urls.collect::<BTreeSet<_>>().into_iter().collect::<Vec<_>>().join(",")
    };
    let add = if config.adds_itself() {
        "start its server with an empty data directory"
    } else {
        "use `etcdctl member add`"
    };
    tracing::warn!(
        initial_cluster = text(&founded.records()),
        members = text(&records),
        data_dir = %config.data_dir.display(),
        "ignored --initial-cluster: it names other members than the data directory. To add a \
         member to this cluster, {add}. To create a new cluster from \
         --initial-cluster, stop the server and move the data directory away"
    );
}

/// With `auto`, a shorter list removes no member. Those that were left out still count for the majority.
fn warn_of_unlisted_members(config: &Config, members: &Members) {
    let is_auto = config.initial_cluster_state == ClusterState::Auto && config.join.is_empty();
    if !is_auto || config.initial_cluster.is_empty() {
        return;
    }
    let listed_urls: Vec<&str> =
        config.initial_cluster.values().flatten().map(Url::as_str).collect();
    for member in members.records() {
        let is_listed = config.initial_cluster.contains_key(&member.name)
            || member.peer_urls.iter().any(|url| listed_urls.contains(&url.as_str()));
        if !is_listed && !member.is_learner && members.records().len() > 1 {
            tracing::warn!(
                member = member.name,
                "--initial-cluster lacks a member of the cluster, which still counts for the majority. Give all \
                 servers the same list, or run: etcdctl member remove {:x}",
                member.id
            );
        }
    }
}
