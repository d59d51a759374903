//! A member with the defaults of its program, except for the log level and the given flags.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use test_support::member::{TestServer, initial_cluster};

use crate::error::Failure;
use crate::load::{calls, usage};
use crate::servers::cgroup::Cgroup;

/// How long a server may take to end, or to start with whatever it has to load.
const START_TIMEOUT: Duration = Duration::from_secs(300);
/// How often a starting server is tried.
const START_POLL: Duration = Duration::from_millis(2);
/// More than any scenario stores.
const QUOTA: &str = "--quota-backend-bytes=68719476736";

/// A server that is killed when it is dropped. Then its directory is removed.
pub struct Server {
    pub member: TestServer,
    endpoint: String,
    /// The words before its program. They must run it in their own process.
    wrapper: Vec<OsString>,
    /// Whether it was launched, and not ended on purpose.
    pub(super) is_up: bool,
    startup: Duration,
}

impl Server {
    /// The members of one cluster, each with a new directory below `parent`. They are not started yet.
    pub(super) fn members(
        count: usize,
        program: &Path,
        parent: &Path,
        flags: &[&str],
    ) -> Result<Vec<Server>, Failure> {
        let mut members = Vec::new();
        for index in 0..count {
            let directory = tempfile::tempdir_in(parent)?;
            let mut member =
                TestServer::named(program, directory.path(), &format!("m{index}"), flags);
            member.owned = Some(directory);
            members.push(member);
        }
        let initial = format!("--initial-cluster={}", initial_cluster(&members));
        let servers = members.into_iter().map(|mut member| {
            member.flags.extend([initial.clone(), "--log-level=error".to_owned()]);
            let endpoint = member.client_address();
            Server { member, endpoint, wrapper: Vec::new(), is_up: false, startup: Duration::ZERO }
        });
        Ok(servers.collect())
    }

    /// Starts a cluster of one member below `parent`, perhaps within a cgroup, and puts its first key.
    pub async fn start(
        program: &Path,
        parent: &Path,
        flags: &[&str],
        cgroup: Option<&Cgroup>,
    ) -> Result<Server, Failure> {
        // It joins before the program starts, which may size its caches by the limit.
        let join = |cgroup: &Cgroup| {
            vec![
                "sh".into(),
                "-c".into(),
                r#"echo $$ > "$0" && exec "$@""#.into(),
                cgroup.processes().into(),
            ]
        };
        Server::start_wrapped(program, parent, flags, cgroup.map(join).unwrap_or_default()).await
    }

    /// As [`Server::start`], with words before the program, and flags after it.
    pub async fn start_wrapped(
        program: &Path,
        parent: &Path,
        flags: &[&str],
        wrapper: Vec<OsString>,
    ) -> Result<Server, Failure> {
        let mut server =
            Server::members(1, program, parent, &[flags, &[QUOTA]].concat())?.remove(0);
        server.wrapper = wrapper;
        server.serve().await?;
        Ok(server)
    }

    /// Ends the process with this signal, starts it with the same data, and waits until its first put
    /// succeeds.
    pub async fn restart(&mut self, signal: Signal) -> Result<(), Failure> {
        self.end(signal).await?;
        self.serve().await
    }

    /// Ends the process with this signal, and keeps its data.
    pub async fn end(&mut self, signal: Signal) -> Result<(), Failure> {
        Ok(self.member.end(signal, START_TIMEOUT).await?)
    }

    /// Starts the process and returns at once. An earlier one is killed and waited for.
    pub(super) fn launch(&mut self) -> Result<(), Failure> {
        self.member.kill();
        let mut command = Command::new(&self.member.program);
        if let Some((first, rest)) = self.wrapper.split_first() {
            command = Command::new(first);
            command.args(rest).arg(&self.member.program);
        }
        command.args(self.member.arguments());
        self.is_up = true;
        Ok(self.member.launch(&mut command)?)
    }

    /// Starts the process, and waits until its first put succeeds.
    pub async fn serve(&mut self) -> Result<(), Failure> {
        let begun = Instant::now();
        self.launch()?;
        while let Err(error) = calls::first_put(&self.endpoint).await {
            if let Some(words) = self.member.last_words() {
                return Err(format!("the server {words}").into());
            }
            if begun.elapsed() > START_TIMEOUT {
                return Err(format!("the server does not answer: {error}").into());
            }
            tokio::time::sleep(START_POLL).await;
        }
        self.startup = begun.elapsed();
        Ok(())
    }

    /// `host:port` for clients.
    pub fn endpoint(&self) -> &str {
        &self.endpoint
    }

    /// The ID of its process.
    pub fn pid(&self) -> u32 {
        self.member.pid()
    }

    /// Its memory without the pages of files, in bytes.
    pub fn anonymous_bytes(&self) -> Result<u64, Failure> {
        Ok(usage::anonymous_bytes(self.pid()).ok_or("the server has ended")?)
    }

    /// The time from its start to its first response.
    pub fn startup(&self) -> Duration {
        self.startup
    }
}
