//! Results, errors and their order are those of etcd 3.7, except in `grant`.

use proptest::prelude::*;

use super::*;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::{AuthChange, command::Request};

/// A store, and what a checkpoint has of it.
#[derive(Debug, Default)]
struct Tested {
    store: AuthStore,
    stored: BTreeMap<(AuthTable, Bytes), Bytes>,
}

impl Tested {
    fn with(changes: impl IntoIterator<Item = Change>) -> Tested {
        let mut tested = Tested::default();
        for change in changes {
            tested.apply(change.clone()).unwrap_or_else(|error| panic!("{change:?}: {error}"));
        }
        tested
    }

    /// Applies a change. Returns by how much it incremented the revision. Whatever the change is,
    /// the changed rows and the earlier ones restore the store, and an error changes nothing.
    fn apply(&mut self, change: Change) -> Result<u64, Error> {
        let before = self.store.clone();
        let changed = self.store.apply(change);
        if changed.is_err() {
            assert_eq!(self.store, before);
        }
        for (key, value) in changed? {
            match value {
                Some(value) => drop(self.stored.insert(key, value)),
                None => drop(self.stored.remove(&key).expect("only what is stored is removed")),
            }
        }
        let key = || self.store.token_key().clone();
        let stored = self.stored.clone().into_iter();
        let stored = stored.map(|((table, key), value)| AuthRow { table, key, value });
        let stored = stored.collect::<Vec<_>>();
        assert_eq!(AuthStore::from_rows(&stored, key()).as_ref(), Ok(&self.store));
        assert_eq!(AuthStore::from_rows(&self.store.rows(), key()).as_ref(), Ok(&self.store));
        Ok(self.store.revision() - before.revision())
    }

    fn roles_of(&self, user: &str) -> &[String] {
        &self.store.user(user).expect("a user").roles
    }

    fn may_write(&self, user: &str, key: &str) -> bool {
        self.store.permissions(user).expect("a user").may_write(key.as_bytes(), b"")
    }
}

fn enable() -> Change {
    Change::Enable(AuthEnableRequest {})
}

fn disable() -> Change {
    Change::Disable(AuthDisableRequest {})
}

fn token_key(key: &str) -> Change {
    Change::TokenKey(key.to_owned().into())
}

/// Adds a user with this as the hash of its password.
fn add_user_with(name: &str, hashed_password: &str) -> Change {
    let (name, hashed_password) = (name.to_owned(), hashed_password.to_owned());
    Change::UserAdd(AuthUserAddRequest { name, hashed_password, ..Default::default() })
}

fn add_user(name: &str) -> Change {
    add_user_with(name, &STANDARD.encode("hash"))
}

fn add_user_without_password(name: &str) -> Change {
    let (name, options) = (name.to_owned(), Some(UserAddOptions { no_password: true }));
    Change::UserAdd(AuthUserAddRequest { name, options, ..Default::default() })
}

fn delete_user(name: &str) -> Change {
    Change::UserDelete(AuthUserDeleteRequest { name: name.to_owned() })
}

fn change_password(name: &str, hashed_password: &str) -> Change {
    let (name, hashed_password) = (name.to_owned(), hashed_password.to_owned());
    let request = AuthUserChangePasswordRequest { name, hashed_password, ..Default::default() };
    Change::UserChangePassword(request)
}

fn grant_role(user: &str, role: &str) -> Change {
    let (user, role) = (user.to_owned(), role.to_owned());
    Change::UserGrantRole(AuthUserGrantRoleRequest { user, role })
}

fn revoke_role(name: &str, role: &str) -> Change {
    let (name, role) = (name.to_owned(), role.to_owned());
    Change::UserRevokeRole(AuthUserRevokeRoleRequest { name, role })
}

fn add_role(name: &str) -> Change {
    Change::RoleAdd(AuthRoleAddRequest { name: name.to_owned() })
}

fn delete_role(role: &str) -> Change {
    Change::RoleDelete(AuthRoleDeleteRequest { role: role.to_owned() })
}

