//! Identifies the caller on whose behalf an engine runs requests, and checks its permissions.
//!
//! The program that embeds kvorum, and the member itself, may do everything. The API gives each
//! request an engine that acts for its client ([`Engine::for_client`]). While authentication is on,
//! such an engine has the permissions of the client's user, and none if the client is unauthenticated.
//!
//! The *outline* is a copy of the state without keys and leases, which is read without the state's lock.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::uri::PathAndQuery;

use super::Engine;
use crate::auth::tokens::{SimpleTokens, Tokens};
use crate::error::Error;
use crate::pb::kvorumpb::Identity;
use crate::runtime::drain::RefusableCall;
use crate::state::{Access, AuthStore, StateMachine};
use crate::trace::Trace;

/// A client's credentials. The type has no `Debug`, so that no token gets into a log.
#[derive(Clone, Default)]
#[expect(missing_debug_implementations, reason = "users do not see it")]
pub struct Credentials {
    /// The token of an `Authenticate` call.
    pub token: Option<String>,
    /// The common name in the client's verified certificate.
    pub common_name: Option<String>,
    /// The client's address, for the log.
    pub remote: Option<SocketAddr>,
    /// The method that the client calls, for the log.
    pub method: Option<PathAndQuery>,
}

impl Engine {
    /// An engine that acts for an unauthenticated client.
    #[doc(hidden)]
    pub fn for_anonymous_client(&self) -> Engine {
        let parts = Arc::clone(&self.parts);
        Engine { parts, client: Some(Arc::default()), trace: None, call: None }
    }

    /// The same engine, in a call that a drain can refuse.
    #[doc(hidden)]
    pub fn in_call(&self, call: Arc<RefusableCall>) -> Engine {
        Engine { call: Some(call), ..self.clone() }
    }

    /// Turns a stopped engine into a placeholder for a server in another process. Requests that check the caller's
    /// identity then fail with [`Error::Unimplemented`].
    #[doc(hidden)]
    pub fn as_absent(&self) -> Engine {
        self.parts.is_absent.store(true, Ordering::Relaxed);
        self.for_anonymous_client()
    }

    /// An engine that acts for the member itself, and needs no permissions. It serves work for a client that has no
    /// valid token, such as a cleanup after the token may have expired.
    #[doc(hidden)]
    pub fn for_member(&self) -> Engine {
        let parts = Arc::clone(&self.parts);
        Engine { parts, client: None, trace: self.trace.clone(), call: None }
    }

    /// An engine that acts for a client, in the call `trace` if that is sampled. Waits until this
    /// member can verify the client's token: it may have been issued by a member that has applied
    /// more.
    #[doc(hidden)]
    pub async fn for_client(&self, credentials: Credentials, trace: Option<Trace>) -> Engine {
        let published = &self.parts.shared.published;
        if let (Tokens::Simple(_), Some(token)) = (&self.parts.tokens, &credentials.token)
            && let Some(index) = SimpleTokens::index_of(token)
            && *published.applied.borrow() < index
        {
            // A genuine token has a committed index, which this member has applied after the barrier. Do not wait
            // for the index itself: the token may be forged, or from before a restore.
            let _ = self.linearizable_barrier().await;
        }
        let parts = Arc::clone(&self.parts);
        Engine { parts, client: Some(Arc::new(credentials)), trace, call: self.call.clone() }
    }

    /// The client's authenticated identity, with an empty user if there is none. `None` for the embedding program
    /// and the member itself.
    ///
    /// # Errors
    /// The errors of [`Engine::verify_credentials`].
    pub(super) fn identity(&self) -> Result<Option<Identity>, Error> {
        let Some(client) = &self.client else { return Ok(None) };
        // An absent engine is only a placeholder for a server in another process.
        if self.parts.is_absent.load(Ordering::Relaxed) {
            return Err(Error::Unimplemented(crate::error::advice::ONLY_IN_PROCESS));
        }
        let has_credentials = client.token.is_some() || client.common_name.is_some();
        if !has_credentials || !self.parts.shared.published.is_auth_enabled() {
            return Ok(Some(Identity::default()));
        }
        let identity = self.verify_credentials(client);
        identity.map(Some).inspect_err(|error| self.log_denied(error, None))
    }

    /// The name of a client's user, for the log. Empty if the client is unauthenticated, or authentication is disabled.
    #[doc(hidden)]
    pub fn user_of(&self, client: &Credentials) -> String {
        if !self.parts.shared.published.is_auth_enabled() {
            return String::new();
        }
        self.verify_credentials(client).unwrap_or_default().user
    }

