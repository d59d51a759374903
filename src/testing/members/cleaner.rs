//! Removes the directory of a test cluster however its process ends.
//!
//! ```text
//! process of the cluster ── pipe ──▶ /bin/sh      removes the files when the pipe closes
//!          └── lock file                          tells later clusters that the directory is in use
//! ```
//!
//! A process that gets a SIGKILL removes nothing, but the system closes its end of the pipe. If there
//! is no shell, or it was killed too, the next cluster removes the directory.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use kvorum_member::os::atomic_file::{self, Syncs};
use rustix::fs::{FlockOperation, flock};
use rustix::process::geteuid;

/// How the names of these directories begin.
pub(crate) const PREFIX: &str = "kvorum-test-cluster-";
/// The file that is locked while the directory is in use.
const LOCK_FILE: &str = "lock";
/// What the shell does. It ignores signals to a whole session, and closes descriptors that the process
/// of the cluster has inherited. A test may have a `PATH` with programs of its own. Members that are
/// processes of their own may still write for a moment.
///
/// Its input is empty, or the first line of a file and then the path, which may contain anything.
const SCRIPT: &str = r#"
trap '' HUP INT TERM
PATH=/usr/bin:/bin:$PATH
exec 3>&- 4>&- 5>&- 6>&- 7>&- 8>&- 9>&-
IFS= read -r line
file=
while IFS= read -r part; do
    file=$file$part'
'
done
file=$file$part
if [ -f "$file" ] && IFS= read -r now <"$file" && [ "$now" = "$line" ] ||
    { [ -L "$file" ] && [ "$(readlink "$file")" = "$line" ]; }; then
    rm -f -- "$file"
fi
for attempt in 1 2 3 4 5 6 7 8 9; do
    rm -rf -- "$1" && exit
    sleep 0.1
done
"#;

/// Dropping this lets the shell remove the directory.
pub(crate) struct Cleaner {
    shell: Option<Child>,
    _lock: File,
}

impl Cleaner {
    /// Makes sure that this directory, whose path is absolute, does not outlast the process.
    pub(crate) fn start(directory: &Path) -> io::Result<Cleaner> {
        let lock = lock(directory)?;
        let shell = Command::new("/bin/sh")
            .args(["-c", SCRIPT, "kvorum-test-cluster"])
            .arg(directory)
            .current_dir("/")
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            // A signal to the process group of the test does not reach it.
            .process_group(0)
            .spawn();
        let shell = shell
            .inspect_err(|error| {
                tracing::debug!(%error, "cannot start /bin/sh to remove the files after a SIGKILL");
            })
            .ok();
        Ok(Cleaner { shell, _lock: lock })
    }

    /// Lets the shell also remove this file, whose path is absolute, if it begins with this line then. For a
    /// symbolic link, the line is its target.
    pub(crate) fn add_file(&self, file: &Path, line: &str) {
        if let Some(mut input) = self.shell.as_ref().and_then(|shell| shell.stdin.as_ref()) {
            let content = [line.as_bytes(), b"\n", file.as_os_str().as_bytes()].concat();
            // An error means that somebody has killed the shell.
            let _ = input.write_all(&content);
        }
    }

    /// Ends the shell, because the directory has been removed.
    pub(crate) fn dismiss(mut self) {
        if let Some(mut shell) = self.shell.take() {
            // It may have ended, and the program may have waited for all its children.
            let _ = shell.kill();
            let _ = shell.wait();
        }
    }
}

/// Creates the lock file. It is locked before others can see it.
fn lock(directory: &Path) -> io::Result<File> {
    let new = directory.join("lock.new");
    let file = File::create(&new)?;
    flock(&file, FlockOperation::NonBlockingLockExclusive)?;
    atomic_file::commit(&file, &new, &directory.join(LOCK_FILE), Syncs::Nothing)?;
    Ok(file)
}

