//! Why a command of the program failed, and its exit code.

use kvorum::Error;

/// etcd's exit code for a failed command.
pub(crate) const EXIT_ERROR: u8 = 1;
/// etcd's exit code for an unknown output format.
pub(crate) const EXIT_BAD_FEATURE: u8 = 4;
/// etcdctl's exit code for a failed connection or request.
pub(crate) const EXIT_SERVER: u8 = 5;
/// The usual exit code for invalid arguments.
pub(crate) const EXIT_USAGE: u8 = 2;
/// etcdctl's exit code if no connection could be made.
pub(crate) const EXIT_BAD_CONNECTION: u8 = 2;
/// etcdctl's exit code for invalid arguments.
const EXIT_BAD_ARGUMENTS: u8 = 128;

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    /// The text to print after `Error: `.
    pub(crate) message: String,
    /// The process's exit code.
    pub(crate) exit_code: u8,
    /// What a server has returned, if that is the cause.
    pub(crate) error: Option<Error>,
}

impl Failure {
    pub(crate) fn with_code(message: impl ToString, exit_code: u8) -> Failure {
        Failure { message: message.to_string(), exit_code, error: None }
    }

    /// Whether a server has returned this error.
    pub(crate) fn is(&self, error: &Error) -> bool {
        self.error.as_ref() == Some(error)
    }

    /// The command failed.
    pub(crate) fn new(error: impl ToString) -> Failure {
        Failure::with_code(error, EXIT_ERROR)
    }

    /// The command line was invalid.
    pub(crate) fn usage(message: impl ToString) -> Failure {
        Failure::with_code(message, EXIT_USAGE)
    }
}

/// The arguments of etcdctl are invalid.
pub(crate) fn bad_arguments(message: impl ToString) -> Failure {
    Failure::with_code(message, EXIT_BAD_ARGUMENTS)
}
