//! Tables of who may do what. A column is a client:
//!
//! | column | client |
//! |---|---|
//! | `m` | none: the member itself |
//! | `n` | has proved nothing |
//! | `e` | `editor`, as of an older auth revision |
//! | `r` | `root`, as of an older auth revision |
//! | `u` | a user who does not exist |
//! | `P` | `plain`, who has no role |
//! | `R` | `reader`, who may read the keys from `a` up to `c` |
//! | `W` | `writer`, who may write them |
//! | `E` | `editor`, who may do both |
//! | `*` | `root` |
//!
//! A field is `+` if the client is allowed, or the error: `?` [`Error::UserEmpty`], `<`
//! [`Error::AuthOldRevision`], `!` [`Error::UserNotFound`], `-` [`Error::PermissionDenied`].

use std::collections::HashSet;
use std::mem::discriminant;

use bytes::Bytes;
use prost::Message as _;
use prost::encoding::{WireType, encode_key};

use super::*;
use crate::pb::authpb::{Permission, permission::Type};
use crate::pb::etcdserverpb::{
    AlarmRequest, AuthDisableRequest, AuthEnableRequest, AuthRoleAddRequest,
    AuthRoleGrantPermissionRequest, AuthUserAddRequest, AuthUserGrantRoleRequest, Compare,
    LeaseRevokeRequest, RangeRequest,
};
use crate::pb::kvorumpb::{Command, auth_change::Change};

const COLUMNS: &str = "  m n e r u P R W E *";

// Rows that several operations have.
const ALL: &str = "    + + + + + + + + + +";
const ANY_USER: &str = "+ ? + + + + + + + +";
const ROOT_ONLY: &str = "+ ? - + ! - - - - +";
const READ: &str = "    + ? < < - - + - + +";
const WRITE: &str = "   + ? < < - - - + + +";
const BOTH: &str = "    + ? < < - - - - + +";
const NO_KEYS: &str = " + ? < < - - - - - +";

fn auth() -> AuthStore {
    let mut auth = AuthStore::default();
    let mut apply = |change| drop(auth.apply(change).expect("applied"));
    for (user, granted) in [
        ("root", None),
        ("plain", None),
        ("reader", Some(Type::Read)),
        ("writer", Some(Type::Write)),
        ("editor", Some(Type::Readwrite)),
    ] {
        let name = user.to_owned();
        apply(Change::UserAdd(AuthUserAddRequest { name: name.clone(), ..Default::default() }));
        if let Some(granted) = granted {
            let (key, range_end) = ("a".into(), "c".into());
            let perm = Some(Permission { perm_type: granted.into(), key, range_end });
            apply(Change::RoleAdd(AuthRoleAddRequest { name: name.clone() }));
            let request = AuthRoleGrantPermissionRequest { name: name.clone(), perm };
            apply(Change::RoleGrantPermission(request));
        }
        if user != "plain" {
            let role = name.clone();
            apply(Change::UserGrantRole(AuthUserGrantRoleRequest { user: name, role }));
        }
    }
    apply(Change::Enable(AuthEnableRequest {}));
    auth
}

/// Lease 1 has only keys from `a` up to `c`, lease 2 has another one too, and lease 3 has none.
fn lessor() -> Lessor {
    let mut lessor = Lessor::default();
    (1..=3).for_each(|id| lessor.grant(id, 60).expect("granted"));
    for (key, id) in [("a", 1), ("b", 1), ("a2", 2), ("x", 2)] {
        lessor.attach(&Bytes::from(key), id).expect("attached");
    }
    lessor
}

/// The clients, in the order of the columns.
fn clients(auth: &AuthStore) -> [Option<Identity>; 10] {
    let now = auth.revision();
    let client =
        |user: &str, auth_revision| Some(Identity { user: user.to_owned(), auth_revision });
    [
        None,
        client("", 0),
        client("editor", now - 1),
        client("root", now - 1),
        client("nobody", now),
        client("plain", now),
        client("reader", now),
        client("writer", now),
        client("editor", now),
        client("root", now),
    ]
}

/// The row of an operation.
fn row(auth: &AuthStore, lessor: &Lessor, access: Access<'_>) -> String {
    let field = |client: &Option<Identity>| match authorize(auth, lessor, client.as_ref(), access) {
        Ok(()) => "+",
        Err(Error::UserEmpty) => "?",
        Err(Error::AuthOldRevision) => "<",
        Err(Error::UserNotFound) => "!",
        Err(Error::PermissionDenied) => "-",
        Err(error) => panic!("{access:?}: {error}"),
    };
    clients(auth).each_ref().map(field).join(" ")
}

fn assert_row(access: Access<'_>, expected: &str) {
    let found = row(&auth(), &lessor(), access);
    assert_eq!(found, expected.trim(), "{access:?}\n{}", COLUMNS.trim());
}

