//! Converts the store to rows and back.

use bytes::Bytes;
use prost::Message as _;

use super::AuthStore;
use crate::pb::authpb::{Role, User};
use crate::state::auth::rows::{self, AuthRow, AuthTable};

impl AuthStore {
    /// All rows, ordered by table and key. Empty if nothing about authentication was ever changed.
    pub fn rows(&self) -> Vec<AuthRow> {
        if *self == AuthStore::default() {
            return Vec::new();
        }
        let settings = rows::settings(self.is_enabled(), self.revision()).into_iter();
        settings.chain(self.users().map(rows::user)).chain(self.roles().map(rows::role)).collect()
    }

    /// Restores the store from its rows. Unknown rows of the table `Auth` are ignored.
    ///
    /// # Errors
    /// A description of the first invalid row.
    pub(crate) fn from_rows(rows: &[AuthRow], token_key: Bytes) -> Result<AuthStore, String> {
        let mut enabled = false;
        let mut revision = 0;
        let mut users = Vec::new();
        let mut roles = Vec::new();
        let invalid = |row: &AuthRow, what: &str| {
            format!("the row {:?} is not {what}", String::from_utf8_lossy(&row.key))
        };
        for row in rows {
            match row.table {
                AuthTable::Auth if row.key == rows::ENABLED => enabled = row.value.as_ref() == [1],
                AuthTable::Auth if row.key == rows::REVISION => {
                    let bytes = row.value.as_ref().try_into();
                    revision =
                        u64::from_be_bytes(bytes.map_err(|_| invalid(row, "a number of 8 bytes"))?);
                }
                AuthTable::Auth => {}
                AuthTable::User => {
                    let user = User::decode(row.value.clone());
                    users.push(user.map_err(|_| invalid(row, "a user"))?);
                }
                AuthTable::Role => {
                    let role = Role::decode(row.value.clone());
                    roles.push(role.map_err(|_| invalid(row, "a role"))?);
                }
            }
        }
        Ok(AuthStore::restore(enabled, revision, users, roles, token_key))
    }
}
