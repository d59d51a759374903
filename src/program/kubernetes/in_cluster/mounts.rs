//! Gives this process a directory that other processes do not see, at a path where it may not create one.
//!
//! Each file is created in a new tmpfs, and no mount propagates to the host, so nothing needs to be cleaned up.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use rustix::process::{getegid, geteuid, umask};
use rustix::thread::{UnshareFlags, unshare_unsafe};

/// A command that changes its user must be able to read the files, as in a pod.
const READABLE_BY_ALL: Mode = Mode::WGRP.union(Mode::WOTH);

/// Moves this process to a new mount namespace. It keeps its user and its group.
pub(super) fn unshare() -> io::Result<()> {
    // A user namespace has only one user, so root could no longer act as others in it.
    if new_namespaces(UnshareFlags::NEWNS).is_err() {
        let (user, group) = (geteuid().as_raw(), getegid().as_raw());
        new_namespaces(UnshareFlags::NEWUSER | UnshareFlags::NEWNS)
            .map_err(failed("create a user namespace"))?;
        for (file, content) in [
            ("uid_map", format!("{user} {user} 1")),
            ("setgroups", "deny".to_owned()),
            ("gid_map", format!("{group} {group} 1")),
        ] {
            match fs::write(format!("/proc/self/{file}"), content) {
                // gVisor lacks this file.
                Err(_) if file == "setgroups" => {}
                written => written.map_err(failed(&format!("write /proc/self/{file}")))?,
            }
        }
    }
    mount_change("/", MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC)
        .map_err(failed("separate the mounts from those of the host"))
}

#[expect(unsafe_code, reason = "the standard library cannot create a namespace")]
fn new_namespaces(flags: UnshareFlags) -> rustix::io::Result<()> {
    // SAFETY: only the flag FILES is unsafe, and no caller gives it.
    unsafe { unshare_unsafe(flags) }
}

/// Lets `directory` have only these files. What its existing parents have stays in place.
pub(super) fn replace_directory(directory: &Path, files: &[super::File]) -> io::Result<()> {
    // A mount on the root directory would have no effect.
    let mut candidates = directory.ancestors().filter(|path| path.parent().is_some());
    let base = candidates.find(|path| fs::read_dir(path).is_ok()).unwrap_or(directory);
    let missing = directory.strip_prefix(base).ok().and_then(|rest| rest.iter().next());
    let of_user = umask(READABLE_BY_ALL);
    match missing {
        Some(name) => cover_with_copy(base, name)?,
        None => cover(base)?,
    }
    let write = |(name, content): &super::File| fs::write(directory.join(name), content);
    fs::create_dir_all(directory)
        .and_then(|()| files.iter().try_for_each(write))
        .map_err(failed(&format!("fill {}", directory.display())))?;
    umask(of_user);
    Ok(())
}

/// Mounts a file, or a directory with the mounts below it.
pub(super) fn bind(source: &Path, target: &Path) -> io::Result<()> {
    mount_bind_recursive(source, target).map_err(failed(&format!("mount {}", target.display())))
}

fn cover(directory: &Path) -> io::Result<()> {
    mount("kvorum", directory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=755")
        .map_err(failed(&format!("mount a tmpfs on {}", directory.display())))
}

/// Covers a directory with one that can be written, and that has the same entries except one. An overlay would not do,
/// because it has neither the mounts of the directory nor working sockets.
fn cover_with_copy(directory: &Path, except: &OsStr) -> io::Result<()> {
    // The descriptor still leads to the covered directory.
    let covered = File::open(directory)?;
    let entries: Vec<fs::DirEntry> = fs::read_dir(directory)?.collect::<io::Result<_>>()?;
    let source = PathBuf::from(format!("/proc/self/fd/{}", covered.as_raw_fd()));
    cover(directory)?;
    for name in entries.iter().map(fs::DirEntry::file_name).filter(|name| name != except) {
        match mirror(&source.join(&name), &directory.join(&name)) {
            // Another process has just removed it.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            mirrored => mirrored?,
        }
    }
    Ok(())
}

fn mirror(source: &Path, target: &Path) -> io::Result<()> {
    let kind = fs::symlink_metadata(source)?.file_type();
    if kind.is_symlink() {
        return symlink(fs::read_link(source)?, target);
    }
    if kind.is_dir() {
        fs::create_dir(target)?;
    } else {
        File::create(target)?;
    }
    bind(source, target)
}

/// Adds the step to an error.
fn failed<E: Into<io::Error>>(step: &str) -> impl FnOnce(E) -> io::Error {
    move |error| {
        let error = error.into();
        io::Error::new(error.kind(), format!("cannot {step}: {error}"))
    }
}
