//! The judges: the etcd, etcdctl and etcdutl that kvorum is compared with, in the version of
//! `tests/judge/go.mod`. Tests of data that moves between versions also use those of
//! `tests/judge/v3.5` and so on.
//!
//! They are searched in `$KVORUM_JUDGE_DIR`, or else in `target/judge`, and built there if Go is
//! available. Older minor versions have their own directories below it. Without the judges, a test
//! that needs them prints the reason and passes. With `CI=true` it fails, so that a comparison that
//! no longer runs is noticed.
//!
//! `$KVORUM_ETCDCTL` replaces the client in all tests: `own` is kvorum's etcdctl, anything else is a
//! path.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};
use std::sync::{Mutex, PoisonError};

use super::{server, skip};

/// Where the judges are.
pub(crate) struct Judges {
    /// The etcd server.
    pub(crate) etcd: PathBuf,
    /// The client, or what `$KVORUM_ETCDCTL` names instead.
    pub(crate) etcdctl: PathBuf,
    /// The client of this etcd.
    pub(crate) original_etcdctl: PathBuf,
    /// The offline tool.
    pub(crate) etcdutl: PathBuf,
}

/// The judges, or `None` after printing why `test` is skipped.
///
/// # Panics
///
/// If there are none and `CI=true`.
pub(crate) fn find(test: &str) -> Option<Judges> {
    Some(find_minors(test, &[])?.remove(0).1)
}

/// As [`find`], of the judges' own version and of the minors given (`v3.5`): each with its name.
pub(crate) fn find_minors<'a>(test: &str, minors: &[&'a str]) -> Option<Vec<(&'a str, Judges)>> {
    match locate(minors) {
        Ok(judges) => Some(judges),
        Err(why) => {
            skip(test, &why);
            None
        }
    }
}

/// The exit code with which kvorum says what one of etcd's tools said with `status`. A missing argument is
/// 128 there, which a shell takes for a signal, and 2 here.
pub(crate) fn usual_code(status: ExitStatus) -> Option<i32> {
    status.code().map(|code| if code == 128 { 2 } else { code })
}

/// An etcd 3.4 as distributions package it, if this machine has one: old enough
/// to differ from the judge.
pub(crate) fn old_etcd() -> Option<PathBuf> {
    let path = Path::new("/usr/bin/etcd");
    version_of(path, "--version")?.contains("3.4.").then(|| path.to_owned())
}

/// The etcdctl that goes with [`old_etcd`].
pub(crate) fn old_etcdctl() -> Option<PathBuf> {
    let path = Path::new("/usr/bin/etcdctl");
    version_of(path, "version")?.contains("3.4.").then(|| path.to_owned())
}

/// The kvorum under test by the name `etcdctl`.
pub(crate) fn own_etcdctl() -> PathBuf {
    let kvorum = server::kvorum();
    let link = kvorum.with_file_name("etcdctl");
    match std::os::unix::fs::symlink(&kvorum, &link) {
        // Another test made it.
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
        made => made.expect("a link can be made beside the program"),
    }
    link
}

fn version_of(program: &Path, argument: &str) -> Option<String> {
    let output = Command::new(program).arg(argument).env("ETCDCTL_API", "3").output().ok()?;
    String::from_utf8(output.stdout).ok()
}

fn locate<'a>(minors: &[&'a str]) -> Result<Vec<(&'a str, Judges)>, String> {
    let manifest = Path::new(env!("CARGO_MANIFEST_DIR"));
    let directory = match std::env::var_os("KVORUM_JUDGE_DIR") {
        Some(directory) => PathBuf::from(directory),
        None => {
            static BUILDING: Mutex<()> = Mutex::new(());
            let _alone = BUILDING.lock().unwrap_or_else(PoisonError::into_inner);
            let directory = target_directory().join("judge");
            let build = manifest.join("tests/judge/build.sh");
            let output = Command::new(&build)
                .arg(&directory)
                .args(minors)
                .output()
                .map_err(|error| format!("{} does not run: {error}", build.display()))?;
            if !output.status.success() {
                return Err(format!(
                    "tests/judge/build.sh failed (is Go installed?): {}",
                    String::from_utf8_lossy(&output.stderr).trim()
                ));
            }
            directory
        }
    };
    let newest = ("v3.7", directory.clone());
    let minors = minors.iter().map(|minor| (*minor, directory.join(minor)));
    std::iter::once(newest).chain(minors).map(|(name, at)| Ok((name, judges(&at)?))).collect()
}

fn judges(directory: &Path) -> Result<Judges, String> {
    let original_etcdctl = directory.join("etcdctl");
    let etcdctl = match std::env::var_os("KVORUM_ETCDCTL").filter(|path| !path.is_empty()) {
        None => original_etcdctl.clone(),
        Some(own) if own == "own" => own_etcdctl(),
        Some(path) => path.into(),
    };
    let judges = Judges {
        etcd: directory.join("etcd"),
        etcdctl,
        original_etcdctl,
        etcdutl: directory.join("etcdutl"),
    };
    for program in [&judges.etcd, &judges.original_etcdctl, &judges.etcdctl, &judges.etcdutl] {
        if !program.is_file() {
            return Err(format!(
                "{} is missing; tests/judge/build.sh builds it",
                program.display()
            ));
        }
    }
    Ok(judges)
}

/// `target/`, wherever cargo was told to put it: the test binary is in
/// `target/<profile>/deps/`.
fn target_directory() -> PathBuf {
    let test = std::env::current_exe().expect("the test knows its own path");
    test.ancestors().nth(3).expect("a test binary is three levels below target/").to_owned()
}
