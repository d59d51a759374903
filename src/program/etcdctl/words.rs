//! The arguments of a command that are texts, such as names and IDs. Keys and values may be any
//! bytes, and are read in [`kv`](super::kv).

use std::ffi::OsString;

use super::notation::uint;
use super::{Call, Failure, bad_arguments};

impl Call {
    /// Returns all arguments that are not flags.
    pub(super) fn words(&self) -> Result<Vec<&str>, Failure> {
        self.arguments.positional.iter().map(word).collect()
    }

    /// The original ignores them, so `defrag HOST` would run on the default endpoint.
    pub(super) fn no_arguments(&self) -> Result<(), Failure> {
        if are_empty(&self.arguments.positional) {
            return Ok(());
        }
        Err(bad_arguments("this command has no arguments; to name a server, use --endpoints"))
    }

    /// Returns the arguments. Fails with `message` if their number is not `N`.
    pub(super) fn exactly<const N: usize>(&self, message: &str) -> Result<[&str; N], Failure> {
        self.words()?.try_into().map_err(|_| bad_arguments(message))
    }
}

/// Scripts pass an empty argument for an option that they leave out, as in `"$lease_option"`.
pub(super) fn are_empty(arguments: &[OsString]) -> bool {
    arguments.iter().all(|argument| argument.is_empty())
}

/// Returns an argument as text.
pub(super) fn word(argument: &OsString) -> Result<&str, Failure> {
    let word = argument.to_str();
    word.ok_or_else(|| bad_arguments(format!("argument {argument:?} is not UTF-8")))
}

/// Reads the ID of a member.
pub(super) fn member_id(text: &str) -> Result<u64, Failure> {
    let id = uint(text.trim(), 16);
    id.map_err(|why| bad_arguments(format!("bad member ID arg ({why}), expecting ID in Hex")))
}
