//! The process of a server, with its output in a log file.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use crate::error::Failure;

/// Bytes of a log that an error quotes.
const LOG_TAIL_BYTES: usize = 4_096;

/// A process that is killed and waited for when it is dropped.
pub struct Process {
    child: Child,
    log: PathBuf,
}

impl Process {
    /// Starts `command`, and appends its output to `log`.
    pub fn spawn(command: &mut Command, log: PathBuf) -> Result<Process, Failure> {
        let file = File::options().create(true).append(true).open(&log)?;
        let child = command.stdin(Stdio::null()).stdout(file.try_clone()?).stderr(file).spawn();
        let program = command.get_program().display();
        let child = child.map_err(|error| format!("{program} does not start: {error}"))?;
        Ok(Process { child, log })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends SIGKILL, and does not wait.
    pub fn kill(&mut self) -> Result<(), Failure> {
        Ok(self.child.kill()?)
    }

    /// Sends `signal`, and checks every `poll` whether the process has ended. It does not block,
    /// because a server may wait for clients that run on this thread.
    pub async fn end(
        &mut self,
        signal: Signal,
        poll: Duration,
        timeout: Duration,
    ) -> Result<(), Failure> {
        kill_process(Pid::from_child(&self.child), signal)?;
        let begun = Instant::now();
        while self.child.try_wait()?.is_none() {
            if begun.elapsed() > timeout {
                return Err(format!("the server has not ended after {timeout:?}").into());
            }
            tokio::time::sleep(poll).await;
        }
        Ok(())
    }

    /// Returns an error with the end of the log if the process has ended.
    pub fn check(&mut self) -> Result<(), Failure> {
        match self.child.try_wait()? {
            Some(status) => {
                Err(format!("the server ended with {status}:\n{}", log_tail(&self.log)).into())
            }
            None => Ok(()),
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // It may have ended already.
        let _killed = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// The end of a log file.
pub fn log_tail(path: &Path) -> String {
    let log = std::fs::read(path).unwrap_or_default();
    String::from_utf8_lossy(&log[log.len().saturating_sub(LOG_TAIL_BYTES)..]).into_owned()
}