    /// Derives a client's identity from its token or, without a token, from its certificate. The identity is empty if
    /// the client has neither, or authentication is disabled.
    ///
    /// # Errors
    /// [`Error::InvalidAuthToken`], and [`Error::AuthOldRevision`] for a JWT from before a change of its password.
    pub(super) fn verify_credentials(&self, client: &Credentials) -> Result<Identity, Error> {
        let auth = &self.outline().auth;
        if !auth.is_enabled() {
            return Ok(Identity::default());
        }
        let revision = auth.revision();
        // A JWT carries the auth revision of its login. Simple tokens and certificates use the current one.
        let (user, auth_revision) = match (&client.token, &client.common_name) {
            (Some(token), _) => match &self.parts.tokens {
                Tokens::Simple(tokens) => {
                    let user = tokens.verify(token, |user| auth.token_secret(user));
                    (user.ok_or(Error::InvalidAuthToken)?, revision)
                }
                Tokens::Jwt(tokens) => {
                    let claims = tokens.verify(token).ok_or(Error::InvalidAuthToken)?;
                    let password = auth.user(&claims.user).ok().map(|user| user.password.as_ref());
                    // etcd refuses such a token only for keys, and lets it save snapshots and add users.
                    if claims.is_outdated(revision, password) {
                        return Err(Error::AuthOldRevision);
                    }
                    (claims.user, claims.revision)
                }
                Tokens::None => return Err(Error::InvalidAuthToken),
            },
            (None, Some(name)) if self.parts.client_cert_auth => (name.clone(), revision),
            (None, _) => return Ok(Identity::default()),
        };
        Ok(Identity { user, auth_revision })
    }

    /// Checks that the client may do something. Returns the client's identity: the state checks it
    /// again when it applies a command. For the keys of a lease, use [`Engine::authorize_lease`].
    ///
    /// # Errors
    /// The errors of [`Engine::identity`] and [`Outline::authorize`](crate::snapshot::outline::Outline::authorize).
    pub(super) fn authorize(&self, access: Access<'_>) -> Result<Option<Identity>, Error> {
        let identity = self.identity()?;
        if identity.is_some() && self.parts.shared.published.is_auth_enabled() {
            let allowed = self.outline().authorize(identity.as_ref(), access);
            allowed.inspect_err(|error| self.log_denied(error, identity.as_ref()))?;
        }
        Ok(identity)
    }

    /// Like [`Engine::authorize`], for an access that depends on the keys of a lease.
    pub(super) async fn authorize_lease(
        &self,
        access: Access<'_>,
    ) -> Result<Option<Identity>, Error> {
        let identity = self.identity()?;
        if let Some(identity) = &identity {
            let allowed = self.check_access(identity, access).await;
            allowed.inspect_err(|error| self.log_denied(error, Some(identity)))?;
        }
        Ok(identity)
    }

    /// Checks `access` without the state's lock if possible, using the outline and the published key ranges of
    /// leases. Both can deny too much, so a denial is checked again under the lock.
    async fn check_access(&self, identity: &Identity, access: Access<'_>) -> Result<(), Error> {
        let (shared, outline) = (&self.parts.shared, self.outline());
        let may_write = |id| shared.lease_keys.may_write(&outline, identity, id);
        if outline.authorize(Some(identity), access).is_ok()
            || matches!(access, Access::WriteLease(id) if may_write(id))
        {
            return Ok(());
        }
        shared.read(|state| state.authorize(Some(identity), access)).await
    }

    /// Checks a request that another member forwards for `client`. That member has verified the client's token, but may
    /// not know of a revoked permission yet. `client` is `None` if that member acts on its own behalf, which needs no
    /// permission.
    ///
    /// # Errors
    /// The errors of [`StateMachine::authorize`], or no response from the cluster.
    #[doc(hidden)]
    pub async fn authorize_forwarded(
        &self,
        client: Option<&Identity>,
        access: Access<'_>,
    ) -> Result<(), Error> {
        if !self.parts.shared.published.is_auth_enabled() {
            return Ok(());
        }
        let Some(client) = client else { return Ok(()) };
        // The members' auth revisions can differ, so check the user at this member's revision.
        let current =
            || Identity { auth_revision: self.outline().auth.revision(), ..client.clone() };
        if self.check_access(&current(), access).await.is_ok() {
            return Ok(());
        }
        // The forwarding member may have applied a change of users that this member has not. Catch up and retry.
        self.linearizable_barrier().await?;
        let check = |state: &StateMachine| {
            let current = Identity { auth_revision: state.auth().revision(), ..client.clone() };
            state.authorize(Some(&current), access)
        };
        self.parts.shared.read(check).await
    }

    /// Whether the data may be protected by authentication. A member that has just started, or has
    /// no leader, may have missed the entry that enables it.
    #[doc(hidden)]
    pub fn may_have_auth(&self) -> bool {
        let published = &self.parts.shared.published;
        !published.has_caught_up()
            || !published.role.borrow().has_leader()
            || published.is_auth_enabled()
    }
}

/// Fails with `AuthOldRevision` if a user or role has changed since the client authenticated.
///
/// etcd checks this at the end of a read. Here each step of a read does, so that none returns keys that the client may
/// no longer read. A revision ahead of the store's also fails: a JSON Web Token from before a restore can have one.
pub(super) fn check_auth_revision(
    auth: &AuthStore,
    identity: Option<&Identity>,
) -> Result<(), Error> {
    // An unauthenticated client has the revision 0.
    let has_other_revision = |identity: &Identity| {
        identity.auth_revision != 0 && identity.auth_revision != auth.revision()
    };
    if auth.is_enabled() && identity.is_some_and(has_other_revision) {
        return Err(Error::AuthOldRevision);
    }
    Ok(())
}
