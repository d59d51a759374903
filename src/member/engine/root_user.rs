//! Enables authentication with a password for `root`, in the steps that a client would take.
//!
//! Several members can do so at the same time, and a crash can come between two steps. So an attempt continues from
//! any state. It acts as a client without a login, so that a late step changes nothing once authentication is enabled.

use super::Engine;
use crate::error::Error;
use crate::pb::etcdserverpb::{
    AuthEnableRequest, AuthUserAddRequest, AuthUserChangePasswordRequest, AuthUserDeleteRequest,
    AuthUserGrantRoleRequest,
};
use crate::state::auth::store::ROOT;

impl Engine {
    /// Gives `root` this password and enables authentication, unless the cluster has enabled it.
    ///
    /// # Errors
    /// [`Error::PasswordTooLong`]. After any other error, the caller should retry.
    #[doc(hidden)]
    pub async fn ensure_auth(&self, password: &str) -> Result<(), Error> {
        self.linearizable_barrier().await?;
        if self.auth_status().enabled {
            return Ok(());
        }
        let client = self.for_anonymous_client();
        client.set_root_password(password.to_owned()).await?;
        let grant = AuthUserGrantRoleRequest { user: ROOT.to_owned(), role: ROOT.to_owned() };
        client.user_grant_role(grant).await?;
        client.auth_enable(AuthEnableRequest {}).await.map(drop)
    }

    async fn set_root_password(&self, password: String) -> Result<(), Error> {
        let name = ROOT.to_owned();
        let options = self.outline().auth.user(ROOT).map(|root| root.options.unwrap_or_default());
        if let Ok(options) = options {
            if !options.no_password {
                let change = AuthUserChangePasswordRequest { name, password, ..Default::default() };
                return self.user_change_password(change).await.map(drop);
            }
            // Such a user cannot get a password.
            self.user_delete(AuthUserDeleteRequest { name: name.clone() }).await?;
        }
        self.user_add(AuthUserAddRequest { name, password, ..Default::default() }).await.map(drop)
    }
}
