//! What a JSON Web Token says about its login.

use base64::Engine as _;

use super::BASE64;
use crate::auth::sha256::sha256;

/// The claims of a token, without its times.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claims {
    /// The name of the user.
    pub(crate) user: String,
    /// The revision of users and roles at the login.
    pub(crate) revision: u64,
    /// Identifies the password of the login. Tokens of other issuers, such as etcd, lack it.
    pub(crate) password_id: Option<String>,
}

impl Claims {
    /// The claims for a login with the password that has this bcrypt hash.
    pub(crate) fn new(user: &str, revision: u64, password_hash: &[u8]) -> Claims {
        Claims { user: user.to_owned(), revision, password_id: Some(password_id(password_hash)) }
    }

    /// Whether the user may have got another password since the login. `revision` is that of the store, and
    /// `password_hash` is `None` if the user no longer exists.
    pub(crate) fn is_outdated(&self, revision: u64, password_hash: Option<&[u8]>) -> bool {
        if self.revision >= revision {
            return false;
        }
        password_hash.is_none_or(|hash| self.password_id != Some(password_id(hash)))
    }
}

/// The bcrypt hash contains a random salt, so nobody can test guessed passwords against this value.
fn password_id(password_hash: &[u8]) -> String {
    BASE64.encode(sha256(password_hash))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_outdated_unless_its_password_is_known_to_be_current() {
        let own = Claims::new("root", 5, b"old");
        assert!(!own.is_outdated(6, Some(b"old")), "an unrelated change");
        assert!(own.is_outdated(6, Some(b"new")));
        assert!(own.is_outdated(6, None));
        assert!(!own.is_outdated(4, Some(b"older")), "a member that is behind");

        let foreign = Claims { password_id: None, ..own };
        assert!(!foreign.is_outdated(5, Some(b"old")));
        assert!(foreign.is_outdated(6, Some(b"old")));
    }
}
