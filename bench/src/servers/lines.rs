//! A child process that reads commands and prints responses, one per line.

use std::path::Path;
use std::process::{Command, Stdio};

use test_support::process::Process;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::unix::pipe;

use crate::error::Failure;
use crate::servers::cluster::WAIT_TIMEOUT;

/// A process that is killed when it is dropped.
pub struct Lines {
    pub process: Process,
    input: pipe::Sender,
    output: BufReader<pipe::Receiver>,
}

impl Lines {
    /// Starts `program`. Errors quote its standard error.
    pub fn start(program: &Path, arguments: &[&str]) -> Result<Lines, Failure> {
        let mut command = Command::new(program);
        let mut process =
            Process::of(command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()))?;
        let input = pipe::Sender::from_owned_fd(process.take_input().into())?;
        let output = BufReader::new(pipe::Receiver::from_owned_fd(process.take_output().into())?);
        Ok(Lines { process, input, output })
    }

    /// Writes a line.
    pub async fn write(&mut self, line: &str) -> Result<(), Failure> {
        Ok(self.input.write_all(format!("{line}\n").as_bytes()).await?)
    }

    /// The next line.
    pub async fn read(&mut self) -> Result<String, Failure> {
        let mut line = String::new();
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.output.read_line(&mut line)).await;
        match read {
            Ok(Ok(1..)) => Ok(line),
            Ok(Err(error)) => Err(error.into()),
            Ok(Ok(0)) => Err(format!("it has ended:\n{}", self.process.log_tail()).into()),
            Err(_) => {
                Err(format!("no answer in {WAIT_TIMEOUT:?}:\n{}", self.process.log_tail()).into())
            }
        }
    }

    /// Reads a line, which must begin with `word`. Returns the rest of it.
    pub async fn expect(&mut self, word: &str) -> Result<String, Failure> {
        let line = self.read().await?;
        match line.split_whitespace().next() == Some(word) {
            true => Ok(line.trim_start_matches(word).trim().to_owned()),
            false => {
                Err(format!("{:?} instead of {word:?}:\n{}", line.trim(), self.process.log_tail())
                    .into())
            }
        }
    }

    /// Writes a line, and returns what follows `word` in the answer.
    pub async fn ask(&mut self, line: &str, word: &str) -> Result<String, Failure> {
        self.write(line).await?;
        self.expect(word).await
    }

    /// Closes its input, and returns all that it prints until its end.
    pub async fn finish(mut self) -> Result<String, Failure> {
        drop(self.input);
        let mut text = String::new();
        let read = tokio::time::timeout(WAIT_TIMEOUT, self.output.read_to_string(&mut text)).await;
        read.map_err(|_| format!("it does not end:\n{}", self.process.log_tail()))??;
        Ok(text)
    }
}
