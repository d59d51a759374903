//! Saves the keys of a store, shows what has changed since, and puts them back. It uses only etcd's API.
//!
//! `src/doc/saved_state.md` is the page of `kvorum::saved_state`.

mod compare;
mod diff;
mod file;
mod identity;
pub mod kubernetes;
mod marks;
mod reset;
mod selection;
mod settle;
mod store;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::{fmt, io};

use kvorum_member::error::Error as StoreError;
use kvorum_member::pb::etcdserverpb::{LeaseGrantRequest, LeaseTimeToLiveRequest};
use kvorum_member::pb::mvccpb::KeyValue;

pub use self::diff::{Change, ChangeKind, Diff, Field};
pub(crate) use self::identity::IDENTITY_LEASE;
pub use self::kubernetes::Object;
use self::marks::Marks;
pub use self::reset::Reset;
pub use self::selection::Selection;
pub use self::store::Store;

/// A saved state is held in memory, and can have this size.
const BYTES_MAX: usize = 1 << 30;

/// The selected keys of a store at one revision, with their values and leases.
#[derive(Clone)]
pub struct SavedState {
    contents: Contents,
    allows_other_cluster: bool,
    shows_secrets: bool,
    marks: Marks,
}

/// What a file contains.
#[derive(Clone, prost::Message)]
struct Contents {
    #[prost(uint64, tag = "1")]
    cluster_id: u64,
    #[prost(int64, tag = "2")]
    revision: i64,
    /// A key must be in each of them.
    #[prost(message, repeated, tag = "3")]
    selections: Vec<Selection>,
    /// In the order of their keys.
    #[prost(message, repeated, tag = "4")]
    kvs: Vec<KeyValue>,
    #[prost(message, repeated, tag = "5")]
    leases: Vec<LeaseGrantRequest>,
    /// See [`identity`]. The files of earlier versions, and those of a full store, have none.
    #[prost(int64, optional, tag = "6")]
    identity: Option<i64>,
}

/// Why a state was not saved, read, compared or reset.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// A request failed. A reset may be incomplete; the next one completes it.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// Another client has changed keys for as long as a save has waited. These were the last ones.
    #[error("another client keeps changing {}; stop it before the save, or exclude these keys", reset::first_of(.0))]
    Unsettled(Vec<bytes::Bytes>),
    /// The selection cannot match any key.
    #[error("no key can be selected: check --prefix and --exclude, also those of `state save`")]
    NothingSelected,
    /// The selected keys are too large.
    #[error("the state is larger than 1 GiB: select fewer keys with --prefix or --exclude")]
    TooLarge,
    /// The file cannot be read or written.
    #[error("cannot {action} {}: {error}; check the path and its permissions", path.display())]
    Io {
        /// `read` or `write`.
        action: &'static str,
        /// The file.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The file is not a complete saved state in a known format.
    #[error("{} {problem}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong, and what to do.
        problem: &'static str,
    },
    /// The state was saved from another cluster. Nothing was written.
    #[error(
        "the state was saved from cluster {saved:x}, and this is {}. A reset would delete its data: \
         check --endpoints, save the state again, or set --allow-other-cluster",
        if saved == found {
            format!("another cluster with the same ID, or one that has lost the lease {IDENTITY_LEASE:x} of the save")
        } else {
            format!("cluster {found:x}")
        }
    )]
    OtherCluster {
        /// The ID of the cluster that was saved.
        saved: u64,
        /// The ID of the cluster that answered.
        found: u64,
    },
    /// A write of a reset failed.
    #[error(
        "cannot reset {}: {error}. The reset is incomplete: remove the cause, or leave the key out with \
         --exclude, and run it again",
        text(key)
    )]
    Write {
        /// The key.
        key: bytes::Bytes,
        /// The error of the request.
        error: StoreError,
    },
    /// These keys changed again after each pass of the reset.
    #[error(
        "the reset did not finish, because another client keeps changing these keys: {}. Stop that \
         client, or leave the keys out with --exclude",
        reset::first_of(.0)
    )]
    KeepsChanging(Vec<bytes::Bytes>),
}

impl SavedState {
    /// Reads the selected keys at one revision. Changes no key. The first save from a store grants one lease without
    /// keys, by which a reset recognizes that store.
    ///
    /// # Errors
    /// [`StateError::Store`], [`StateError::NothingSelected`], [`StateError::TooLarge`].
    pub async fn save(store: &impl Store, selection: Selection) -> Result<SavedState, StateError> {
        let selections = vec![selection];
        let identity = identity::read_or_create(store).await?;
        let list = || store::list(store, &selections, false);
        let (header, mut kvs) = store::despite_compaction(list).await?;
        let ids: BTreeSet<i64> = kvs.iter().map(|kv| kv.lease).filter(|id| *id != 0).collect();
        let ask = |id| store.lease_time_to_live(LeaseTimeToLiveRequest { id, keys: false });
        let leases: Vec<LeaseGrantRequest> = store::pipelined(ids.into_iter().map(ask))
            .await?
            .into_iter()
            .filter(|lease| lease.granted_ttl > 0)
            .map(|lease| LeaseGrantRequest { id: lease.id, ttl: lease.granted_ttl })
            .collect();
        // A lease that has ended meanwhile has deleted its keys.
        let has = |id: i64| leases.binary_search_by_key(&id, |lease| lease.id).is_ok();
        kvs.retain(|kv| kv.lease == 0 || has(kv.lease));
        let (cluster_id, revision) = (header.cluster_id, header.revision);
        let contents = Contents { cluster_id, revision, selections, kvs, leases, identity };
        Ok(SavedState::new(contents))
    }

    fn new(contents: Contents) -> SavedState {
        SavedState {
            contents,
            allows_other_cluster: false,
            shows_secrets: false,
            marks: Marks::default(),
        }
    }

    /// Limits [`diff`](SavedState::diff) and [`reset`](SavedState::reset) to a part of what was selected.
    #[must_use]
    pub fn select(mut self, selection: Selection) -> SavedState {
        self.contents.kvs.retain(|kv| selection.contains(&kv.key));
        self.contents.selections.push(selection);
        self
    }

    /// Lets [`reset`](SavedState::reset) replace the keys of a cluster other than the saved one.
    #[must_use]
    pub fn allow_other_cluster(self) -> SavedState {
        SavedState { allows_other_cluster: true, ..self }
    }

    /// Lets [`diff`](SavedState::diff) show the values that it otherwise hides: see [`Field`].
    #[must_use]
    pub fn show_secrets(self) -> SavedState {
        SavedState { shows_secrets: true, ..self }
    }

    /// The number of saved keys.
    pub fn key_count(&self) -> usize {
        self.contents.kvs.len()
    }

    /// A key as it was saved.
    pub fn get(&self, key: &[u8]) -> Option<&KeyValue> {
        let kvs = &self.contents.kvs;
        kvs.get(kvs.binary_search_by(|kv| kv.key[..].cmp(key)).ok()?)
    }

    /// Whether a saved key begins so.
    pub fn has_prefix(&self, prefix: &[u8]) -> bool {
        self.contents.kvs.iter().any(|kv| kv.key.starts_with(prefix))
    }

    /// The revision at which the keys were read.
    pub fn revision(&self) -> i64 {
        self.contents.revision
    }
}

/// Shows no values, because they may be secrets.
impl fmt::Debug for SavedState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SavedState({} keys at revision {})", self.key_count(), self.revision())
    }
}

/// A key or a name as text. What would disturb a terminal or a line is escaped.
fn text(bytes: &[u8]) -> String {
    match str::from_utf8(bytes) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => bytes.escape_ascii().to_string(),
    }
}
