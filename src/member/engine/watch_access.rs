//! Checks the permission of a client's watches: when each is created, and for each event after a change of users or roles.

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
    /// `None` if the client has proved its user with a certificate.
    password_hash: Option<Bytes>,
}

impl WatchAccess {
    pub(super) fn new(engine: Engine) -> WatchAccess {
        WatchAccess { engine, login: None }
    }

    /// Checks the permission with the stream's credentials, and remembers their user.
    fn authorize(&mut self, access: Access<'_>) -> Result<(), Error> {
        // Read before the credentials are verified, so that a later password is never taken for theirs.
        let outline = self.engine.outline();
        if let Some(Identity { user, .. }) = self.engine.authorize(access)?
            && let Ok(found) = outline.auth.user(&user)
        {
            let has_token =
                self.engine.client.as_ref().is_some_and(|client| client.token.is_some());
            let password_hash = if has_token { Some(found.password.clone()) } else { None };
            self.login = Some(Login { user, password_hash });
        }
        Ok(())
    }
}

impl Check for WatchAccess {
    fn may_create(&mut self, key: &[u8], range_end: &[u8]) -> Result<(), String> {
        self.authorize(Access::Read(key, range_end)).map_err(cancel_reason)
    }

    fn may_receive(&mut self, key: &[u8]) -> Result<(), Error> {
        let (outline, access) = (self.engine.outline(), Access::Read(key, b""));
        if !outline.auth.is_enabled() {
            return Ok(());
        }
        let Some(Login { user, password_hash }) = &self.login else {
            return self.authorize(access);
        };
        if let (Some(of_login), Ok(now)) = (password_hash, outline.auth.user(user))
            && now.password != *of_login
        {
            return Err(Error::InvalidAuthToken);
        }
        let identity = Identity { user: user.clone(), auth_revision: outline.auth.revision() };
        let allowed = outline.authorize(Some(&identity), access);
        allowed.inspect_err(|error| self.engine.log_denied(error, Some(&identity)))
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
