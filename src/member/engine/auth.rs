//! etcd's Auth service: logins, users, roles and permissions.
//!
//! A password never leaves this file: only its bcrypt hash is proposed. A login writes nothing, except that the
//! first one proposes the key that signs simple tokens. Lists of users and roles are linearizable reads, as in
//! etcd.
//!
//! A *simple token* is the alternative to a JWT. It is signed with that replicated key and the user's password hash, so
//! any member can verify it. The *outline* is a copy of the state without keys and leases, which is read without the
//! state's lock.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;

use super::caller::check_auth_revision;
use super::commit::response;
use super::{Engine, Snapshot};
use crate::auth::tokens::{Claims, Tokens};
use crate::error::Error;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::{AuthChange, Identity, auth_change::Change, command::Request};
use crate::state::{Access, AuthStore};

/// The longest name of a user or role in bytes. A checkpoint cannot store longer ones.
const NAME_BYTES_MAX: usize = 4096;
/// The length of the key that signs simple tokens.
const TOKEN_KEY_BYTES: usize = 32;

/// Methods that change users, roles or settings. The responses have only a header.
macro_rules! changes {
    ($($(#[$doc:meta])* $method:ident($request:ident) -> $response:ident = $change:ident($subject:expr);)+) => {
        impl Engine {$(
            $(#[$doc])*
            ///
            /// # Errors
            /// etcd's error for the request, or no response from the cluster.
            pub async fn $method(&self, request: $request) -> Result<$response, Error> {
                let identity = self.authorize(Access::Root)?;
                let subject: fn(&$request) -> String = $subject;
                let (subject, change) = (subject(&request), Change::$change(request));
                let kind = stringify!($method);
                let header = self.change_auth(kind, subject, identity, change).await?;
                Ok($response { header })
            }
        )+}
    };
}

changes! {
    /// Enables authentication. The user `root` with the role `root` must exist.
    auth_enable(AuthEnableRequest) -> AuthEnableResponse = Enable(|_| String::new());
    /// Disables authentication. Simple tokens become invalid; users and roles remain.
    auth_disable(AuthDisableRequest) -> AuthDisableResponse = Disable(|_| String::new());
    /// Removes a user.
    user_delete(AuthUserDeleteRequest) -> AuthUserDeleteResponse =
        UserDelete(|request| request.name.clone());
    /// Grants a role to a user.
    user_grant_role(AuthUserGrantRoleRequest) -> AuthUserGrantRoleResponse =
        UserGrantRole(|request| format!("role {} to user {}", request.role, request.user));
    /// Revokes a role from a user.
    user_revoke_role(AuthUserRevokeRoleRequest) -> AuthUserRevokeRoleResponse =
        UserRevokeRole(|request| format!("role {} from user {}", request.role, request.name));
    /// Adds a role without permissions.
    role_add(AuthRoleAddRequest) -> AuthRoleAddResponse = RoleAdd(|request| request.name.clone());
    /// Removes a role, also from all users.
    role_delete(AuthRoleDeleteRequest) -> AuthRoleDeleteResponse =
        RoleDelete(|request| request.role.clone());
    /// Grants a permission to a role.
    role_grant_permission(AuthRoleGrantPermissionRequest) -> AuthRoleGrantPermissionResponse =
        RoleGrantPermission(|request| {
            let permission = request.perm.clone().unwrap_or_default();
            let keys = range(&permission.key, &permission.range_end);
            format!("{} on {keys} to role {}", permission.perm_type().as_str_name(), request.name)
        });
    /// Revokes a permission from a role.
    role_revoke_permission(AuthRoleRevokePermissionRequest) -> AuthRoleRevokePermissionResponse =
        RoleRevokePermission(|request| {
            format!("{} from role {}", range(&request.key, &request.range_end), request.role)
        });
}

impl Engine {
    /// Whether authentication is enabled, and the auth revision, as this member knows them.
    pub fn auth_status(&self) -> AuthStatusResponse {
        let outline = self.outline();
        AuthStatusResponse {
            header: Some(self.header_at(outline.revision)),
            enabled: outline.auth.is_enabled(),
            auth_revision: outline.auth.revision(),
        }
    }

    /// Like [`Engine::auth_status`], but linearizable. Needs no permission, but as in etcd, an invalid token is
    /// rejected.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`], or no response from the cluster.
    pub async fn current_auth_status(&self) -> Result<AuthStatusResponse, Error> {
        self.linearizable_barrier().await?;
        self.authorize(Access::Nothing)?;
        Ok(self.auth_status())
    }

    /// Returns a token for a user's password.
    ///
    /// # Errors
    /// [`Error::AuthNotEnabled`], [`Error::AuthFailed`], [`Error::NoPasswordUser`] for a user who
    /// has no password, or no response from the cluster.
    pub async fn authenticate(
        &self,
        request: AuthenticateRequest,
    ) -> Result<AuthenticateResponse, Error> {
        self.linearizable_barrier().await?;
        let AuthenticateRequest { name, password } = request;
        let token = self.login(&name, password).await;
        let token = token.inspect_err(|error| self.log_failed_login(error, &name))?;
        Ok(AuthenticateResponse { header: Some(self.header()), token })
    }

    /// Starts a snapshot for a client that sends its password in the call. Unlike a login, this works without a
    /// quorum.
    ///
    /// This member may not know of a changed password. So the client gets no token, and only the data that
    /// the member had while this password was valid.
    #[doc(hidden)]
    pub async fn snapshot_with_password(
        &self,
        AuthenticateRequest { name, password }: AuthenticateRequest,
    ) -> Result<Snapshot, Error> {
        // Catch up on changed passwords if possible. Without a leader, the barrier would only time out.
        if self.has_leader() {
            self.linearizable_barrier().await?;
        }
        let (_, auth_revision) = match self.verify_password(&name, password).await {
            Err(Error::AuthNotEnabled) => return self.begin_snapshot().await,
            // If `--auth-token` selects no kind of token, every login fails. This call must not bypass that.
            Ok(_) if matches!(self.parts.tokens, Tokens::None) => return Err(Error::AuthFailed),
            verified => verified.inspect_err(|error| self.log_failed_login(error, &name))?,
        };
        let identity = Identity { user: name, auth_revision };
        let check = || {
            let state = self.outline();
            check_auth_revision(&state.auth, Some(&identity))?;
            state.authorize(Some(&identity), Access::Root)
        };
        check().inspect_err(|error| self.log_denied(error, Some(&identity)))?;
        // The client has no token, so the member takes the snapshot on its own behalf.
        let snapshot = self.for_member().begin_snapshot().await?;
        // Check again: users or roles may have changed before the snapshot was taken.
        check().map(|()| snapshot)
    }

    /// Logs a denied login. Omits a name that is too long to belong to a user.
    fn log_failed_login(&self, error: &Error, name: &str) {
        self.log_denied_login(error, Some(name).filter(|name| name.len() <= NAME_BYTES_MAX));
    }

    /// Verifies a user's password. Returns the stored hash, and the auth revision at which it was read.
    async fn verify_password(&self, name: &str, password: String) -> Result<(Bytes, u64), Error> {
        let (stored, revision) = {
            let auth = &self.outline().auth;
            if !auth.is_enabled() {
                return Err(Error::AuthNotEnabled);
            }
            let user = auth.user(name).map_err(|_| Error::AuthFailed)?;
            if user.options.is_some_and(|options| options.no_password) {
                return Err(Error::NoPasswordUser);
            }
            (user.password.clone(), auth.revision())
        };
        if !self.parts.passwords.verify(name, password, stored.clone()).await? {
            return Err(Error::AuthFailed);
        }
        Ok((stored, revision))
    }

    /// Verifies a user's password and issues a token of the kind that `--auth-token` selects.
    async fn login(&self, name: &str, password: String) -> Result<String, Error> {
        let (stored, revision) = self.verify_password(name, password).await?;
        match &self.parts.tokens {
            Tokens::Jwt(tokens) => tokens.issue(&Claims::new(name, revision, &stored)),
            Tokens::Simple(tokens) => {
                self.ensure_token_key().await?;
                let state = self.outline();
                // The password may have changed since it was verified. The token is signed with the current hash, so
                // without this check the old password would yield a valid token.
                let is_same = state.auth.user(name).is_ok_and(|user| user.password == stored);
                if !is_same {
                    return Err(Error::AuthFailed);
                }
                let secret = state.auth.token_secret(name).ok_or(Error::AuthFailed)?;
                // The token carries the applied index, so that a lagging member knows to catch up before verifying it.
                tokens.issue(name, state.applied.index, &secret)
            }
            // As in etcd, a login fails if `--auth-token` selects no kind of token.
            Tokens::None => Err(Error::AuthFailed),
        }
    }

    /// Proposes a random key for signing simple tokens, unless the state has one. The first key applied wins.
    async fn ensure_token_key(&self) -> Result<(), Error> {
        if !self.outline().auth.token_key().is_empty() {
            return Ok(());
        }
        let mut key = [0; TOKEN_KEY_BYTES];
        getrandom::fill(&mut key).map_err(|_| Error::Stopped)?;
        let change = Some(Change::TokenKey(Bytes::copy_from_slice(&key)));
        // The member proposes the key on its own behalf, because the user who logs in need not be root.
        self.commit(None, Request::Auth(AuthChange { change })).await.map(drop)
    }

    /// Adds a user. The request has the password, or the option that there is none.
    ///
    /// # Errors
    /// [`Error::UserEmpty`], [`Error::UserAlreadyExists`], [`Error::PasswordTooLong`], or no
    /// response from the cluster.
    pub async fn user_add(
        &self,
        mut request: AuthUserAddRequest,
    ) -> Result<AuthUserAddResponse, Error> {
        let identity = self.authorize(Access::Root)?;
        let password = std::mem::take(&mut request.password);
        if request.options.is_none_or(|options| !options.no_password) {
            request.hashed_password = self.hash_password(password).await?;
        }
        let name = request.name.clone();
        let change = Change::UserAdd(request);
        let header = self.change_auth("user_add", name, identity, change).await?;
        Ok(AuthUserAddResponse { header })
    }

    /// Changes a user's password.
    ///
    /// # Errors
    /// [`Error::UserNotFound`], [`Error::PasswordTooLong`], or no response from the cluster.
    pub async fn user_change_password(
        &self,
        mut request: AuthUserChangePasswordRequest,
    ) -> Result<AuthUserChangePasswordResponse, Error> {
        let identity = self.authorize(Access::Root)?;
        let password = std::mem::take(&mut request.password);
        // An empty password leaves the `hashed_password` that the client sent.
        if !password.is_empty() {
            request.hashed_password = match self.hash_if_unchanged(&request.name, &password).await?
            {
                Some(stored) => STANDARD.encode(stored),
                None => self.hash_password(password).await?,
            };
        }
        let name = request.name.clone();
        let change = Change::UserChangePassword(request);
        let header = self.change_auth("user_change_password", name, identity, change).await?;
        Ok(AuthUserChangePasswordResponse { header })
    }

    /// The user's stored hash, if it is one of this password. A new hash would have another salt, which invalidates the
    /// user's tokens and ends its watches. Playbooks set the same password at each run.
    async fn hash_if_unchanged(&self, name: &str, password: &str) -> Result<Option<Bytes>, Error> {
        let Ok(stored) = self.outline().auth.user(name).map(|user| user.password.clone()) else {
            return Ok(None);
        };
        let is_unchanged = self.parts.passwords.is_current_hash(name, password, &stored).await?;
        Ok(if is_unchanged { Some(stored) } else { None })
    }

    /// Returns the bcrypt hash of a password in base64, as requests carry it.
    async fn hash_password(&self, password: String) -> Result<String, Error> {
        Ok(STANDARD.encode(self.parts.passwords.hash(password).await?))
    }

    /// Returns the roles of a user. A user without the role root may ask only for itself.
    ///
    /// # Errors
    /// [`Error::UserNotFound`], or no response from the cluster.
    pub async fn user_get(
        &self,
        request: AuthUserGetRequest,
    ) -> Result<AuthUserGetResponse, Error> {
        let roles = |auth: &AuthStore| Ok(auth.user(&request.name)?.roles.clone());
        let (header, roles) = self.read_auth(Access::ThisUser(&request.name), roles).await?;
        Ok(AuthUserGetResponse { header, roles })
    }

    /// Lists all users.
    ///
    /// # Errors
    /// No response from the cluster.
    pub async fn user_list(&self, _: AuthUserListRequest) -> Result<AuthUserListResponse, Error> {
        let names = |auth: &AuthStore| Ok(auth.users().map(|user| text(&user.name)).collect());
        let (header, users) = self.read_auth(Access::Root, names).await?;
        Ok(AuthUserListResponse { header, users })
    }

    /// Returns the permissions of a role. A user without the role root may ask only for its roles.
    ///
    /// # Errors
    /// [`Error::RoleNotFound`], or no response from the cluster.
    pub async fn role_get(
        &self,
        request: AuthRoleGetRequest,
    ) -> Result<AuthRoleGetResponse, Error> {
        let permissions = |auth: &AuthStore| auth.permissions_of_role(&request.role);
        let (header, perm) = self.read_auth(Access::Role(&request.role), permissions).await?;
        Ok(AuthRoleGetResponse { header, perm })
    }

    /// Lists all roles.
    ///
    /// # Errors
    /// No response from the cluster.
    pub async fn role_list(&self, _: AuthRoleListRequest) -> Result<AuthRoleListResponse, Error> {
        let names = |auth: &AuthStore| Ok(auth.roles().map(|role| text(&role.name)).collect());
        let (header, roles) = self.read_auth(Access::Root, names).await?;
        Ok(AuthRoleListResponse { header, roles })
    }

    /// Runs `read` as a linearizable read of the users and roles, if the client has `access`. Returns the header of
    /// the response with the result.
    async fn read_auth<T>(
        &self,
        access: Access<'_>,
        read: impl FnOnce(&AuthStore) -> Result<T, Error>,
    ) -> Result<(Option<ResponseHeader>, T), Error> {
        self.linearizable_barrier().await?;
        self.authorize(access)?;
        let outline = self.outline();
        Ok((Some(self.header_at(outline.revision)), read(&outline.auth)?))
    }

    /// Proposes a change on behalf of `identity`, waits until it is applied, and writes it to the audit log. Returns
    /// the header of the response. `kind` and `subject` name the operation and its target in the audit log.
    async fn change_auth(
        &self,
        kind: &'static str,
        subject: String,
        identity: Option<Identity>,
        change: Change,
    ) -> Result<Option<ResponseHeader>, Error> {
        let is_too_long = match &change {
            Change::UserAdd(request) => request.name.len() > NAME_BYTES_MAX,
            Change::RoleAdd(request) => request.name.len() > NAME_BYTES_MAX,
            _ => false,
        };
        if is_too_long {
            // This path awaits nothing else, so a caller's retry loop would otherwise never yield to other tasks.
            tokio::task::coop::consume_budget().await;
            return Err(Error::RequestTooLarge);
        }
        let request = Request::Auth(AuthChange { change: Some(change) });
        let commit = |engine: Engine, identity| async move {
            response!(Auth, engine.commit(identity, request).await?)
        };
        self.audited(kind, subject, identity, commit).await
    }
}

fn text(name: &Bytes) -> String {
    String::from_utf8_lossy(name).into_owned()
}

/// The keys of a permission, for the audit log.
fn range(key: &[u8], end: &[u8]) -> String {
    match end {
        [] => key.escape_ascii().to_string(),
        _ => format!("[{}, {})", key.escape_ascii(), end.escape_ascii()),
    }
}
