//! Each row of the table. The nodes are `m1`, `m2`, …, their URLs `u1`, `u2`, … and their member IDs 1, 2, …. The one
//! that starts is `m1`.

use super::inputs::Founder;
use super::other_cluster::is_part_of;
use super::outcome::{CLOSED_PEER_TIMEOUT, SILENT_PEER_TIMEOUT};
use super::*;
use crate::log::Identity;
use crate::pb::kvorumpb::responder::Content;
use crate::pb::kvorumpb::{MemberRecord, MembersResponse, Responder};
use crate::peer::directories::{DirectoryIds, KnownDirectories, Stored, Usage};

const IDENTITY: Identity = Identity { cluster_id: 7, member_id: 1 };
const THREE: [u64; 3] = [1, 2, 3];
/// The directories of a cluster that has run.
const KNOWN: &str = "1=a,2=b,3=c";

fn node(id: u64) -> Node {
    Node { name: format!("m{id}"), urls: vec![format!("u{id}")] }
}

fn flags(mode: Mode, listed: &[u64]) -> Flags {
    let others = listed[1..].iter().copied().map(node).collect();
    let founder = Some(Founder { identity: IDENTITY, first_index: 1, snapshot_id: None });
    Flags {
        mode,
        is_forced: false,
        has_wal_dir: false,
        has_discovery: false,
        default_urls: vec!["default".to_owned()],
        own: node(1),
        others,
        founder,
    }
}

fn forced(mode: Mode, listed: &[u64]) -> Flags {
    Flags { is_forced: true, ..flags(mode, listed) }
}

fn records(ids: &[u64]) -> Vec<MemberRecord> {
    let record = |&id: &u64| {
        let Node { name, urls } = node(id);
        MemberRecord { id, name, peer_urls: urls, ..Default::default() }
    };
    ids.iter().map(record).collect()
}

fn own(members: &[u64], directories: &str, usage: Usage) -> OwnMember {
    let stored = Stored { ids: DirectoryIds::parse(directories).unwrap(), usage };
    let cluster = OwnCluster {
        identity: IDENTITY,
        members: records(members),
        directories: KnownDirectories::new(1, 0, stored),
        content: Content::Keys,
    };
    OwnMember {
        cluster,
        committed_members: records(members),
        applied_index: 9,
        begins_with_restore: false,
        has_run: true,
        last_removed: None,
        forced_with_urls: None,
    }
}

fn used(members: &[u64], directories: &str) -> Directory {
    Directory::Member(own(members, directories, Usage::Used))
}

fn restored(members: &[u64], usage: Usage) -> Directory {
    Directory::Member(OwnMember { begins_with_restore: true, ..own(members, "1=f", usage) })
}

/// The answer of a node without data, which has the same flags.
fn empty(id: u64) -> Answer {
    let flags = Flags { own: node(id), ..flags(Mode::Auto, &THREE) };
    Answer { url: format!("u{id}"), cluster: flags.answer(&Directory::Empty), ..Answer::default() }
}

/// The answer of a running member.
fn member(id: u64, members: &[u64], directories: &str) -> Answer {
    let mut answer = empty(id);
    answer.cluster.members = records(members);
    answer.cluster.applied_index = 9;
    answer.directories = DirectoryIds::parse(directories).unwrap();
    with_responder(answer, |responder| responder.member_id = id)
}

fn with(mut answer: Answer, change: impl FnOnce(&mut MembersResponse)) -> Answer {
    change(&mut answer.cluster);
    answer
}

fn with_responder(answer: Answer, change: impl FnOnce(&mut Responder)) -> Answer {
    with(answer, |cluster| change(cluster.responder.as_mut().unwrap()))
}

fn of_other_cluster(answer: Answer) -> Answer {
    with(answer, |cluster| cluster.cluster_id = 8)
}

fn published(answer: Answer) -> Answer {
    with(answer, |cluster| cluster.members[0].client_urls = vec!["http://a:2379".to_owned()])
}

/// The same answer at the address of the node `id`.
fn at(id: u64, answer: Answer) -> Answer {
    Answer { url: format!("u{id}"), ..answer }
}

