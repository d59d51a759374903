//! The ways in which tests start a cluster, kill its leader, and end it.
//!
//! ```text
//! Harness::start ──▶ endpoints ──▶ kill_leader ──▶ end ──▶ start …
//! ```
//!
//! There are three kinds of harness. One starts the server's program for every member, as a script
//! does. One is the command `kvorum test-cluster`. The third is a program that starts clusters in
//! its own process, and reads commands from its standard input
//! ([`in_process`](crate::servers::in_process) lists them).

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::process::Signal;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::error::Failure;
use crate::load::usage;
use crate::servers::cluster::{Cluster, WAIT_TIMEOUT};
use crate::servers::lines::Lines;

/// Something that starts clusters, one after another.
pub enum Harness {
    /// The program of the server, with its default settings.
    Script { program: PathBuf, directory: PathBuf, cluster: Option<Cluster> },
    /// `kvorum test-cluster`.
    Command { program: PathBuf, cluster: Option<CommandCluster> },
    /// A program that starts clusters in its process.
    Program(Lines),
}

/// What `kvorum test-cluster` started.
pub struct CommandCluster {
    lines: Lines,
    /// `host:port` of its HTTP API.
    control: String,
    /// The connection of a request whose response has not been read.
    asked: Option<TcpStream>,
}

impl Harness {
    /// Starts `program` for every member, with data below `directory`.
    pub fn script(program: &Path, directory: &Path) -> Harness {
        Harness::Script {
            program: program.to_owned(),
            directory: directory.to_owned(),
            cluster: None,
        }
    }

    /// Starts `program test-cluster`.
    pub fn command(program: &Path) -> Harness {
        Harness::Command { program: program.to_owned(), cluster: None }
    }

    /// Starts clusters in a process of `program`, which starts now.
    pub fn program(program: &Path, arguments: &[&str]) -> Result<Harness, Failure> {
        Ok(Harness::Program(Lines::start(program, arguments)?))
    }

    /// Starts a cluster of `members`, and waits as long as the harness itself does. Returns the
    /// client URLs.
    pub async fn start(&mut self, members: usize) -> Result<Vec<String>, Failure> {
        match self {
            Harness::Script { program, directory, cluster } => {
                let started = Cluster::launch(members, program, directory, &[])?;
                Ok(cluster.insert(started).endpoints())
            }
            Harness::Command { program, cluster } => {
                let members = members.to_string();
                let arguments = ["test-cluster", "--members", &members];
                let mut lines = Lines::start(program, &arguments)?;
                let line = lines.read().await?;
                let (control, endpoints) = read_ready(&line)?;
                *cluster = Some(CommandCluster { lines, control, asked: None });
                Ok(endpoints)
            }
            Harness::Program(program) => {
                let urls = program.ask(&format!("start {members}"), "ready").await?;
                Ok(urls.split_whitespace().map(str::to_owned).collect())
            }
        }
    }

    /// Lets the harness end the leader at once, and does not wait for it. Returns when that began.
    pub async fn kill_leader(&mut self) -> Result<Instant, Failure> {
        match self {
            Harness::Script { cluster, .. } => {
                let cluster = cluster.as_mut().ok_or("there is no cluster")?;
                let leader = cluster.settled().await?;
                let began = Instant::now();
                cluster.kill(leader);
                Ok(began)
            }
            Harness::Command { cluster, .. } => {
                let cluster = cluster.as_mut().ok_or("there is no cluster")?;
                let began = Instant::now();
                let mut connection = TcpStream::connect(&cluster.control).await?;
                let host = &cluster.control;
                let request = format!(
                    "POST /kill-leader HTTP/1.1\r\nHost: {host}\r\nContent-Length: 0\r\n\
                     Connection: close\r\n\r\n"
                );
                connection.write_all(request.as_bytes()).await?;
                cluster.asked = Some(connection);
                Ok(began)
            }
            Harness::Program(program) => {
                let began = Instant::now();
                program.write("kill-leader").await?;
                Ok(began)
            }
        }
    }

    /// Waits until the harness has ended the leader, after [`Harness::kill_leader`].
    pub async fn killed(&mut self) -> Result<(), Failure> {
        match self {
            Harness::Script { .. } => Ok(()),
            Harness::Command { cluster, .. } => {
                let asked = cluster.as_mut().and_then(|cluster| cluster.asked.take());
                let mut answer = String::new();
                asked.ok_or("nothing was asked")?.read_to_string(&mut answer).await?;
                match answer.starts_with("HTTP/1.1 200") {
                    true => Ok(()),
                    false => Err(format!("kill-leader: {answer}").into()),
                }
            }
            Harness::Program(program) => program.expect("killed").await.map(drop),
        }
    }

    /// Ends the cluster.
    pub async fn end(&mut self) -> Result<(), Failure> {
        match self {
            Harness::Script { cluster, .. } => drop(cluster.take()),
            Harness::Command { cluster, .. } => {
                let mut cluster = cluster.take().ok_or("there is no cluster")?;
                cluster.lines.process.end(Signal::TERM, WAIT_TIMEOUT).await?;
            }
            Harness::Program(program) => drop(program.ask("end", "ended").await?),
        }
        Ok(())
    }

    /// The processes with the members.
    fn pids(&self) -> Vec<u32> {
        match self {
            Harness::Script { cluster, .. } => cluster.iter().flat_map(Cluster::pids).collect(),
            Harness::Command { cluster, .. } => {
                cluster.iter().map(|cluster| cluster.lines.process.pid()).collect()
            }
            Harness::Program(program) => vec![program.process.pid()],
        }
    }

    /// The processor time of all processes with members, since their start.
    pub fn cpu(&self) -> Duration {
        usage::cpu_of_all(&self.pids()).unwrap_or_default()
    }

    /// The memory of these processes, in bytes.
    pub fn resident_bytes(&self) -> u64 {
        usage::resident_bytes_of_all(&self.pids()).unwrap_or_default()
    }
}

/// `host:port` of the HTTP API and the client URLs, from what `kvorum test-cluster` prints.
fn read_ready(line: &str) -> Result<(String, Vec<String>), Failure> {
    let ready: serde_json::Value = serde_json::from_str(line)?;
    let control = ready["control"].as_str().and_then(|url| url.strip_prefix("http://"));
    let endpoints = ready["endpoints"].as_array().into_iter().flatten();
    let endpoints = endpoints.filter_map(|url| url.as_str().map(str::to_owned)).collect();
    Ok((control.ok_or_else(|| format!("no control in {line}"))?.to_owned(), endpoints))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_of_a_test_cluster_is_understood() {
        let line = r#"{"control":"http://127.0.0.1:7","endpoints":["http://127.0.0.1:8"],"pid":1}"#;
        let (control, endpoints) = read_ready(line).expect("a line");
        assert_eq!(control, "127.0.0.1:7");
        assert_eq!(endpoints, ["http://127.0.0.1:8"]);
        assert!(read_ready("{}").is_err());
        assert!(read_ready("kvorum: no").is_err());
    }

    #[tokio::test]
    async fn a_program_that_fails_is_quoted() {
        let script = "read line; echo failed; echo reason >&2; read line";
        let shell = Lines::start(Path::new("/bin/sh"), &["-c", script]).expect("a shell");
        let log = shell.process.directory().to_owned();
        let mut harness = Harness::Program(shell);
        let error = harness.start(3).await.expect_err("it said so").to_string();
        assert!(error.contains("\"failed\" instead of \"ready\""), "{error}");
        drop(harness);
        assert!(!log.exists());
    }
}
