//! Writes a rescued state to a snapshot file, and finds the lost values that are part of it.
//!
//! A value is *lost* if it could not be read from the damaged checkpoint. The state has a random placeholder instead.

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
/// The result is the summary for the operator, which lists the lost values and all other missing data.
pub(super) fn write(candidate: Candidate, path: &Path) -> Result<Rescued, RescueError> {
    let Candidate { state, lost_value: lost_value_placeholder, missing: other_missing, .. } =
        candidate;
    let state = Arc::new(StateLock::new(state));
    let mut lost = BTreeMap::new();
    // `write_file` first writes to `<path>.part`, and fails if an interrupted rescue has left that file.
    let mut part = path.as_os_str().to_owned();
    part.push(".part");
    files::if_there(fs::remove_file(&part)).map_err(failed("remove", part.as_ref()))?;
    let mut save = Save::new(&state, &Arc::default());
    if other_missing.contains(&Missing::Auth) {
        save.enable_auth();
    }
    // The closure maps each key version to the one that is written. `true` makes it a tombstone. The closure sees each
    // version twice, so `lost` is a map by revision.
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
    // The member ID is 0 if the state was rebuilt without the checkpoint's head, the record that stores this ID. The
    // member list may then be incomplete, so a list of one does not prove that the member was alone.
    let is_alone = state.member_id() != 0 && state.members().records().len() == 1;
    // The record of a jump has the empty key, which clients do not see.
    let mut keys = store.keys_total() - u64::from(store.get(b"", store.revision()).is_some());
    let mut missing = Vec::new();
    for (revision, key) in lost {
        let is_current =
            store.get(&key, store.revision()).is_some_and(|latest| latest.revision == revision);
        if is_current {
            // The state counts this key, but the file has it as deleted.
            keys -= 1;
        }
        missing.push(Missing::Value { key, revision: revision.main, is_current });
    }
    missing.extend(other_missing);
    Ok(Rescued { revision: store.revision(), keys, is_alone, missing })
}
