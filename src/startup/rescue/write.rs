//! Writes a rescued state to a snapshot file, and finds the lost values that are part of it.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use prost::Message as _;

use super::missing::Missing;
use super::replay::{Candidate, lost_key};
use super::{RescueError, Rescued, failed};
use crate::os::files;
use crate::pb::mvccpb::KeyValue;
use crate::snapshot::save::Save;
use crate::snapshot::state_lock::StateLock;

/// Writes the snapshot file at `path`. A lost value becomes a delete, so that its key does not get an earlier value.
pub(super) fn write(candidate: Candidate, path: &Path) -> Result<Rescued, RescueError> {
    let Candidate { state, lost_value: lost_value_placeholder, missing: other_missing, .. } =
        candidate;
    let state = Arc::new(StateLock::new(state));
    let mut lost = BTreeMap::new();
    // An interrupted rescue leaves this file.
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    files::if_there(fs::remove_file(&part)).map_err(failed("remove", part.as_ref()))?;
    let save = Save::new(&state, &Arc::default());
    let written = save.write_file(path, |(revision, tombstone, kv)| {
        let Some(key) = lost_key(&kv, &lost_value_placeholder) else {
            return (revision, tombstone, kv);
        };
        lost.insert(revision, key.clone());
        (revision, true, KeyValue { key, ..KeyValue::default() }.encode_to_vec().into())
    });
    written.map_err(failed("write", path))?;
    let state = state.blocking_read();
    let store = state.store();
    // Without the checkpoint's head, the first members of the cluster are unknown.
    let is_alone = state.member_id() != 0 && state.members().records().len() == 1;
    let mut keys = store.keys_total();
    let mut missing = Vec::new();
    for (revision, key) in lost {
        let is_current =
            store.get(&key, store.revision()).is_some_and(|latest| latest.revision == revision);
        if is_current {
            keys -= 1;
        }
        missing.push(Missing::Value { key, revision: revision.main, is_current });
    }
    missing.extend(other_missing);
    Ok(Rescued { revision: store.revision(), keys, is_alone, missing })
}