fn permission(of: Type, key: &str, range_end: &str) -> Permission {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    Permission { perm_type: of.into(), key, range_end }
}

fn grant(role: &str, of: Type, key: &str, range_end: &str) -> Change {
    let (name, perm) = (role.to_owned(), Some(permission(of, key, range_end)));
    Change::RoleGrantPermission(AuthRoleGrantPermissionRequest { name, perm })
}

fn revoke(role: &str, key: &str, range_end: &str) -> Change {
    let (key, range_end) = (key.to_owned().into(), range_end.to_owned().into());
    let request = AuthRoleRevokePermissionRequest { role: role.to_owned(), key, range_end };
    Change::RoleRevokePermission(request)
}

/// The changes that make `root` an administrator.
fn with_root() -> [Change; 2] {
    [add_user("root"), grant_role("root", "root")]
}

/// The user `alice`, who may write the keys from `a` up to `c`.
fn with_alice() -> [Change; 4] {
    let granted = grant("editor", Type::Readwrite, "a", "c");
    [add_user("alice"), add_role("editor"), granted, grant_role("alice", "editor")]
}

/// The key for tokens that [`history`] leaves.
pub(crate) const TOKEN_KEY: &str = "the second key";

/// Commands with every kind of change, for tests of what stores the state. Users and roles come and
/// go. In the end, authentication is on.
pub(crate) fn history() -> Vec<Request> {
    let mut changes = Vec::from(with_root());
    changes.extend(with_alice());
    changes.extend([
        enable(),
        token_key("the first key"),
        add_user("leaves"),
        grant_role("leaves", "editor"),
        add_role("ends"),
        grant("ends", Type::Read, "x", "\0"),
        grant_role("alice", "ends"),
        change_password("alice", &STANDARD.encode("another hash")),
        disable(),
        delete_user("leaves"),
        delete_role("ends"),
        grant("editor", Type::Write, "k", ""),
        revoke("editor", "a", "c"),
        grant_role("alice", "root"),
        revoke_role("alice", "root"),
        enable(),
        token_key(TOKEN_KEY),
    ]);
    let request = |change| Request::Auth(AuthChange { change: Some(change) });
    changes.into_iter().map(request).collect()
}

/// Applies the changes in order, and compares by how much each increments the revision.
fn assert_results(tested: &mut Tested, changes: Vec<(Change, Result<u64, Error>)>) {
    for (number, (change, expected)) in changes.into_iter().enumerate() {
        assert_eq!(tested.apply(change.clone()), expected, "{number}: {change:?}");
    }
}

/// If several errors apply, the first of etcd's checks decides.
#[test]
fn changes_of_users_have_etcds_results() {
    let mut tested = Tested::with([add_role("one"), add_role("two")]);
    let valid = STANDARD.encode("hash");
    let changes = vec![
        (add_user_with("", "not base64"), Err(Error::UserEmpty)),
        (add_user_with("alice", "not base64"), Err(Error::NoPasswordUser)),
        (add_user("alice"), Ok(1)),
        (add_user_with("alice", "not base64"), Err(Error::UserAlreadyExists)),
        (add_user_without_password("bob"), Ok(1)),
        (change_password("nobody", "not base64"), Err(Error::UserNotFound)),
        (change_password("alice", "not base64"), Err(Error::NoPasswordUser)),
        (change_password("alice", &valid), Ok(1)),
        (change_password("bob", "not base64"), Ok(1)),
        (grant_role("nobody", "none"), Err(Error::UserNotFound)),
        (grant_role("alice", "none"), Err(Error::RoleNotFound)),
        (grant_role("alice", "two"), Ok(1)),
        (grant_role("alice", "two"), Ok(0)),
        (grant_role("alice", "one"), Ok(1)),
        // This role need not exist.
        (grant_role("alice", "root"), Ok(1)),
        (revoke_role("nobody", "none"), Err(Error::UserNotFound)),
        (revoke_role("alice", "none"), Err(Error::RoleNotGranted)),
        (revoke_role("bob", "one"), Err(Error::RoleNotGranted)),
        (delete_user("nobody"), Err(Error::UserNotFound)),
    ];
    assert_results(&mut tested, changes);
    assert_eq!(tested.roles_of("alice"), ["one", "root", "two"]);
    assert_eq!(tested.store.user("alice").unwrap().password, "hash", "without base64");
    assert_eq!(tested.store.user("bob").unwrap().password, "", "still no password");
    let changes = vec![
        (revoke_role("alice", "root"), Ok(1)),
        (delete_user("bob"), Ok(1)),
        (delete_user("bob"), Err(Error::UserNotFound)),
    ];
    assert_results(&mut tested, changes);
    assert_eq!(tested.roles_of("alice"), ["one", "two"]);
    assert_eq!(tested.store.users().count(), 1);
}