fn decided(flags: &Flags, directory: &Directory, received: Vec<Answer>) -> Decision {
    let added_id = Some(IDENTITY.member_id);
    let answers = Answers { received, added_id, ..Answers::default() };
    decide(flags, directory, &answers)
}

fn waits_for(id: u64, objection: Objection) -> Decision {
    Decision::Wait(vec![(node(id).name, objection)])
}

fn joins(ids: &[u64], cluster_id: u64) -> Decision {
    Decision::Join { urls: ids.iter().flat_map(|id| node(*id).urls).collect(), cluster_id }
}

fn refuses_for(id: u64) -> Decision {
    Decision::Refuse(Refusal::OtherCluster(format!("u{id}")))
}

#[test]
fn with_etcds_flags_an_empty_node_is_refused_if_it_has_run_or_another_cluster_has() {
    use Decision::{Create, Refuse, StartAsAdded};
    let running = member(2, &THREE, "2=b,3=c");
    let first_state = |index| with(member(2, &THREE, ""), |cluster| cluster.applied_index = index);
    let with_other_ids =
        with(of_other_cluster(running.clone()), |cluster| cluster.members[0].id = 11);
    let url = || "u2".to_owned();
    for (mode, answer, expected) in [
        (Mode::New, None, Create),
        (Mode::New, Some(running.clone()), Create),
        (Mode::New, Some(published(running.clone())), Refuse(Refusal::Emptied(1))),
        (Mode::New, Some(member(2, &[2, 3], "")), Refuse(Refusal::Removed(1))),
        (
            Mode::New,
            Some(of_other_cluster(member(2, &[2, 3], ""))),
            Refuse(Refusal::NotAdded(url())),
        ),
        (Mode::New, Some(of_other_cluster(running.clone())), Refuse(Refusal::Added(url()))),
        (Mode::New, Some(of_other_cluster(first_state(1))), Create),
        (Mode::New, Some(published(with_other_ids)), Refuse(Refusal::Emptied(11))),
        (Mode::New, Some(first_state(2)), waits_for(2, Objection::Restored)),
        (Mode::Existing, Some(running.clone()), StartAsAdded(1, running.cluster.clone())),
        (Mode::Existing, Some(published(running.clone())), Refuse(Refusal::Emptied(1))),
        (Mode::Existing, Some(empty(2)), Refuse(Refusal::NoPeerAnswered)),
        (Mode::Join, None, joins(&[2, 3], 0)),
    ] {
        let decision = decided(&flags(mode, &THREE), &Directory::Empty, Vec::from_iter(answer));
        assert_eq!(decision, expected, "{mode:?}");
    }
    let unlisted = Flags { founder: None, ..flags(Mode::New, &THREE) };
    assert_eq!(decided(&unlisted, &Directory::Empty, vec![]), Refuse(Refusal::NotListed));
}

#[test]
fn with_auto_a_member_whose_removal_is_in_a_log_is_not_created() {
    let late = |id| member(id, &THREE, "2=b,3=c");
    for (removed, expected) in [(1, joins(&[2, 3], IDENTITY.cluster_id)), (3, Decision::Create)] {
        let removing = with_responder(late(2), |responder| responder.last_removed = removed);
        let answers = vec![removing, late(3)];
        assert_eq!(decided(&flags(Mode::Auto, &THREE), &Directory::Empty, answers), expected);
    }
}

