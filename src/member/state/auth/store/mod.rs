//! Users and roles, and how requests change them. Results and errors are etcd's.
//!
//! Every change increments the auth revision, except enabling authentication and setting the token key. A request
//! of a client that authenticated at an older revision is rejected, and the client authenticates again.
//!
//! A *row* is the stored form of a user, a role or a setting, as in etcd's buckets. A change returns its rows for the
//! checkpoint and the rolling hash. A row with the value `None` was removed.

mod encoding;

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::permissions::{Permissions, is_valid_range};
use super::rows::{self, AuthRow, AuthTable};
use crate::error::Error;
use crate::invariant::Must as _;
use crate::pb::authpb::{Permission, Role, User, UserAddOptions, permission::Type};
use crate::pb::etcdserverpb::AuthRoleGrantPermissionRequest;
use crate::pb::kvorumpb::auth_change::Change;

/// The name of the user and of the role that may do everything.
pub(crate) const ROOT: &str = "root";

/// A row that changed: its new content, or `None` for the value if it was removed.
pub(crate) type ChangedRow = ((AuthTable, Bytes), Option<Bytes>);

/// See the module documentation.
#[derive(Debug, Clone, PartialEq)]
pub struct AuthStore {
    enabled: bool,
    revision: u64,
    users: BTreeMap<String, User>,
    roles: BTreeMap<String, Role>,
    /// The permissions of each user, derived from its roles.
    permissions: BTreeMap<String, Permissions>,
    token_key: Bytes,
}

impl Default for AuthStore {
    fn default() -> AuthStore {
        AuthStore {
            enabled: false,
            revision: 1,
            users: BTreeMap::new(),
            roles: BTreeMap::new(),
            permissions: BTreeMap::new(),
            token_key: Bytes::new(),
        }
    }
}

impl AuthStore {
    /// Restores a store. A revision of 0 means that none was stored yet.
    ///
    /// etcd also accepts names that are not UTF-8. Requests find them as they are listed: with
    /// replacement characters.
    fn restore(
        enabled: bool,
        revision: u64,
        users: Vec<User>,
        roles: Vec<Role>,
        token_key: Bytes,
    ) -> AuthStore {
        let name = |name: &Bytes| String::from_utf8_lossy(name).into_owned();
        let mut store = AuthStore {
            enabled,
            revision: revision.max(1),
            users: users.into_iter().map(|user| (name(&user.name), user)).collect(),
            roles: roles.into_iter().map(|role| (name(&role.name), role)).collect(),
            permissions: BTreeMap::new(),
            token_key,
        };
        let names: Vec<String> = store.users.keys().cloned().collect();
        names.iter().for_each(|name| store.refresh_permissions(name));
        store
    }

    /// Whether authentication is enabled.
    pub fn is_enabled(&self) -> bool {
        self.enabled
    }

    /// The auth revision.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// The key that signs simple tokens. Empty until [`Change::TokenKey`] was applied.
    pub(crate) fn token_key(&self) -> &Bytes {
        &self.token_key
    }

    /// The secret that signs a user's simple tokens. It changes with the user's password. `None` if
    /// there is no such user, or nobody has logged in since authentication was enabled.
    pub(crate) fn token_secret(&self, user: &str) -> Option<Vec<u8>> {
        let user = self.users.get(user)?;
        if self.token_key.is_empty() {
            return None;
        }
        Some([self.token_key.as_ref(), &user.password].concat())
    }

    /// All users by name.
    pub(crate) fn users(&self) -> impl Iterator<Item = &User> {
        self.users.values()
    }

    /// All roles by name.
    pub(crate) fn roles(&self) -> impl Iterator<Item = &Role> {
        self.roles.values()
    }

    /// A user.
    ///
    /// # Errors
    /// [`Error::UserNotFound`].
    pub(crate) fn user(&self, name: &str) -> Result<&User, Error> {
        self.users.get(name).ok_or(Error::UserNotFound)
    }

    /// The permissions of a role. The role `root` covers all keys, whatever was granted to it.
    ///
    /// # Errors
    /// [`Error::RoleNotFound`].
    pub(crate) fn permissions_of_role(&self, name: &str) -> Result<Vec<Permission>, Error> {
        let role = self.role(name)?;
        if name == ROOT {
            let (key, range_end) = (Bytes::new(), Bytes::from_static(b"\0"));
            return Ok(vec![Permission { perm_type: Type::Readwrite.into(), key, range_end }]);
        }
        Ok(role.key_permission.clone())
    }

