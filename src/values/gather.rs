//! Copies many versions into one buffer, with little memory beside it.

use std::sync::Arc;

use super::{Kv, ReadError, read_all};

/// The versions that are read at once have about this size, in bytes.
const STEP_BYTES: usize = 512 << 10;

/// Copies each version to its offset in `buffer`. Blocks if some are on disk.
///
/// # Errors
/// A file cannot be read, or is damaged.
pub fn read_into(buffer: &mut [u8], mut parts: Vec<(usize, &Kv)>) -> Result<(), ReadError> {
    // In the order of the files, neighbours are read and decompressed together.
    parts.sort_unstable_by_key(|(_, kv)| match kv {
        Kv::Memory(_) => None,
        Kv::Disk(place) => Some((Arc::as_ptr(&place.file), place.end())),
    });
    let mut rest = parts.as_slice();
    while !rest.is_empty() {
        let mut bytes = 0;
        let is_last = |(_, kv): &(usize, &Kv)| {
            bytes += kv.len();
            bytes >= STEP_BYTES
        };
        let step;
        (step, rest) = rest.split_at(rest.iter().position(is_last).map_or(rest.len(), |at| at + 1));
        let read = read_all(step.iter().map(|(_, kv)| Kv::clone(kv)).collect())?;
        for ((offset, _), kv) in step.iter().zip(read) {
            if let Some(target) = buffer.get_mut(*offset..offset + kv.len()) {
                target.copy_from_slice(&kv);
            }
        }
    }
    Ok(())
}
