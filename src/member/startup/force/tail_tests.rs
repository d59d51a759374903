//! The entries after the commit index keep their outcomes, and their writes get revisions after the jump.

use super::tests::{disk, forced, three};
use super::*;
use crate::mvcc::CLOCK_REVISION_MIN;
use crate::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use crate::pb::etcdserverpb::request_op::Request as Operation;
use crate::pb::etcdserverpb::{
    AuthRoleAddRequest, CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest,
    PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use crate::pb::kvorumpb::{AuthChange, AutoCompact, LeaseExpire, auth_change};
use crate::random::Rng;
use crate::state::{Effects, protocol};

const KEYS: [&str; 3] = ["a", "b", "c"];
/// The term of the entries, which is before the member's current term.
const TERM: u64 = 2;

fn put(key: &'static str, value: usize, lease: i64) -> PutRequest {
    PutRequest { key: key.into(), value: value.to_string().into(), lease, ..PutRequest::default() }
}

/// A transaction that compares and reads revisions up to `revision_max`, and writes if both succeed.
fn txn(rng: &mut Rng, value: usize, revision_max: i64) -> TxnRequest {
    let revision = rng.between(0, revision_max);
    let (target, target_union) = match rng.below(2) {
        0 => (CompareTarget::Mod, TargetUnion::ModRevision(revision)),
        _ => (CompareTarget::Create, TargetUnion::CreateRevision(revision)),
    };
    let results = [CompareResult::Equal, CompareResult::Less, CompareResult::Greater];
    let compare = Compare {
        result: rng.pick(&results).into(),
        target: target.into(),
        key: rng.pick(&KEYS).into(),
        target_union: Some(target_union),
        ..Compare::default()
    };
    let revision = rng.between(0, revision_max);
    let read = RangeRequest { key: "a".into(), revision, ..RangeRequest::default() };
    let operations = match rng.below(4) {
        0 => vec![Operation::RequestTxn(txn(rng, value, revision_max))],
        _ => vec![
            Operation::RequestRange(read),
            Operation::RequestPut(put(rng.pick(&KEYS), value, 0)),
        ],
    };
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) });
    TxnRequest { compare: vec![compare], success: success.collect(), failure: Vec::new() }
}

/// A request for a store at `revision`. It can name a future revision.
fn request(rng: &mut Rng, value: usize, revision: i64) -> Request {
    let lease = rng.between(1, 2);
    let term = rng.pick(&[TERM, TERM - 1]);
    match rng.below(14) {
        0 => Request::Put(put(rng.pick(&KEYS), value, lease)),
        1 => Request::DeleteRange(DeleteRangeRequest {
            key: rng.pick(&KEYS).into(),
            ..Default::default()
        }),
        2 => Request::LeaseGrant(LeaseGrantRequest { id: lease, ttl: 60 }),
        3 => Request::LeaseExpire(LeaseExpire { term, ids: vec![lease] }),
        4 => Request::Compaction(CompactionRequest {
            revision: rng.between(1, revision + 1),
            physical: false,
        }),
        5 => Request::AutoCompact(AutoCompact { term, revision: rng.between(1, revision + 1) }),
        6 => {
            let role = auth_change::Change::RoleAdd(AuthRoleAddRequest {
                name: rng.pick(&KEYS).to_owned(),
            });
            Request::Auth(AuthChange { change: Some(role) })
        }
        7..=9 => Request::Put(put(rng.pick(&KEYS), value, 0)),
        _ => Request::Txn(txn(rng, value, revision + 1)),
    }
}

fn apply(state: &mut StateMachine, entries: &[Entry]) {
    for entry in entries {
        let command = protocol::decode(raft::command(entry).expect("a command")).expect("known");
        let id = LogId { index: entry.index, term: entry.term };
        drop(state.apply(id, command, &mut Effects::default()));
    }
}

/// All that clients can see of a state, with each revision passed through `number`.
fn contents(state: &StateMachine, number: impl Fn(i64) -> i64) -> String {
    let store = state.store();
    let keys = KEYS.map(|key| {
        let found = store.get(key.as_bytes(), store.revision())?;
        let kv = crate::pb::mvccpb::KeyValue::decode(found.kv.in_memory()?.clone()).expect("a key");
        Some((kv.value, kv.version, kv.lease, number(kv.create_revision), number(kv.mod_revision)))
    });
    let leases = [1, 2].map(|id| state.lessor().exists(id));
    let revisions = [store.next_revision(), store.compact_revision()].map(number);
    format!("{keys:?} {leases:?} {revisions:?} {:?}", state.auth().rows())
}

#[test]
fn the_tail_keeps_its_outcomes_and_none_of_its_revisions() {
    for seed in 0..2000 {
        let mut rng = Rng::new(seed);
        let mut original = three();
        let mut entries = Vec::new();
        for value in 0..16 {
            let id = LogId { index: original.applied().index + 1, term: TERM };
            let request = request(&mut rng, value, original.store().revision());
            entries.push(raft::normal_entry(id, own_command(request)));
            apply(&mut original, &entries[value..]);
        }
        // The checkpoint can be behind or ahead of the commit index in the log.
        let (in_checkpoint, stored_commit) = (rng.below(12), rng.below(12));
        let state_after = |count: usize| {
            let mut state = three();
            apply(&mut state, &entries[..count]);
            state
        };
        let last_certain = state_after(in_checkpoint.max(stored_commit)).store().revision();

        let disk = disk(&entries, entries[stored_commit].index - 1);
        let found = forced(&mut state_after(in_checkpoint), &disk).expect("goes on alone");
        let mut state = state_after(in_checkpoint);
        apply(&mut state, &found.entries[in_checkpoint..]);

        let jump = state.store().last_jump();
        assert!(
            jump.after == last_certain && jump.next > CLOCK_REVISION_MIN,
            "seed {seed}: {jump:?}"
        );
        let renumbered = |revision| {
            if revision > last_certain { revision - last_certain - 1 + jump.next } else { revision }
        };
        assert_eq!(
            contents(&state, |revision| revision),
            contents(&original, renumbered),
            "seed {seed}"
        );
    }
}
