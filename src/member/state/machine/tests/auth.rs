//! Users and roles in the state machine.

use std::collections::BTreeMap;

use super::*;
use crate::pb::etcdserverpb::AuthRoleRevokePermissionRequest;
use crate::pb::kvorumpb::auth_change;
use crate::state::AuthRow;
use crate::state::auth::store::tests::history;

/// Wherever deltas end, their rows and the token key restore equal users and roles. The history
/// removes some of them.
#[test]
fn users_and_roles_survive_a_delta() {
    for deltas in [1, 2, 3, 100] {
        let (mut member, mut stored) = (Member::new(), BTreeMap::new());
        member.state.take_delta();
        for (number, request) in history().into_iter().enumerate() {
            member.done(request);
            assert!(!member.state.dirty().is_empty());
            if number % deltas == 0 {
                stored.extend(member.state.take_delta().dirty.auth);
            }
        }
        let Delta { head, members, dirty } = member.state.take_delta();
        stored.extend(dirty.auth);
        let rows = stored
            .into_iter()
            .filter_map(|((table, key), value)| value.map(|value| AuthRow { table, key, value }));
        let rows: Vec<AuthRow> = rows.collect();
        assert_eq!(rows, member.state.auth().rows());
        let auth = AuthStore::from_rows(&rows, head.token_key.clone()).unwrap();
        assert_eq!(&auth, member.state.auth());
        let (leases, store) = (Vec::new(), Store::new());
        let restored = StateMachine::restore(Restored { head, members, leases, auth, store });
        assert_eq!(restored.hash(), member.state.hash());
    }
}

#[test]
fn a_write_is_refused_if_users_or_roles_changed_before_it_is_applied() {
    let mut member = Member::new();
    history().into_iter().for_each(|request| drop(member.done(request)));
    let put = |member: &mut Member, key, auth_revision| {
        let identity = Some(Identity { user: "alice".to_owned(), auth_revision });
        member.index += 1;
        let entry = LogId { index: member.index, term: TERM };
        let command = Command { request: Some(put(key, 0)), identity, ..Command::default() };
        member.state.apply(entry, command, &mut member.effects).map(drop)
    };
    let proved = member.state.auth().revision();
    assert_eq!(put(&mut member, "k", proved), Ok(()));
    assert_eq!(put(&mut member, "a", proved), Err(Error::PermissionDenied));
    let revision = member.revision();
    let request = AuthRoleRevokePermissionRequest {
        role: "editor".to_owned(),
        key: "k".into(),
        ..Default::default()
    };
    let change = Some(auth_change::Change::RoleRevokePermission(request));
    member.done(Request::Auth(AuthChange { change }));
    assert_eq!(put(&mut member, "k", proved), Err(Error::AuthOldRevision));
    assert_eq!(put(&mut member, "k", proved + 1), Err(Error::PermissionDenied));
    assert_eq!(member.revision(), revision);
}

/// Otherwise tokens of one member would be invalid on another, unnoticed.
#[test]
fn members_that_differ_in_their_token_key_have_other_hashes() {
    let [mut one, mut other] = [Member::new(), Member::new()];
    for (member, key) in [(&mut one, "one"), (&mut other, "other")] {
        let change = Some(auth_change::Change::TokenKey(key.into()));
        member.done(Request::Auth(AuthChange { change }));
    }
    assert_ne!(one.state.hash(), other.state.hash());
    assert_ne!(one.state.rolling_hash(), other.state.rolling_hash());
}