fn put(key: &'static str) -> PutRequest {
    PutRequest { key: key.into(), ..PutRequest::default() }
}

fn delete(key: &'static str, range_end: &'static str) -> DeleteRangeRequest {
    let (key, range_end) = (key.into(), range_end.into());
    DeleteRangeRequest { key, range_end, ..DeleteRangeRequest::default() }
}

fn range(key: &'static str, range_end: &'static str) -> Operation {
    let (key, range_end) = (key.into(), range_end.into());
    Operation::RequestRange(RangeRequest { key, range_end, ..RangeRequest::default() })
}

fn compare(key: &'static str, range_end: &'static str) -> TxnRequest {
    let (key, range_end) = (key.into(), range_end.into());
    let compare = vec![Compare { key, range_end, ..Compare::default() }];
    TxnRequest { compare, ..TxnRequest::default() }
}

fn txn(operations: impl IntoIterator<Item = Operation>) -> TxnRequest {
    let operations = operations.into_iter().map(|one| RequestOp { request: Some(one) });
    TxnRequest { success: operations.collect(), ..TxnRequest::default() }
}

/// What operations on keys need.
fn operations() -> Vec<(Operation, &'static str)> {
    let put_with = |lease| Operation::RequestPut(PutRequest { lease, ..put("a") });
    let delete_range = |key, range_end| Operation::RequestDeleteRange(delete(key, range_end));
    let deleted = DeleteRangeRequest { prev_kv: true, ..delete("a", "c") };
    vec![
        (range("a", ""), READ),
        (range("a", "c"), READ),
        (range("a", "c\0"), NO_KEYS),
        (range("a", "\0"), NO_KEYS),
        (Operation::RequestPut(put("a")), WRITE),
        (Operation::RequestPut(put("c")), NO_KEYS),
        (Operation::RequestPut(PutRequest { prev_kv: true, ..put("a") }), BOTH),
        (put_with(1), WRITE),
        (put_with(2), NO_KEYS),
        (put_with(3), WRITE),
        (put_with(9), WRITE),
        (delete_range("a", ""), WRITE),
        (delete_range("a", "c"), WRITE),
        (delete_range("a", "d"), NO_KEYS),
        (Operation::RequestDeleteRange(deleted), BOTH),
        (Operation::RequestTxn(compare("a", "c")), READ),
        (Operation::RequestTxn(compare("a", "d")), NO_KEYS),
        (Operation::RequestTxn(txn([range("a", ""), Operation::RequestPut(put("b"))])), BOTH),
        (Operation::RequestTxn(txn([range("a", ""), range("x", "")])), NO_KEYS),
        (Operation::RequestTxn(txn([])), ALL),
    ]
}

#[test]
fn each_access_is_for_those_in_its_row() {
    for (access, expected) in [
        (Access::Nothing, ALL),
        (Access::User, ANY_USER),
        (Access::Root, ROOT_ONLY),
        //                             m n e r u P R W E *
        (Access::ThisUser("reader"), " + ? - + ! - + - - +"),
        (Access::ThisUser("nobody"), " + ? - + + - - - - +"),
        (Access::ThisUser(""), "       + + - + ! - - - - +"),
        (Access::Role("reader"), "     + ? - + ! - + - - +"),
        (Access::Role("editor"), "     + ? + + ! - - - + +"),
        (Access::Role("root"), ROOT_ONLY),
        (Access::Role("none"), ROOT_ONLY),
        (Access::Read(b"a", b""), READ),
        (Access::Read(b"a", b"c"), READ),
        (Access::Read(b"a", b"d"), NO_KEYS),
        (Access::Read(b"a", b"\0"), NO_KEYS),
        // For leases, as in etcd, root's revision does not matter.
        (Access::ReadLease(1), "       + ? < + - - + - + +"),
        (Access::ReadLease(2), "       + ? < + - - - - - +"),
        (Access::ReadLease(3), ANY_USER),
        (Access::ReadLease(9), ANY_USER),
        (Access::WriteLease(1), "      + ? < + - - - + + +"),
        (Access::WriteLease(2), "      + ? < + - - - - - +"),
        (Access::WriteLease(3), ANY_USER),
        (Access::WriteLease(9), ANY_USER),
    ] {
        assert_row(access, expected);
    }
}

#[test]
fn the_keys_of_a_lease_can_need_several_permissions() {
    let mut auth = auth();
    let (key, range_end) = ("x".into(), "x\0".into());
    let perm = Some(Permission { perm_type: Type::Read.into(), key, range_end });
    let request = AuthRoleGrantPermissionRequest { name: "reader".to_owned(), perm };
    auth.apply(Change::RoleGrantPermission(request)).expect("granted");
    let mut lessor = lessor();
    //                                                          m n e r u P R W E *
    assert_eq!(row(&auth, &lessor, Access::ReadLease(2)), "+ ? < + - - + - - +");
    // Between the ranges.
    lessor.attach(&Bytes::from("d"), 2).expect("attached");
    assert_eq!(row(&auth, &lessor, Access::ReadLease(2)), "+ ? < + - - - - - +");
}