#[test]
fn with_auto_a_cluster_is_created_only_if_no_node_can_have_data_that_it_would_lack() {
    use Decision::Create;
    use Objection::{HasData, OnlyJoins, OtherCluster, OtherFlags, Silent};
    let running = |id| member(id, &THREE, KNOWN);
    let late = |id| member(id, &THREE, "2=b,3=c");
    let unused = |index| with(member(2, &THREE, ""), |cluster| cluster.applied_index = index);
    let restores = with(empty(2), |cluster| cluster.applied_index = 2);
    let only_joins = with(empty(3), |cluster| cluster.cluster_id = 0);
    for (case, answers, expected) in [
        ("all are empty", vec![empty(2), empty(3)], Create),
        ("one was first", vec![unused(1), empty(3)], Create),
        ("this one is late", vec![late(2), late(3)], Create),
        ("one is silent", vec![empty(2)], waits_for(3, Silent)),
        ("one was first, one is silent", vec![unused(1)], waits_for(3, Silent)),
        ("the silent one may know this one", vec![late(2)], joins(&[2], 7)),
        ("this one has voted", vec![late(2), running(3)], joins(&[2, 3], 7)),
        ("this one has published", vec![published(late(2)), empty(3)], joins(&[2], 7)),
        ("the majority is lost", vec![empty(2), running(3)], joins(&[3], 7)),
        ("the list has grown", vec![of_other_cluster(late(2)), empty(3)], joins(&[2], 8)),
        ("one was restored", vec![unused(2), empty(3)], waits_for(2, HasData)),
        ("one will restore", vec![restores, empty(3)], waits_for(2, OtherFlags)),
        ("one has files", vec![empty(2), only_joins], waits_for(3, OnlyJoins)),
        ("another token", vec![empty(2), of_other_cluster(empty(3))], waits_for(3, OtherFlags)),
        (
            "two clusters",
            vec![running(2), member(3, &THREE, "1=a,3=d")],
            waits_for(3, OtherCluster),
        ),
    ] {
        let decision = decided(&flags(Mode::Auto, &THREE), &Directory::Empty, answers);
        assert_eq!(decision, expected, "{case}");
    }
}

#[test]
fn with_auto_no_member_is_created_from_another_snapshot_than_the_others() {
    use Decision::Create;
    let mut flags = flags(Mode::Auto, &THREE);
    flags.founder.as_mut().unwrap().snapshot_id = Some(5);
    let from = |id, answer| with_responder(answer, |responder| responder.initial_snapshot = id);
    let late = |id| member(id, &THREE, "2=b,3=c");
    for (case, answers, expected) in [
        ("all have the same", [from(5, empty(2)), from(5, empty(3))], Create),
        (
            "one has another",
            [from(5, empty(2)), from(6, empty(3))],
            waits_for(3, Objection::OtherSnapshot),
        ),
        ("one does not say", [from(5, empty(2)), empty(3)], Create),
        ("the others began with the same", [from(5, late(2)), late(3)], Create),
        ("the others began with another", [from(6, late(2)), late(3)], joins(&[2, 3], 7)),
    ] {
        assert_eq!(decided(&flags, &Directory::Empty, answers.into()), expected, "{case}");
    }
}

#[test]
fn an_answer_counts_only_for_the_node_that_gave_it() {
    use Decision::Create;
    let instead = |id| waits_for(3, Objection::OtherNode(node(id).name));
    let renamed = with_responder(empty(3), |responder| responder.name = "other".to_owned());
    let stranger = of_other_cluster(member(9, &[9], "9=f"));
    for (case, answers, expected) in [
        ("one has two addresses", vec![empty(2), at(3, empty(2))], instead(2)),
        ("this one has the address", vec![empty(2), at(3, empty(1))], instead(1)),
        ("another cluster has the address", vec![empty(2), at(3, stranger)], instead(9)),
        ("two have swapped", vec![at(2, empty(3)), at(3, empty(2))], Create),
        ("a member has moved", vec![at(2, member(3, &THREE, KNOWN))], joins(&[2], 7)),
        ("only the name differs", vec![empty(2), renamed], Create),
    ] {
        let decision = decided(&flags(Mode::Auto, &THREE), &Directory::Empty, answers);
        assert_eq!(decision, expected, "{case}");
    }
}

