//! The judges: the etcd, etcdctl and etcdutl that kvorum is compared with, in the version of
//! `tests/judge/go.mod`. Tests of data that moves between versions also use those of
//! `tests/judge/v3.5` and so on.
//!
//! They are in `$KVORUM_JUDGE_DIR`, or else in `target/judge`, where `just judges` builds them. Older minor
//! versions have their own directories below it.
//!
//! `$KVORUM_ETCDCTL` replaces the client in all tests: `own` is kvorum's etcdctl, anything else is a
//! path.

use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus};

use test_support::server;

/// Where the judges are.
pub struct Judges {
    /// The etcd server.
    pub etcd: PathBuf,
    /// The client, or what `$KVORUM_ETCDCTL` names instead.
    pub etcdctl: PathBuf,
    /// The client of this etcd.
    pub original_etcdctl: PathBuf,
    /// The offline tool.
    pub etcdutl: PathBuf,
}

/// Declares two tests that call this function: `alone` with `None`, and `with_etcd` with the judges.
#[macro_export]
macro_rules! also_with_etcd {
    (async $check:ident) => {
        $crate::judge::also_with_etcd!($check, tokio::test(flavor = "multi_thread"), async, await);
    };
    ($check:ident) => {
        $crate::judge::also_with_etcd!($check, test);
    };
    ($check:ident, $test:meta $(, $async:ident, $await:ident)?) => {
        mod $check {
            #[$test]
            $($async)? fn alone() {
                super::$check(None)$(.$await)?;
            }

            #[$test]
            #[ignore = "needs etcd: just test-etcd"]
            $($async)? fn with_etcd() {
                super::$check(Some($crate::judge::find()))$(.$await)?;
            }
        }
    };
}
pub use also_with_etcd;

/// The judges of the newest version.
pub fn find() -> Judges {
    judges(&directory())
}

/// Those of [`find`], and those of these minor versions (`v3.5`): each with its name.
pub fn find_minors<'a>(minors: &[&'a str]) -> Vec<(&'a str, Judges)> {
    let minors = minors.iter().map(|minor| (*minor, judges(&directory().join(minor))));
    std::iter::once(("v3.7", find())).chain(minors).collect()
}

/// The etcd of the judges, or kvorum without them.
pub fn etcd_or_kvorum(judges: Option<Judges>) -> PathBuf {
    judges.map_or_else(server::kvorum, |judges| judges.etcd)
}

/// The etcdctl of the judges, or kvorum's without them.
pub fn etcdctl_or_own(judges: Option<Judges>) -> PathBuf {
    judges.map_or_else(own_etcdctl, |judges| judges.etcdctl)
}

/// The exit code with which kvorum says what one of etcd's tools said with `status`. A missing argument is
/// 128 there, which a shell takes for a signal, and 2 here.
pub fn usual_code(status: ExitStatus) -> Option<i32> {
    status.code().map(|code| if code == 128 { 2 } else { code })
}

/// Where Debian 12 and Ubuntu 24.04 have etcd 3.4, which is old enough to differ from the judge.
pub const OLD_ETCD: &str = "/usr/bin/etcd";

/// [`OLD_ETCD`].
pub fn old_etcd() -> PathBuf {
    old(OLD_ETCD, "--version")
}

/// The etcdctl that goes with [`old_etcd`].
pub fn old_etcdctl() -> PathBuf {
    old("/usr/bin/etcdctl", "version")
}

/// The kvorum under test by the name `etcdctl`.
pub fn own_etcdctl() -> PathBuf {
    let kvorum = server::kvorum();
    let link = kvorum.with_file_name("etcdctl");
    match std::os::unix::fs::symlink(&kvorum, &link) {
        // Another test made it.
        Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
        made => made.expect("a link can be made beside the program"),
    }
    link
}

fn old(program: &str, argument: &str) -> PathBuf {
    let output = Command::new(program).arg(argument).env("ETCDCTL_API", "3").output();
    let is_old =
        output.as_ref().is_ok_and(|said| String::from_utf8_lossy(&said.stdout).contains("3.4."));
    assert!(
        is_old,
        "{program} is not of etcd 3.4: install etcd-server and etcd-client. {output:?}"
    );
    program.into()
}

fn directory() -> PathBuf {
    let usual = || test_support::repository().join("target/judge");
    std::env::var_os("KVORUM_JUDGE_DIR").map_or_else(usual, PathBuf::from)
}

fn judges(directory: &Path) -> Judges {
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
        assert!(program.is_file(), "{} is missing: run `just judges`", program.display());
    }
    judges
}
