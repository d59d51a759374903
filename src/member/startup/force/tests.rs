use super::*;
use crate::log::{BOOTSTRAP, Identity, LogId, MemoryDisk, MemoryLog};
use crate::pb::kvorumpb::MemberRecord;
use crate::state::members::Members;

const THIS: u64 = 1;
const OTHERS: [u64; 2] = [2, 3];
const NEW: u64 = 4;

fn member(id: u64, is_learner: bool) -> MemberRecord {
    MemberRecord {
        id,
        peer_urls: vec![format!("http://{id}:2380")],
        is_learner,
        ..MemberRecord::default()
    }
}

fn state(members: Vec<MemberRecord>) -> StateMachine {
    let members = Members::restore(7, members, Vec::new());
    StateMachine::bootstrap(THIS, members, "3.7.0".to_owned())
}

pub(super) fn three() -> StateMachine {
    state([THIS, 2, 3].map(|id| member(id, false)).into())
}

fn put(index: u64) -> Entry {
    let data = format!("put {index}").into();
    Entry { index, term: 2, kind: 0, data, context: Default::default() }
}

fn change(index: u64, change: Change) -> Entry {
    let change = MemberChange { change: Some(change), ..MemberChange::default() };
    let command = Command { request: Some(Request::MemberChange(change)), ..Command::default() };
    let of_raft = raft::Change::AddLearner(NEW);
    change_entry(LogId { index, term: 2 }, of_raft, command.encode_to_vec()).expect("it encodes")
}

/// The disk of a member of a new cluster whose log has these entries.
pub(super) fn disk(entries: &[Entry], commit: u64) -> MemoryDisk {
    let disk = MemoryDisk::new(Identity { cluster_id: 7, member_id: THIS });
    let (mut log, _) = MemoryLog::open(&disk);
    log.install(BOOTSTRAP, HardState::of_start(BOOTSTRAP)).expect("installs");
    let hard_state = HardState { term: 3, vote: 2, commit };
    log.append(entries, Some(hard_state)).expect("appends");
    log.sync().expect("syncs");
    disk
}

/// Runs `--force-new-cluster` and returns what the next start reads from the log.
pub(super) fn forced(state: &mut StateMachine, disk: &MemoryDisk) -> Result<Recovered, ForceError> {
    let (mut log, mut recovered) = MemoryLog::open(disk);
    remove_other_members(state, &mut log, &mut recovered, SystemTime::now())?;
    drop(log);
    let (_, found) = MemoryLog::open(disk);
    assert_eq!(found, recovered, "what the start goes on with is on disk");
    Ok(found)
}

/// The membership changes in the log from index `from` on.
fn changes(recovered: &Recovered, from: u64) -> Vec<Change> {
    let entries = recovered.entries.iter().filter(|entry| entry.index >= from);
    entries.filter_map(member_change).map(|logged| logged.change).collect()
}

#[test]
fn the_others_are_removed_behind_the_whole_log() {
    // The newest entries were acknowledged after the commit index was last written.
    let disk = disk(&[put(2), put(3), put(4)], 2);
    let found = forced(&mut three(), &disk).expect("goes on alone");
    let data: Vec<_> = found.entries.iter().map(|entry| &entry.data).collect();
    assert_eq!([data[0], data[2], data[3]], ["put 2", "put 3", "put 4"]);
    assert_eq!(changes(&found, 6), OTHERS.map(Change::Remove));
    assert_eq!(found.hard_state, HardState { term: 3, vote: 2, commit: 7 });
    let places: Vec<_> = found.entries.iter().map(|entry| (entry.index, entry.term)).collect();
    assert_eq!(places, [(2, 2), (3, 2), (4, 2), (5, 2), (6, 3), (7, 3)]);
    let jump = Command::decode(data[1].clone()).expect("a command");
    assert!(matches!(jump.request, Some(Request::Jump(_))), "{jump:?}");
}

#[test]
fn a_second_forced_start_changes_nothing() {
    let disk = disk(&[put(2)], 2);
    let first = forced(&mut three(), &disk).expect("goes on alone");
    assert_eq!(forced(&mut three(), &disk).expect("goes on alone"), first);
}

#[test]
fn a_log_without_entries_will_do() {
    let found = forced(&mut three(), &disk(&[], 1)).expect("goes on alone");
    assert_eq!(changes(&found, 0), OTHERS.map(Change::Remove));
    assert_eq!((found.start, found.hard_state.commit), (BOOTSTRAP, 4));
}

#[test]
fn members_that_the_log_is_yet_to_add_are_removed_too() {
    let disk = disk(&[change(2, Change::Add(member(NEW, true)))], 1);
    let found = forced(&mut three(), &disk).expect("goes on alone");
    assert_eq!(changes(&found, 4), [2, 3, NEW].map(Change::Remove));
}

#[test]
fn a_learner_votes_before_the_last_voter_is_gone() {
    let mut state = state(vec![member(THIS, true), member(2, false)]);
    let found = forced(&mut state, &disk(&[], 1)).expect("goes on alone");
    assert_eq!(changes(&found, 0), [Change::Promote(THIS), Change::Remove(2)]);
}

#[test]
fn one_that_is_alone_already_is_left_as_it_is() {
    let mut state = state(vec![member(THIS, false)]);
    let disk = disk(&[put(2), put(3)], 2);
    let before = MemoryLog::open(&disk).1;
    assert_eq!(forced(&mut state, &disk).expect("goes on alone"), before);
}

#[test]
fn its_own_removal_counts_only_if_it_was_committed() {
    let entries = [put(2), change(3, Change::Remove(THIS)), put(4)];
    let found = forced(&mut three(), &disk(&entries, 2)).expect("goes on alone");
    assert_eq!(found.entries.first(), Some(&put(2)));
    assert_eq!(changes(&found, 3), OTHERS.map(Change::Remove));

    let error = forced(&mut three(), &disk(&entries, 3)).expect_err("it was removed");
    assert!(matches!(error, ForceError::Removed(THIS)), "{error}");
    let mut state = state(vec![member(2, false)]);
    let error = forced(&mut state, &disk(&[], 1)).expect_err("it was removed");
    assert!(matches!(error, ForceError::Removed(THIS)), "{error}");
}

#[test]
fn one_that_never_had_data_cannot_go_on() {
    let members = vec![member(THIS, true), member(2, false)];
    let mut state = StateMachine::joining(THIS, 7, members, "3.7.0".to_owned());
    let disk = MemoryDisk::new(Identity { cluster_id: 7, member_id: THIS });
    let error = forced(&mut state, &disk).expect_err("there is nothing");
    assert!(matches!(error, ForceError::NoData(THIS)), "{error}");
}