    /// The permissions that a user's roles grant. `None` if the user does not exist.
    pub(super) fn permissions(&self, user: &str) -> Option<&Permissions> {
        self.permissions.get(user)
    }

    fn role(&self, name: &str) -> Result<&Role, Error> {
        self.roles.get(name).ok_or(Error::RoleNotFound)
    }

    /// Applies a change. Returns the rows that it changed; none if there was nothing to do, or for the token key.
    ///
    /// # Errors
    /// etcd's errors for users and roles. Then nothing was changed.
    pub(crate) fn apply(&mut self, change: Change) -> Result<Vec<ChangedRow>, Error> {
        let mut changed = Vec::new();
        // An arm that returns early leaves the auth revision unchanged.
        match change {
            Change::Enable(_) => {
                if self.enabled {
                    return Ok(changed);
                }
                let root = self.users.get(ROOT).ok_or(Error::RootUserNotExist)?;
                if !has_role(root, ROOT) {
                    return Err(Error::RootRoleNotExist);
                }
                self.enabled = true;
                return Ok(self.settings().collect());
            }
            Change::Disable(_) => {
                if !self.enabled {
                    return Ok(changed);
                }
                self.enabled = false;
                // All simple tokens become invalid.
                self.token_key = Bytes::new();
            }
            // Concurrent logins can each propose a key, and the first one wins. The key is not stored as a row.
            Change::TokenKey(key) => {
                if self.token_key.is_empty() {
                    self.token_key = Bytes::copy_from_slice(&key);
                }
                return Ok(changed);
            }
            Change::UserAdd(request) => {
                if request.name.is_empty() {
                    return Err(Error::UserEmpty);
                }
                if self.users.contains_key(&request.name) {
                    return Err(Error::UserAlreadyExists);
                }
                let options = request.options.unwrap_or(UserAddOptions { no_password: false });
                let password = password(options.no_password, &request.hashed_password)?;
                let name = Bytes::from(request.name);
                let roles = Vec::new();
                changed.push(self.put_user(User { name, password, roles, options: Some(options) }));
            }
            Change::UserDelete(request) => {
                if self.enabled && request.name == ROOT {
                    return Err(Error::InvalidAuthManagement);
                }
                let user = self.users.remove(&request.name).ok_or(Error::UserNotFound)?;
                self.permissions.remove(&request.name);
                changed.push(((AuthTable::User, user.name), None));
            }
            Change::UserChangePassword(request) => {
                let mut user = self.user(&request.name)?.clone();
                let no_password = user.options.is_some_and(|options| options.no_password);
                user.password = password(no_password, &request.hashed_password)?;
                changed.push(self.put_user(user));
            }
            Change::UserGrantRole(request) => {
                let mut user = self.user(&request.user)?.clone();
                // The role root can be granted without having been added.
                if request.role != ROOT {
                    self.role(&request.role)?;
                }
                match user.roles.binary_search(&request.role) {
                    Ok(_) => return Ok(changed),
                    Err(at) => user.roles.insert(at, request.role),
                }
                changed.push(self.put_user(user));
            }
            Change::UserRevokeRole(request) => {
                if self.enabled && request.name == ROOT && request.role == ROOT {
                    return Err(Error::InvalidAuthManagement);
                }
                let mut user = self.user(&request.name)?.clone();
                if !has_role(&user, &request.role) {
                    return Err(Error::RoleNotGranted);
                }
                user.roles.retain(|role| *role != request.role);
                changed.push(self.put_user(user));
            }
            Change::RoleAdd(request) => {
                if request.name.is_empty() {
                    return Err(Error::RoleEmpty);
                }
                if self.roles.contains_key(&request.name) {
                    return Err(Error::RoleAlreadyExists);
                }
                let role = Role { name: Bytes::from(request.name), key_permission: Vec::new() };
                self.put_role(role, &mut changed);
            }
            Change::RoleDelete(request) => {
                if self.enabled && request.role == ROOT {
                    return Err(Error::InvalidAuthManagement);
                }
                let role = self.roles.remove(&request.role).ok_or(Error::RoleNotFound)?;
                changed.push(((AuthTable::Role, role.name), None));
                for mut user in self.users_with(&request.role) {
                    user.roles.retain(|role| *role != request.role);
                    changed.push(self.put_user(user));
                }
            }
            Change::RoleGrantPermission(request) => self.grant(request, &mut changed)?,
            Change::RoleRevokePermission(request) => {
                let mut role = self.role(&request.role)?.clone();
                let before = role.key_permission.len();
                role.key_permission
                    .retain(|one| one.key != request.key || one.range_end != request.range_end);
                if role.key_permission.len() == before {
                    return Err(Error::PermissionNotGranted);
                }
                self.put_role(role, &mut changed);
            }
        }
        self.revision += 1;
        changed.extend(self.settings());
        Ok(changed)
    }