#[test]
fn changes_of_roles_have_etcds_results() {
    let mut tested = Tested::default();
    let no_permission = AuthRoleGrantPermissionRequest { name: "none".to_owned(), perm: None };
    let changes = vec![
        (add_role(""), Err(Error::RoleEmpty)),
        (add_role("one"), Ok(1)),
        (add_role("one"), Err(Error::RoleAlreadyExists)),
        (delete_role("none"), Err(Error::RoleNotFound)),
        (Change::RoleGrantPermission(no_permission), Err(Error::PermissionNotGiven)),
        (grant("none", Type::Read, "", ""), Err(Error::InvalidAuthManagement)),
        (grant("one", Type::Read, "", "\0"), Err(Error::InvalidAuthManagement)),
        (grant("one", Type::Read, "b", "a"), Err(Error::InvalidAuthManagement)),
        (grant("one", Type::Read, "b", "b"), Err(Error::InvalidAuthManagement)),
        (grant("none", Type::Read, "a", ""), Err(Error::RoleNotFound)),
        (grant("one", Type::Read, "b", "\0"), Ok(1)),
        (grant("one", Type::Read, "a", ""), Ok(1)),
        // Granting a permission again increments the revision.
        (grant("one", Type::Read, "a", ""), Ok(1)),
        (grant("one", Type::Write, "a", ""), Ok(1)),
        (revoke("none", "a", ""), Err(Error::RoleNotFound)),
        (revoke("one", "a", "b"), Err(Error::PermissionNotGranted)),
        (revoke("one", "b", ""), Err(Error::PermissionNotGranted)),
    ];
    assert_results(&mut tested, changes);
    let expected = [permission(Type::Write, "a", ""), permission(Type::Read, "b", "\0")];
    assert_eq!(tested.store.permissions_of_role("one").unwrap(), expected);
    let changes = vec![
        (revoke("one", "a", ""), Ok(1)),
        (revoke("one", "a", ""), Err(Error::PermissionNotGranted)),
        (delete_role("one"), Ok(1)),
    ];
    assert_results(&mut tested, changes);
    assert_eq!(tested.store.permissions_of_role("one"), Err(Error::RoleNotFound));
}

#[test]
fn authentication_is_enabled_only_with_an_administrator() {
    let mut tested = Tested::default();
    let changes = vec![
        (disable(), Ok(0)),
        (enable(), Err(Error::RootUserNotExist)),
        (add_user("root"), Ok(1)),
        (add_role("root"), Ok(1)),
        (enable(), Err(Error::RootRoleNotExist)),
        (grant_role("root", "root"), Ok(1)),
        (enable(), Ok(0)),
        (enable(), Ok(0)),
    ];
    assert_results(&mut tested, changes);
    assert!(tested.store.is_enabled());
    assert_results(&mut tested, vec![(disable(), Ok(1)), (disable(), Ok(0))]);
    assert!(!tested.store.is_enabled());
}

