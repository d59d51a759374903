//! Writes a rescued state to a snapshot file, and finds the lost values that are part of it.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use prost::Message as _;

use super::missing::Missing;
use super::replay::Candidate;
use super::{RescueError, Rescued, failed};
use crate::backup::encode::{self, Rest};
use crate::backup::{Bucket, Digest};
use crate::bolt::write::{Plan, Writer};
use crate::files;
use crate::mvcc::read_records;
use crate::pb::mvccpb::KeyValue;

/// The keys or changes that one step of the walk examines, and the size of its records in bytes.
const STEP: (usize, usize) = (4096, 1 << 20);

/// Creates `path`. It is complete or absent afterwards.
pub(super) fn write(candidate: Candidate, path: &Path) -> Result<Rescued, RescueError> {
    let part =
        path.with_file_name(format!("{}.part", path.file_name().unwrap_or_default().display()));
    let file = File::options().write(true).create_new(true).mode(0o600).open(&part);
    let mut file = file.map_err(failed("create", &part))?;
    let mut digest = Digest::new();
    let written = pass(&candidate, Writer::planning(), &mut |_| Ok(())).and_then(|(plan, lost)| {
        pass(&candidate, Writer::writing(plan), &mut |bytes| {
            digest.add(bytes);
            file.write_all(bytes)
        })?;
        file.write_all(&digest.finish())?;
        file.sync_all()?;
        fs::rename(&part, path)?;
        files::sync_parent(path).map(|()| lost)
    });
    // The error of the write is the one to report.
    let mut missing =
        written.inspect_err(|_| drop(fs::remove_file(&part))).map_err(failed("write", path))?;
    let is_current =
        |missing: &&Missing| matches!(missing, Missing::Value { is_current: true, .. });
    let (state, lost_keys) = (&candidate.state, missing.iter().filter(is_current).count() as u64);
    let (revision, keys) = (state.store().revision(), state.store().keys_total() - lost_keys);
    let members = state.members().records().len();
    missing.extend(candidate.missing);
    Ok(Rescued { revision, keys, members, missing })
}

/// Passes the database to `out`. A lost value becomes a delete, so that its key does not get an earlier
/// value.
fn pass(
    candidate: &Candidate,
    mut writer: Writer,
    out: &mut dyn FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<(Plan, Vec<Missing>)> {
    let (state, store) = (&candidate.state, candidate.state.store());
    let rest = Rest {
        head: state.head(),
        members: state.members().records(),
        leases: state.lessor().iter().map(|lease| lease.to_record()).collect(),
        auth: state.auth().rows(),
    };
    let mut drain =
        |writer: &mut Writer| writer.take(writer.ready_bytes()).map_or(Ok(()), |it| out(&it));
    let (mut walk, mut lost) = (store.walk_as_etcd(), Vec::new());
    for bucket in Bucket::ALL {
        for (key, value) in rest.rows(bucket) {
            writer.row(key, value).map_err(io::Error::other)?;
        }
        while bucket == Bucket::Key && !walk.is_done() {
            let found = walk.take_some();
            if found.is_empty() {
                walk.step(store, STEP.0, STEP.1);
            }
            for (revision, mut tombstone, mut kv) in
                read_records(found).map_err(io::Error::other)?
            {
                if let Some(key) = candidate.lost_key(&kv) {
                    let current = store.get(&key, store.revision());
                    let is_current = current.is_some_and(|current| current.revision == revision);
                    lost.push(Missing::Value {
                        key: key.clone(),
                        revision: revision.main,
                        is_current,
                    });
                    (tombstone, kv) =
                        (true, KeyValue { key, ..KeyValue::default() }.encode_to_vec().into());
                }
                let (key, value) = encode::key_row((revision, tombstone, kv));
                writer.row(key, value).map_err(io::Error::other)?;
            }
            drain(&mut writer)?;
        }
        writer.end_bucket(bucket.name()).map_err(io::Error::other)?;
    }
    let plan = writer.end().map_err(io::Error::other)?;
    drain(&mut writer).map(|()| (plan, lost))
}