#[test]
fn with_auto_only_a_restored_member_waits_for_the_listed_nodes_that_are_not_its_peers() {
    use Decision::Restart;
    use Objection::{OtherFlags, OtherNode, Silent};
    let alone = || restored(&[1], Usage::Unused);
    let created = |usage| Directory::Member(own(&[1], "1=a", usage));
    let instead = waits_for(3, OtherNode("m2".to_owned()));
    for (case, directory, answers, expected) in [
        ("one is silent", alone(), vec![empty(2)], waits_for(3, Silent)),
        ("another has its address", alone(), vec![empty(2), at(3, empty(2))], instead),
        (
            "one has another token",
            alone(),
            vec![empty(2), of_other_cluster(empty(3))],
            waits_for(3, OtherFlags),
        ),
        ("the others are empty", alone(), vec![empty(2), empty(3)], Restart),
        ("the old cluster runs", alone(), vec![member(2, &THREE, KNOWN)], refuses_for(2)),
        ("two were restored", restored(&[1, 2], Usage::Unused), vec![], waits_for(3, Silent)),
        ("all were restored", restored(&THREE, Usage::Unused), vec![], Restart),
        ("it was forced since", restored(&[1], Usage::Used), vec![], Restart),
        ("a cluster of one grows", created(Usage::Alone), vec![], Restart),
        ("it was created on port 0", created(Usage::Unused), vec![], Restart),
        ("a member was removed", used(&[1, 2], KNOWN), vec![], Restart),
    ] {
        assert_eq!(decided(&flags(Mode::Auto, &THREE), &directory, answers), expected, "{case}");
    }
    for mode in [Mode::New, Mode::Existing, Mode::Join] {
        assert_eq!(decided(&flags(mode, &THREE), &alone(), vec![]), Restart, "{mode:?}");
    }
}

#[test]
fn a_cluster_of_one_serves_unless_a_listed_node_has_another_store() {
    use Decision::{Force, Restart};
    let alone = Directory::Member(own(&[1], "1=a", Usage::Alone));
    let other = || of_other_cluster(member(2, &[2], "2=b"));
    let without_keys = with_responder(other(), |responder| responder.set_content(Content::Users));
    let copy = with_responder(member(2, &[1], "1=a"), |responder| responder.member_id = 1);
    let renamed = Flags { founder: None, ..flags(Mode::New, &[1, 2]) };
    let itself = at(2, member(1, &[1], "1=a"));
    let joining =
        Flags { others: vec![Node { name: String::new(), ..node(2) }], ..flags(Mode::Join, &[1]) };
    let new = || flags(Mode::New, &THREE);
    for (case, flags, answers, expected) in [
        ("it will grow", new(), vec![], Restart),
        ("it has another name", renamed, vec![other()], Restart),
        ("it reaches itself", joining.clone(), vec![itself], Restart),
        ("it is forced", forced(Mode::New, &THREE), vec![], Force),
        ("another cluster runs", new(), vec![other()], refuses_for(2)),
        ("it is forced beside that", forced(Mode::New, &THREE), vec![other()], refuses_for(2)),
        ("a copy of it runs", new(), vec![copy], refuses_for(2)),
        (
            "an empty store runs",
            new(),
            vec![without_keys.clone()],
            waits_for(2, Objection::EmptyStore),
        ),
        ("it is to join that", joining, vec![without_keys], refuses_for(2)),
    ] {
        assert_eq!(decided(&flags, &alone, answers), expected, "{case}");
    }
}

#[test]
fn with_discovery_only_a_standalone_member_from_default_flags_is_refused() {
    for (default_url, usage, expected) in [
        ("u1", Usage::Alone, Decision::Refuse(Refusal::Standalone)),
        ("u1", Usage::Used, Decision::Restart),
        ("another", Usage::Alone, Decision::Restart),
    ] {
        let (default_urls, own_node) = (vec![default_url.to_owned()], node(9));
        let flags =
            Flags { has_discovery: true, default_urls, own: own_node, ..flags(Mode::New, &[1]) };
        let decision = decided(&flags, &Directory::Member(own(&[1], "1=a", usage)), vec![]);
        assert_eq!(decision, expected, "{default_url} {usage:?}");
    }
}