/// Otherwise nobody could administer the cluster any more.
#[test]
fn the_user_and_the_role_root_are_protected_while_authentication_is_on() {
    let changes = || [revoke_role("root", "root"), delete_role("root"), delete_user("root")];
    let mut tested = Tested::with(with_root().into_iter().chain(with_alice()));
    tested.apply(add_role("root")).unwrap();
    tested.apply(enable()).unwrap();
    for change in changes() {
        assert_eq!(tested.apply(change), Err(Error::InvalidAuthManagement));
    }
    let allowed = vec![
        (grant_role("root", "editor"), Ok(1)),
        (revoke_role("root", "editor"), Ok(1)),
        (grant_role("alice", "root"), Ok(1)),
        (revoke_role("alice", "root"), Ok(1)),
        (change_password("root", ""), Ok(1)),
        (disable(), Ok(1)),
    ];
    assert_results(&mut tested, allowed);
    assert_results(&mut tested, changes().map(|change| (change, Ok(1))).into());
}

#[test]
fn changes_of_a_role_are_effective_for_its_users() {
    let mut tested = Tested::with(with_alice());
    assert!(tested.may_write("alice", "b") && !tested.may_write("alice", "x"));
    tested.apply(grant("editor", Type::Write, "x", "")).unwrap();
    assert!(tested.may_write("alice", "b") && tested.may_write("alice", "x"));
    tested.apply(revoke("editor", "a", "c")).unwrap();
    assert!(!tested.may_write("alice", "b") && tested.may_write("alice", "x"));
    tested.apply(delete_role("editor")).unwrap();
    assert!(!tested.may_write("alice", "x"));
    assert!(tested.roles_of("alice").is_empty());
    // A role of the same name is another role.
    tested.apply(add_role("editor")).unwrap();
    tested.apply(grant("editor", Type::Write, "x", "")).unwrap();
    assert!(!tested.may_write("alice", "x"));
}

/// etcd compares only the first permission with the same key. Here it would add a second permission
/// for the range, and `alice` could still write.
#[test]
fn reducing_a_permission_is_effective_even_if_another_one_has_the_same_key() {
    let mut tested = Tested::with(with_alice());
    tested.apply(revoke("editor", "a", "c")).unwrap();
    tested.apply(grant("editor", Type::Read, "a", "b")).unwrap();
    tested.apply(grant("editor", Type::Readwrite, "a", "c")).unwrap();
    assert!(tested.may_write("alice", "b"));
    tested.apply(grant("editor", Type::Read, "a", "c")).unwrap();
    assert!(!tested.may_write("alice", "b"));
    let expected = [permission(Type::Read, "a", "b"), permission(Type::Read, "a", "c")];
    assert_eq!(tested.store.permissions_of_role("editor").unwrap(), expected);
}

#[test]
fn the_role_root_shows_all_keys_whatever_was_granted_to_it() {
    let tested = Tested::with([add_role("root"), grant("root", Type::Read, "a", "")]);
    let expected = [permission(Type::Readwrite, "", "\0")];
    assert_eq!(tested.store.permissions_of_role("root").unwrap(), expected);
}

#[test]
fn a_token_secret_ends_with_the_password_the_user_and_authentication() {
    let mut tested = Tested::with(with_root().into_iter().chain(with_alice()));
    tested.apply(enable()).unwrap();
    assert_eq!(tested.store.token_secret("alice"), None, "there is no key yet");
    assert_eq!(tested.apply(token_key("key")), Ok(0));
    assert_eq!(tested.apply(token_key("another member's")), Ok(0));
    assert_eq!(tested.store.token_key(), "key", "the first one counts");

    let secret = |tested: &Tested| tested.store.token_secret("alice");
    let first = secret(&tested).expect("a secret");
    tested.apply(grant("editor", Type::Read, "x", "")).unwrap();
    assert_eq!(secret(&tested).as_ref(), Some(&first));
    tested.apply(change_password("alice", &STANDARD.encode("another"))).unwrap();
    assert!(secret(&tested).is_some_and(|second| second != first));
    tested.apply(disable()).unwrap();
    assert_eq!(secret(&tested), None);
    tested.apply(enable()).unwrap();
    assert_eq!(secret(&tested), None);
    tested.apply(token_key("key")).unwrap();
    tested.apply(delete_user("alice")).unwrap();
    assert_eq!(secret(&tested), None);
}