/// Removes the directories of clusters whose processes have ended and removed nothing.
pub(crate) fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let path = entry.path();
        let is_candidate = entry.file_name().as_encoded_bytes().starts_with(PREFIX.as_bytes());
        if is_candidate && let Some(_lock) = lock_abandoned(&path) {
            // Another cluster may be faster.
            let _ = fs::remove_dir_all(&path);
        }
    }
}

/// Locks the directory of this user's cluster, unless its process runs.
fn lock_abandoned(directory: &Path) -> Option<File> {
    let meta = fs::symlink_metadata(directory).ok()?;
    if !meta.is_dir() || meta.uid() != geteuid().as_raw() {
        return None;
    }
    let file = File::open(directory.join(LOCK_FILE)).ok()?;
    flock(&file, FlockOperation::NonBlockingLockExclusive).ok()?;
    Some(file)
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use rustix::io::Errno;
    use rustix::process::{Pid, test_kill_process};

    use super::*;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn the_shell_removes_a_directory_with_any_name() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["plain", "-rf", "a b\nc", "'$(exit)\"", "*"] {
            let directory = parent.path().join(name);
            fs::create_dir_all(directory.join("member")).unwrap();
            let mut cleaner = Cleaner::start(&directory).unwrap();
            let mut shell = cleaner.shell.take().unwrap();
            assert!(directory.exists());
            drop(shell.stdin.take());
            assert!(shell.wait().unwrap().success());
            assert!(!directory.exists(), "{name:?}");
        }
        assert_eq!(fs::read_dir(&parent).unwrap().count(), 0);
    }

    #[test]
    fn the_shell_removes_a_file_unless_another_process_has_replaced_it() {
        let parent = tempfile::tempdir().unwrap();
        for name in ["plain", "-rf", " a\\b \n\nc\n", "$(exit)\"'*"] {
            for (content, remains) in [(" {\\n} \n", false), ("{}\n", true), ("", true)] {
                let (directory, file) = (parent.path().join("cluster"), parent.path().join(name));
                fs::create_dir(&directory).unwrap();
                let mut cleaner = Cleaner::start(&directory).unwrap();
                cleaner.add_file(&file, " {\\n} ");
                fs::write(&file, content).unwrap();
                let mut shell = cleaner.shell.take().unwrap();
                drop(shell.stdin.take());
                assert!(shell.wait().unwrap().success());
                assert_eq!((directory.exists(), file.exists()), (false, remains), "{name:?}");
            }
        }
    }

    #[test]
    fn a_dismissed_shell_ends_at_once() {
        let parent = tempfile::tempdir().unwrap();
        let mut cleaner = Cleaner::start(parent.path()).unwrap();
        let shell = Pid::from_child(cleaner.shell.as_ref().unwrap());
        // With its input open, the shell would never end by itself.
        let _input = cleaner.shell.as_mut().unwrap().stdin.take();
        cleaner.dismiss();
        assert_eq!(test_kill_process(shell), Err(Errno::SRCH));
        assert!(parent.path().exists());
    }

    #[test]
    fn only_abandoned_directories_are_removed() {
        let parent = tempfile::tempdir().unwrap();
        let create = |name: &str| {
            let path = parent.path().join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let [used, abandoned, without_lock] =
            ["1-a", "2-b", "3-c"].map(|end| create(&format!("{PREFIX}{end}")));
        let other = create("other");
        let _used = lock(&used).unwrap();
        drop(lock(&abandoned).unwrap());
        drop(lock(&other).unwrap());
        // A process that another test starts can inherit the lock for a moment.
        let began = Instant::now();
        while abandoned.exists() && began.elapsed() < WAIT_TIMEOUT {
            remove_abandoned(parent.path());
            std::thread::sleep(Duration::from_millis(1));
        }
        assert!(used.exists() && without_lock.exists() && other.exists());
        assert!(!abandoned.exists());
    }
}