#[test]
fn a_restore_without_flags_that_has_served_keeps_serving() {
    let flags = Flags { default_urls: node(1).urls, own: node(9), ..flags(Mode::New, &THREE) };
    for (has_run, expected) in
        [(false, Decision::Refuse(Refusal::RestoredWithoutFlags)), (true, Decision::Restart)]
    {
        let own =
            OwnMember { begins_with_restore: true, has_run, ..own(&[1], "1=a", Usage::Unused) };
        assert_eq!(decided(&flags, &Directory::Member(own), vec![]), expected);
    }
}

#[test]
fn a_member_that_has_yet_to_catch_up_does_not_stop_for_a_node_with_old_data() {
    let own =
        OwnCluster { content: Content::Nothing, ..own(&[1, 2, 3], "1=a,2=b", Usage::Used).cluster };
    let old = of_other_cluster(member(3, &THREE, "3=f"));
    let peer = |content| with_responder(member(2, &THREE, "2=b"), |it| it.set_content(content));
    for (peer, expected) in [
        (peer(Content::Keys), None),
        (peer(Content::Nothing), Some(Refusal::DataElsewhere("u3".to_owned()))),
    ] {
        let answers = Answers { received: vec![peer, old.clone()], ..Answers::default() };
        assert_eq!(running::reason_to_stop(&flags(Mode::New, &THREE), &own, &answers), expected);
    }
}

#[test]
fn a_second_forced_start_in_a_row_asks_the_stored_peers_and_waits_for_them() {
    use Decision::{Force, Restart};
    let forced_with_urls = Some(vec!["advertised".to_owned()]);
    let directory =
        Directory::Member(OwnMember { forced_with_urls, ..own(&[1, 2], "1=a,2=b", Usage::Used) });
    let flags = forced(Mode::New, &[1]);
    assert_eq!(nodes_to_ask(&flags, &directory)[0].urls, ["u2"]);
    let peer = || vec![member(2, &[1, 2], "1=a,2=b")];
    let from_before_the_first = vec![member(2, &THREE, "1=f,2=b,3=c")];
    let waits = || waits_for(2, Objection::MayHaveLaterWrites);
    let (short, long) = (CLOSED_PEER_TIMEOUT, SILENT_PEER_TIMEOUT);
    for (case, received, waited, closed_for, expected) in [
        ("the peer runs", peer(), long, None, Restart),
        ("its machine is silent", vec![], long / 2, None, waits()),
        ("its machine has just booted", vec![], long / 2, Some(short / 2), waits()),
        ("it is stopped", vec![], short, Some(short), Force),
        ("its machine is gone", vec![], long, None, Force),
        ("an old member has its address", from_before_the_first, long, None, Force),
    ] {
        let closed_for = closed_for.map(|time| ("u2".to_owned(), time)).into_iter().collect();
        let answers = Answers { received, waited, closed_for, ..Answers::default() };
        assert_eq!(decide(&flags, &directory, &answers), expected, "{case}");
    }
    for (url, expected) in [("advertised", Restart), ("of a copy", Force)] {
        let flags = Flags { own: Node { urls: vec![url.to_owned()], ..node(1) }, ..flags.clone() };
        assert_eq!(decided(&flags, &directory, peer()), expected, "{url}");
    }
}

#[test]
fn the_first_forced_start_removes_peers_that_run() {
    for mode in [Mode::New, Mode::Existing, Mode::Join] {
        for answers in [vec![], vec![member(2, &THREE, KNOWN), member(3, &THREE, KNOWN)]] {
            let decision = decided(&forced(mode, &THREE), &used(&THREE, KNOWN), answers);
            assert_eq!(decision, Decision::Force, "{mode:?}");
        }
    }
}