    /// Grants a permission, or changes the type of one with the same range.
    ///
    /// Unlike etcd, this searches all permissions of the role. etcd looks only at the first one with the same key. If
    /// several have that key, it can add a duplicate, so that a write permission survives a reduction to reading.
    fn grant(
        &mut self,
        request: AuthRoleGrantPermissionRequest,
        changed: &mut Vec<ChangedRow>,
    ) -> Result<(), Error> {
        let permission = request.perm.ok_or(Error::PermissionNotGiven)?;
        if !is_valid_range(&permission.key, &permission.range_end) {
            return Err(Error::InvalidAuthManagement);
        }
        let mut role = self.role(&request.name)?.clone();
        let granted = &mut role.key_permission;
        let same = |one: &&mut Permission| {
            (&one.key, &one.range_end) == (&permission.key, &permission.range_end)
        };
        match granted.iter_mut().find(same) {
            Some(one) => one.perm_type = permission.perm_type,
            None => {
                // The permissions stay sorted by key.
                let at = granted.partition_point(|one| one.key <= permission.key);
                granted.insert(at, permission);
            }
        }
        self.put_role(role, changed);
        Ok(())
    }

    /// The rows with the enabled flag and the auth revision.
    fn settings(&self) -> impl Iterator<Item = ChangedRow> + use<> {
        rows::settings(self.enabled, self.revision).into_iter().map(put)
    }

    /// Stores a user and recomputes its permissions. Returns the changed row.
    fn put_user(&mut self, user: User) -> ChangedRow {
        let row = put(rows::user(&user));
        let name = String::from_utf8_lossy(&user.name).into_owned();
        self.users.insert(name.clone(), user);
        self.refresh_permissions(&name);
        row
    }

    /// Stores a role and recomputes the permissions of its users. Appends the role's row to `changed`.
    fn put_role(&mut self, role: Role, changed: &mut Vec<ChangedRow>) {
        changed.push(put(rows::role(&role)));
        let name = String::from_utf8_lossy(&role.name).into_owned();
        self.roles.insert(name.clone(), role);
        for user in self.users_with(&name) {
            self.refresh_permissions(&String::from_utf8_lossy(&user.name));
        }
    }

    fn users_with(&self, role: &str) -> Vec<User> {
        self.users.values().filter(|user| has_role(user, role)).cloned().collect()
    }

    /// Recomputes a user's permissions from its roles.
    fn refresh_permissions(&mut self, name: &str) {
        let user = self.users.get(name).must("a user is stored under its name");
        let roles = user.roles.iter().filter_map(|role| self.roles.get(role));
        let permissions = Permissions::new(roles.flat_map(|role| &role.key_permission));
        self.permissions.insert(name.to_owned(), permissions);
    }
}

/// Whether a user has a role. Roles are sorted.
pub(super) fn has_role(user: &User, role: &str) -> bool {
    user.roles.binary_search_by(|one| one.as_str().cmp(role)).is_ok()
}

fn put(row: AuthRow) -> ChangedRow {
    ((row.table, row.key), Some(row.value))
}

/// The stored form of a password: its bcrypt hash, which requests contain in base64. It is empty for a user without
/// a password. As in etcd, invalid base64 fails with `NoPasswordUser`.
fn password(no_password: bool, hashed: &str) -> Result<Bytes, Error> {
    if no_password {
        return Ok(Bytes::new());
    }
    STANDARD.decode(hashed).map(Bytes::from).map_err(|_| Error::NoPasswordUser)
}

#[cfg(test)]
pub(crate) mod tests;
