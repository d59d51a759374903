//! Checks the permission of a client's watches: when each is created, and after each change of users or roles.

use bytes::Bytes;

use super::Engine;
use crate::error::Error;
use crate::pb::kvorumpb::Identity;
use crate::runtime::watch_hub::Check;
use crate::state::Access;

/// The permissions of one watch stream.
pub(super) struct WatchAccess {
    /// It acts for the client.
    engine: Engine,
    /// `None` until the credentials of the stream have been verified, which needs authentication to be enabled.
    login: Option<Login>,
}

/// The user of a stream. Its open watches outlive its token, but not its password.
struct Login {
    user: String,
    password_hash: Bytes,
}

impl WatchAccess {
    pub(super) fn new(engine: Engine) -> WatchAccess {
        WatchAccess { engine, login: None }
    }
}

impl Check for WatchAccess {
    fn may_create(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String> {
        // Read before the credentials are verified, so that a later password is never taken for theirs.
        let outline = self.engine.outline();
        let identity = self.engine.authorize(Access::Read(key, range_end));
        if let Some(Identity { user, .. }) = identity.map_err(cancel_reason)?
            && let Ok(found) = outline.auth.user(&user)
        {
            self.login = Some(Login { user, password_hash: found.password.clone() });
        }
        Ok(())
    }

    fn needs_new_login(&self) -> bool {
        let auth = &self.engine.outline().auth;
        if !auth.is_enabled() {
            return false;
        }
        match &self.login {
            Some(Login { user, password_hash }) => {
                auth.user(user).is_ok_and(|user| user.password != *password_hash)
            }
            // A client with a password gets no token while authentication is off.
            None => !matches!(self.engine.identity(), Ok(Some(found)) if !found.user.is_empty()),
        }
    }

    fn may_continue(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String> {
        let Some(login) = &self.login else { return self.may_create(key, range_end) };
        let outline = self.engine.outline();
        let identity =
            Identity { user: login.user.clone(), auth_revision: outline.auth.revision() };
        let allowed = outline.authorize(Some(&identity), Access::Read(key, range_end));
        allowed
            .inspect_err(|error| self.engine.log_denied(error, Some(&identity)))
            .map_err(cancel_reason)
    }
}

/// The reason for a watch that is not allowed, in etcd's words.
fn cancel_reason(error: Error) -> String {
    let code = match error {
        Error::InvalidAuthToken => "Unauthenticated",
        Error::AuthOldRevision | Error::UserEmpty => "InvalidArgument",
        _ => "PermissionDenied",
    };
    format!("rpc error: code = {code} desc = {error}")
}