#[test]
fn rows_are_in_etcds_encoding() {
    assert_eq!(AuthStore::default().rows(), []);
    let mut tested = Tested::with(with_root().into_iter().chain(with_alice()));
    tested.apply(enable()).unwrap();
    let rows = tested.store.rows();
    let rows = rows.iter().map(|row| (row.table, row.key.as_ref(), row.value.as_ref()));
    let expected: [(AuthTable, &[u8], &[u8]); 5] = [
        (AuthTable::Auth, b"authEnabled", &[1]),
        (AuthTable::Auth, b"authRevision", &[0, 0, 0, 0, 0, 0, 0, 7]),
        (AuthTable::User, b"alice", b"\x0a\x05alice\x12\x04hash\x1a\x06editor\x22\0"),
        (AuthTable::User, b"root", b"\x0a\x04root\x12\x04hash\x1a\x04root\x22\0"),
        (AuthTable::Role, b"editor", b"\x0a\x06editor\x12\x08\x08\x02\x12\x01a\x1a\x01c"),
    ];
    assert_eq!(rows.collect::<Vec<_>>(), expected);
}

#[test]
fn a_row_that_is_invalid_is_named_and_one_that_is_not_known_is_ignored() {
    let restored = |table, key: &'static str, value: &'static [u8]| {
        AuthStore::from_rows(&[AuthRow { table, key: key.into(), value: value.into() }], "".into())
    };
    assert_eq!(restored(AuthTable::Auth, "later", b"x"), Ok(AuthStore::default()));
    // etcd has this revision until its first change.
    assert_eq!(restored(AuthTable::Auth, rows::REVISION, &[0; 8]), Ok(AuthStore::default()));
    for (table, key) in
        [(AuthTable::Auth, rows::REVISION), (AuthTable::User, "alice"), (AuthTable::Role, "editor")]
    {
        let error = restored(table, key, b"\x0a\x09x").expect_err("refused");
        assert!(error.contains(key), "{error}");
    }
}

// etcd accepts such names, and a member whose data has one must start.
#[test]
fn a_user_whose_name_is_not_utf8_is_kept_and_can_be_deleted() {
    let (table, key) = (AuthTable::User, Bytes::from_static(b"m\xfcller"));
    let value = Bytes::from_static(b"\x0a\x06m\xfcller\x22\0");
    let row = AuthRow { table, key: key.clone(), value };
    let mut store = AuthStore::from_rows(std::slice::from_ref(&row), Bytes::new()).unwrap();
    assert!(store.rows().contains(&row));
    let name = "m\u{fffd}ller".to_owned();
    let changed = store.apply(Change::UserDelete(AuthUserDeleteRequest { name })).unwrap();
    assert!(changed.contains(&((table, key), None)));
}

/// Changes of few users, roles and ranges, so that many of them meet.
fn any_change() -> impl Strategy<Value = Change> {
    let user = || prop::sample::select(vec!["root", "alice", "bob"]);
    let role = || prop::sample::select(vec!["root", "one", "two"]);
    let range = || prop::sample::select(vec![("a", ""), ("a", "b"), ("a", "c"), ("b", "\0")]);
    let of = prop::sample::select(vec![Type::Read, Type::Write, Type::Readwrite]);
    prop_oneof![
        Just(enable()),
        Just(disable()),
        Just(token_key("key")),
        user().prop_map(add_user),
        user().prop_map(delete_user),
        user().prop_map(|user| change_password(user, &STANDARD.encode("another"))),
        (user(), role()).prop_map(|(user, role)| grant_role(user, role)),
        (user(), role()).prop_map(|(user, role)| revoke_role(user, role)),
        role().prop_map(add_role),
        role().prop_map(delete_role),
        (role(), of, range()).prop_map(|(role, of, (key, end))| grant(role, of, key, end)),
        (role(), range()).prop_map(|(role, (key, end))| revoke(role, key, end)),
    ]
}

proptest! {
    /// [`Tested::apply`] compares after each change.
    #[test]
    fn rows_restore_an_equal_store_after_any_changes(
        changes in prop::collection::vec(any_change(), 0..60),
    ) {
        let mut tested = Tested::default();
        for change in changes {
            let _ = tested.apply(change);
        }
    }
}
