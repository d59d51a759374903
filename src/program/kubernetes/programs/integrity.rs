//! Detects programs that were damaged in the cache, for example by a CI system that saves and restores it.
//!
//! Each start reads its programs, so the checksum beside each one is a CRC-32C, which is much faster than SHA-256.

use std::fs::{self, File, Permissions};
use std::io::{self, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crc32c::Crc32cWriter;
use rustix::fs::{Access, access};

const BUFFER_BYTES: usize = 256 << 10;

/// Restores the mode and the checksum file of a program. Returns `false` if it is missing or damaged.
pub(super) fn make_usable(program: &Path) -> Result<bool, String> {
    let Ok(found) = checksum(program) else { return Ok(false) };
    make_executable(program)?;
    if let Some(expected) = recorded_checksum(program) {
        return Ok(found == expected);
    }
    // The user or an earlier version has put it there, and it must also work without a network.
    let help = Command::new(program).arg("--help").output();
    let is_intact = help.is_ok_and(|help| help.status.success() && !help.stdout.is_empty());
    if is_intact {
        // In a read-only cache, each start repeats this check.
        let _ = record_checksum(program);
    }
    Ok(is_intact)
}

/// Stores the checksum of a program that is known to be intact.
pub(super) fn record_checksum(program: &Path) -> io::Result<()> {
    fs::write(checksum_file(program), format!("{:08x}\n", checksum(program)?))
}

/// A zip archive does not keep the modes of its files.
pub(super) fn make_executable(program: &Path) -> Result<(), String> {
    if access(program, Access::EXEC_OK).is_ok() {
        return Ok(());
    }
    let path = program.display();
    fs::set_permissions(program, Permissions::from_mode(0o755)).map_err(|error| {
        format!("cannot make {path} executable: {error}; let its owner run chmod +x on it")
    })?;
    access(program, Access::EXEC_OK).map_err(|_| {
        format!("the file system of {path} allows no programs; choose another directory with $XDG_CACHE_HOME")
    })
}

fn recorded_checksum(program: &Path) -> Option<u32> {
    let text = fs::read_to_string(checksum_file(program)).ok()?;
    // A file without the end of its line was cut short.
    u32::from_str_radix(text.strip_suffix('\n')?, 16).ok()
}

/// The extension replaces `.partial`, so the checksum of a download already has its final name.
fn checksum_file(program: &Path) -> PathBuf {
    program.with_extension("crc32c")
}

fn checksum(program: &Path) -> io::Result<u32> {
    let mut writer = Crc32cWriter::new(io::sink());
    io::copy(&mut BufReader::with_capacity(BUFFER_BYTES, File::open(program)?), &mut writer)?;
    Ok(writer.crc32c())
}