/// This includes `prev_kv`, the other keys of a put's lease, and both branches.
// etcd's CVE-2026-33343: an operation of a nested transaction was not checked.
#[test]
fn an_operation_needs_the_same_however_deeply_transactions_nest_it() {
    for (operation, expected) in operations() {
        match &operation {
            Operation::RequestRange(range) => {
                assert_row(Access::Read(&range.key, &range.range_end), expected);
            }
            Operation::RequestPut(request) => assert_row(Access::Put(request), expected),
            Operation::RequestDeleteRange(request) => {
                assert_row(Access::DeleteRange(request), expected);
            }
            Operation::RequestTxn(request) => assert_row(Access::Txn(request), expected),
        }
        let mut nested = txn([operation]);
        for _ in 0..5 {
            assert_row(Access::Txn(&nested), expected);
            let failure = std::mem::take(&mut nested.success);
            nested.failure.extend(failure);
            assert_row(Access::Txn(&nested), expected);
            nested = txn([Operation::RequestTxn(txn([])), Operation::RequestTxn(nested)]);
        }
    }
}

/// Every kind of command with default content.
fn kinds_of_commands() -> impl Iterator<Item = Request> {
    (1..2000).filter_map(|tag| {
        let mut bytes = Vec::new();
        encode_key(tag, WireType::LengthDelimited, &mut bytes);
        bytes.push(0);
        Command::decode(bytes.as_slice()).ok()?.request
    })
}

#[test]
fn each_command_is_for_those_in_its_row() {
    let alarm = |action: AlarmAction| {
        Request::Alarm(AlarmRequest { action: action.into(), ..AlarmRequest::default() })
    };
    let revoke = |id| Request::LeaseRevoke(LeaseRevokeRequest { id });
    let commands = vec![
        (Request::Put(put("a")), WRITE),
        (Request::DeleteRange(delete("a", "c")), WRITE),
        (Request::Txn(txn([range("a", "c")])), READ),
        (Request::LeaseGrant(Default::default()), ANY_USER),
        //           m n e r u P R W E *
        (revoke(1), "+ ? < + - - - + + +"),
        (revoke(2), "+ ? < + - - - - - +"),
        (revoke(9), ANY_USER),
        (alarm(AlarmAction::Get), ANY_USER),
        (alarm(AlarmAction::Activate), ROOT_ONLY),
        (alarm(AlarmAction::Deactivate), ROOT_ONLY),
        (Request::Compaction(Default::default()), ROOT_ONLY),
        (Request::MemberChange(Default::default()), ROOT_ONLY),
        (Request::Auth(Default::default()), ROOT_ONLY),
        (Request::LeaseCheckpoint(Default::default()), ROOT_ONLY),
        (Request::LeaseExpire(Default::default()), ROOT_ONLY),
        (Request::LeaseRemainders(Default::default()), ROOT_ONLY),
        (Request::AutoCompact(Default::default()), ROOT_ONLY),
        (Request::Jump(Default::default()), ROOT_ONLY),
        (Request::MemberPublish(Default::default()), ROOT_ONLY),
        (Request::ClusterVersionSet(Default::default()), ROOT_ONLY),
        (Request::DowngradeInfoSet(Default::default()), ROOT_ONLY),
    ];
    for (command, expected) in &commands {
        assert_row(required(command), expected);
    }
    let tested: HashSet<_> = commands.iter().map(|(command, _)| discriminant(command)).collect();
    for command in kinds_of_commands() {
        assert!(tested.contains(&discriminant(&command)), "add a row for {command:?}");
    }
    assert_eq!(kinds_of_commands().count(), tested.len());
}

#[test]
fn without_authentication_everyone_may_do_everything() {
    let (mut auth, lessor) = (auth(), lessor());
    auth.apply(Change::Disable(AuthDisableRequest {})).expect("applied");
    let puts = PutRequest { prev_kv: true, lease: 2, ..put("x") };
    let deletes = DeleteRangeRequest { prev_kv: true, ..delete("a", "\0") };
    let txn = txn([Operation::RequestPut(puts.clone()), range("a", "\0")]);
    for access in [
        Access::Nothing,
        Access::User,
        Access::Root,
        Access::ThisUser("reader"),
        Access::Role("reader"),
        Access::Read(b"a", b"\0"),
        Access::Put(&puts),
        Access::DeleteRange(&deletes),
        Access::Txn(&txn),
        Access::ReadLease(2),
        Access::WriteLease(2),
    ] {
        assert_eq!(row(&auth, &lessor, access), ALL.trim(), "{access:?}");
    }
}
