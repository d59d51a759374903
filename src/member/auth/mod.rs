//! Passwords and tokens: what proves to this member who a client is.
//!
//! What a user may do is part of the state, and decided there. This module has no state that members
//! share: hashes and secrets are handed in.

pub mod passwords;
pub(crate) mod sha256;
pub mod tokens;
