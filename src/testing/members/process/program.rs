//! The program that members run.

use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use crate::wait::until;

/// Time for an answer to `--version`.
const VERSION_MAX: Duration = Duration::from_secs(10);

pub(super) struct Program {
    path: PathBuf,
    title: String,
}

impl Program {
    /// Finds a program by its path, or by its name in `PATH`. The error says what to change.
    pub(super) async fn find(program: &Path) -> Result<Program, String> {
        let path = which::which(program).map_err(|_| {
            if program.file_name() == Some(program.as_os_str()) {
                "there is no such program in PATH; give its path, such as ./etcd"
            } else {
                "this is not an executable file; check the path"
            }
        })?;
        let path = std::path::absolute(path).map_err(|error| error.to_string())?;
        let version = version(&path).await.map_err(|error| format!("it does not run: {error}"))?;
        let name = path.file_name().map(|name| name.to_string_lossy().into_owned());
        let title = title(&version).or(name).unwrap_or_default();
        Ok(Program { path, title })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// The program and its version: `etcd 3.7.4`.
    pub(super) fn title(&self) -> &str {
        &self.title
    }
}

/// What the program answers to `--version`; nothing if that takes too long.
async fn version(path: &Path) -> std::io::Result<String> {
    let mut command = Command::new(path);
    command.arg("--version").stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut process = Killed(command.spawn()?);
    let mut text = String::new();
    let ended = until(VERSION_MAX, || process.0.try_wait().transpose()).await;
    if ended.is_some()
        && let Some(mut output) = process.0.stdout.take()
    {
        // Text that is not UTF-8 is no version.
        let _ = output.read_to_string(&mut text);
    }
    Ok(text)
}

/// A process that is killed when nobody waits for it any more, unless it has ended.
struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// `etcd 3.7.4` or `kvorum 0.1.0`. kvorum also reports the version of etcd that it implements.
fn title(version: &str) -> Option<String> {
    let own = version.split_once("(kvorum ").and_then(|(_, rest)| rest.split([',', ')']).next());
    let etcd = version.lines().find_map(|line| line.strip_prefix("etcd Version:"));
    let own = own.map(|version| format!("kvorum {}", version.trim()));
    own.or_else(|| etcd.map(|version| format!("etcd {}", version.trim())))
}

#[cfg(test)]
mod tests {
    use rustix::io::Errno;
    use rustix::process::{Pid, test_kill_process};

    use super::*;

    #[test]
    fn the_title_has_the_version() {
        let etcd = "etcd Version: 3.7.4\nGit SHA: x\nGo Version: go1.26.8\n";
        assert_eq!(title(etcd).as_deref(), Some("etcd 3.7.4"));
        let kvorum = "etcd Version: 3.7.4\r\nGo Version: none (kvorum 0.1.0, Rust)\r\n";
        assert_eq!(title(kvorum).as_deref(), Some("kvorum 0.1.0"));
        assert_eq!(title("sh 5"), None);
    }

    #[tokio::test]
    async fn a_program_that_does_not_tell_its_version_ends_when_nobody_waits() {
        let directory = tempfile::tempdir().unwrap();
        let program = directory.path().join("program");
        // A file that this process writes could not be executed while another test starts a process.
        let write =
            r#"printf '#!/bin/sh\necho $$ >"$0.pid"\nexec sleep 600\n' >"$1"; chmod +x "$1""#;
        let written = Command::new("/bin/sh").args(["-c", write, "sh"]).arg(&program).status();
        assert!(written.unwrap().success());
        let pid = || {
            let text = std::fs::read_to_string(directory.path().join("program.pid")).ok()?;
            Pid::from_raw(text.strip_suffix('\n')?.parse().ok()?)
        };
        let process = tokio::select! {
            _ = version(&program) => panic!("it has ended"),
            pid = until(VERSION_MAX, pid) => pid.unwrap(),
        };
        assert_eq!(test_kill_process(process), Err(Errno::SRCH));
    }

    #[tokio::test]
    async fn a_program_is_found_in_path_or_by_its_path() {
        assert!(Program::find(Path::new("sh")).await.unwrap().path().is_absolute());
        let path = which::which("true").unwrap();
        assert_eq!(Program::find(&path).await.unwrap().title(), "true");
        for (program, part) in [
            ("no-such-program", "no such program in PATH"),
            ("./no-such-program", "not an executable file"),
            ("/tmp", "not an executable file"),
        ] {
            let error = Program::find(Path::new(program)).await.map(drop).unwrap_err();
            assert!(error.contains(part), "{program}: {error}");
        }
    }
}
