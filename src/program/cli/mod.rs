//! What the commands do, and what they share with etcdctl: flags, help texts and the client. `commands` lists them.

pub(crate) mod arguments;
pub(crate) mod client;
pub(crate) mod completion;
pub(crate) mod connection;
pub(crate) mod help;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod kubernetes;
pub(crate) mod line;
pub(crate) mod offline;
pub(crate) mod password;
pub(crate) mod progress;
mod raw;
pub(crate) mod rescue;
pub(crate) mod restore;
pub(crate) mod save;
pub(crate) mod snapshot;
pub(crate) mod state;
pub(crate) mod status;
pub(crate) mod table;
pub(crate) mod test_cluster;
pub(crate) mod top;

pub(crate) use super::failure::{EXIT_BAD_FEATURE, EXIT_ERROR, EXIT_SERVER, EXIT_USAGE, Failure};