#[test]
fn with_auto_a_node_starts_as_an_added_voter_only_if_that_has_never_run() {
    let adding = |id, members, directories| {
        with(of_other_cluster(member(id, members, directories)), |cluster| {
            cluster.members[0].name.clear();
        })
    };
    let of_two = || adding(2, &[1, 2], "2=b");
    let of_three = |id| adding(id, &THREE, "2=b,3=c");
    let as_added = |answer: Answer| Decision::StartAsAdded(1, answer.cluster);
    let learner = with(of_two(), |cluster| cluster.members[0].is_learner = true);
    let removing = with_responder(of_two(), |responder| responder.last_removed = 1);
    for (case, answers, expected) in [
        ("the quorum needs it", vec![of_two()], as_added(of_two())),
        ("all members answer", vec![of_three(2), of_three(3)], as_added(of_three(3))),
        ("a silent member may know it", vec![of_three(2)], joins(&[2], 8)),
        ("it has voted", vec![adding(2, &THREE, KNOWN), of_three(3)], joins(&[2, 3], 8)),
        ("it has published", vec![published(of_two())], joins(&[2], 8)),
        ("it is being removed", vec![removing], joins(&[2], 8)),
        ("it is a learner", vec![learner], joins(&[2], 8)),
    ] {
        let decision = decided(&flags(Mode::Auto, &THREE), &Directory::Empty, answers);
        assert_eq!(decision, expected, "{case}");
    }
}

#[test]
fn members_that_were_forced_separately_are_different_clusters() {
    let directory = used(&[1], "1=f,2=b,3=c");
    let old = |id| member(id, &THREE, KNOWN);
    let grown = || member(2, &[2, 4], "1=a,2=e,3=c");
    for (case, answers, expected) in [
        ("its old peers run", vec![old(2), old(3)], Decision::Restart),
        ("another one was forced", vec![member(2, &[2], "1=a,2=e,3=c")], refuses_for(2)),
        (
            "that has grown again",
            vec![with_responder(grown(), |it| it.has_leader = true)],
            refuses_for(2),
        ),
        ("a member that never knew this one runs", vec![grown()], Decision::Restart),
        ("a leftover runs", vec![member(2, &THREE, "2=b,3=d")], Decision::Restart),
    ] {
        assert_eq!(decided(&flags(Mode::Auto, &THREE), &directory, answers), expected, "{case}");
    }
}

#[test]
fn the_removed_learner_of_an_interrupted_join_is_discarded() {
    let mut learner = own(&THREE, "1=a", Usage::Unused);
    learner.committed_members[0].is_learner = true;
    learner.committed_members[0].name.clear();
    let (directory, auto) = (Directory::Member(learner), flags(Mode::Auto, &THREE));
    assert_eq!(interrupted_join(&auto, &directory), Some(1));
    assert_eq!(interrupted_join(&auto, &used(&THREE, KNOWN)), None);
    assert_eq!(interrupted_join(&flags(Mode::Existing, &THREE), &directory), None);
    assert_eq!(interrupted_join(&Flags { has_wal_dir: true, ..auto.clone() }, &directory), None);
    let removed = Answers { was_removed: true, ..Answers::default() };
    assert_eq!(decide(&auto, &directory, &removed), Decision::Discard);
    assert_eq!(decide(&auto, &directory, &Answers::default()), Decision::Restart);
}

#[test]
fn a_member_does_not_ask_its_peers() {
    let asked = |flags: Flags| {
        let nodes = nodes_to_ask(&flags, &used(&[1, 2], KNOWN));
        Vec::from_iter(nodes.into_iter().map(|node| node.name.clone()))
    };
    assert_eq!(asked(flags(Mode::Auto, &THREE)), ["m3"]);
    assert_eq!(asked(flags(Mode::New, &THREE)), [""; 0]);
}

#[test]
fn a_member_with_peers_gives_way_only_to_a_larger_cluster_that_lists_it() {
    for (case, ours, theirs, expected) in [
        ("this node was restored", &[1][..], &[1, 2, 3][..], true),
        ("two of five were restored", &[1, 2], &[1, 2, 3, 4, 5], true),
        ("a peer has lost its directory", &[1, 2, 3], &[2], false),
        ("two peers have lost their directories", &[1, 2, 3], &[1, 2, 3], false),
        ("a removed node has a cluster of its own", &[1, 2, 3], &[4], false),
    ] {
        let own = own(ours, "", Usage::Used).cluster;
        assert_eq!(is_part_of(&own, &records(theirs)), expected, "{case}");
    }
}
