//! Starts a server on a data directory that has changed since it stopped: damaged, of another
//! version, or with missing files.
//!
//! * [`repair`]: a member of a cluster whose checkpoint is damaged gets the state from a peer.
//! * [`damaged`]: random damage to the directory of a single member is refused, or loses nothing.
//! * [`current`]: `CURRENT`, which names the checkpoint in use, is written again, or the start is
//!   refused.
//! * [`etcds`]: an etcd that is started there by mistake exits and changes nothing.
//! * [`first_start`]: a failed first start changes nothing.
//! * [`formats`]: opens directories of released versions, which are in this repository.
//! * [`in_sled`]: the versions are in sled up to a limit, and are found there after damage.
//! * [`lost_files`]: other programs remove, replace or truncate the files of a running member.
//! * [`long_log`]: a start applies a long log with little memory.
//! * [`parts`]: a directory with only a part of a member is refused.
//! * [`sorted`]: a rewrite sorts the version file by key, and changes no result.

mod current;
mod damaged;
mod etcds;
mod first_start;
mod formats;
mod in_sled;
mod long_log;
mod lost_files;
mod parts;
mod repair;
pub(crate) mod rig;
mod sorted;
