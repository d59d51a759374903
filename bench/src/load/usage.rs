//! The processor time, sleeps and memory of processes, from `/proc`, and their limit on open files.

use std::cell::Cell;
use std::fs;
use std::rc::Rc;
use std::time::Duration;

use rustix::process::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;

use crate::error::Failure;

/// The unit of processor time in `/proc`.
const TICKS_PER_SECOND: u64 = 100;
/// Positions in `/proc/PID/stat`, after the name.
const USER_TIME_FIELD: usize = 11;
const CHILDREN_USER_TIME_FIELD: usize = 13;
/// Time between two samples of [`PeakMemory`].
const SAMPLE: Duration = Duration::from_millis(20);

/// Files that a server opens besides its connections, at most. etcd and kvorum keep 150 for that.
const OTHER_FILES: u64 = 300;

/// Raises the limit on open files, so that this process and its children can have `count`
/// connections.
pub fn allow_connections(count: usize) -> Result<(), Failure> {
    let needed = count as u64 + OTHER_FILES;
    let mut limit = getrlimit(Resource::Nofile);
    if limit.maximum.is_some_and(|maximum| maximum < needed) {
        return Err(
            format!("{count} connections need {needed} open files: raise ulimit -Hn").into()
        );
    }
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Processor time a process has used, all threads, user and system.
pub fn cpu(pid: u32) -> Option<Duration> {
    cpu_at(pid, USER_TIME_FIELD)
}

/// Processor time of the children of this process that it has waited for.
pub fn cpu_of_ended_children() -> Option<Duration> {
    cpu_at(std::process::id(), CHILDREN_USER_TIME_FIELD)
}

/// The sum of a user time in `/proc/PID/stat`, and of the system time that follows it.
fn cpu_at(pid: u32, field: usize) -> Option<Duration> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The name, in parentheses, may itself hold spaces and parentheses.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(field);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(Duration::from_millis((user + system) * 1_000 / TICKS_PER_SECOND))
}

/// The processor time that the host of this virtual machine has given to others while the machine wanted
/// it, for each processor.
pub fn stolen() -> Option<Duration> {
    let stat = fs::read_to_string("/proc/stat").ok()?;
    let ticks: u64 = stat.split_whitespace().nth(8)?.parse().ok()?;
    let processors = stat.lines().skip(1).filter(|line| line.starts_with("cpu")).count();
    Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND).checked_div(processors as u32)
}

/// Memory a process holds, in bytes.
pub fn resident_bytes(pid: u32) -> Option<u64> {
    status_bytes(pid, "VmRSS:")
}

/// Memory that only this process holds, in bytes: without the pages of files, which the kernel can drop.
pub fn anonymous_bytes(pid: u32) -> Option<u64> {
    status_bytes(pid, "RssAnon:")
}

fn status_bytes(pid: u32, name: &str) -> Option<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let line = status.lines().find(|line| line.starts_with(name))?;
    let kibibytes: u64 = line.split_whitespace().nth(1)?.parse().ok()?;
    Some(kibibytes * 1_024)
}

/// The highest resident memory of a process, sampled until this is dropped.
pub struct PeakMemory {
    most: Rc<Cell<u64>>,
    _task: JoinSet<()>,
}

impl PeakMemory {
    /// Starts to sample the memory of `pid`.
    pub fn start(pid: u32) -> PeakMemory {
        let most = Rc::new(Cell::new(resident_bytes(pid).unwrap_or(0)));
        let mut task = JoinSet::new();
        task.spawn_local({
            let most = Rc::clone(&most);
            async move {
                loop {
                    tokio::time::sleep(SAMPLE).await;
                    most.set(resident_bytes(pid).unwrap_or(0).max(most.get()));
                }
            }
        });
        PeakMemory { most, _task: task }
    }

    /// The highest sample until now, in bytes.
    pub fn most_bytes(&self) -> u64 {
        self.most.get()
    }
}

/// Processor time of all of `pids`; `None` if there are none or one is gone.
pub fn cpu_of_all(pids: &[u32]) -> Option<Duration> {
    (!pids.is_empty()).then(|| pids.iter().map(|pid| cpu(*pid)).sum()).flatten()
}

/// The voluntary context switches of all running threads of `pids`; `None` if a process is gone.
pub fn sleeps_of_all(pids: &[u32]) -> Option<u64> {
    let mut sleeps = 0;
    for pid in pids {
        for thread in fs::read_dir(format!("/proc/{pid}/task")).ok()?.flatten() {
            // The thread may have ended since the directory was read.
            let Ok(status) = fs::read_to_string(thread.path().join("status")) else { continue };
            let count =
                status.lines().find_map(|line| line.strip_prefix("voluntary_ctxt_switches:"));
            sleeps += count?.trim().parse::<u64>().ok()?;
        }
    }
    Some(sleeps)
}

/// Memory that all of `pids` hold, in bytes; `None` if there are none or one is gone.
pub fn resident_bytes_of_all(pids: &[u32]) -> Option<u64> {
    (!pids.is_empty()).then(|| pids.iter().map(|pid| resident_bytes(*pid)).sum()).flatten()
}

/// The process of this machine that listens on `endpoint`'s port.
pub fn listening_on(endpoint: &str) -> Option<u32> {
    let (host, port) = endpoint.rsplit_once(':')?;
    if !["127.0.0.1", "localhost", "[::1]"].contains(&host) {
        return None;
    }
    let port: u16 = port.parse().ok()?;
    let sockets: Vec<String> = ["/proc/net/tcp", "/proc/net/tcp6"]
        .iter()
        .filter_map(|table| fs::read_to_string(table).ok())
        .flat_map(|table| {
            let listening = table.lines().filter_map(|line| listener(line, port));
            listening.collect::<Vec<_>>()
        })
        .collect();
    let processes = fs::read_dir("/proc").ok()?;
    let mut pids =
        processes.flatten().filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok());
    pids.find(|pid| {
        let Ok(files) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
        files.flatten().any(|file| {
            fs::read_link(file.path())
                .is_ok_and(|target| sockets.iter().any(|socket| target.as_os_str() == &**socket))
        })
    })
}

/// The socket of a line of `/proc/net/tcp` that listens on `port`.
fn listener(line: &str, port: u16) -> Option<String> {
    const LISTEN: &str = "0A";
    let fields: Vec<&str> = line.split_whitespace().collect();
    let local = u16::from_str_radix(fields.get(1)?.rsplit_once(':')?.1, 16).ok()?;
    (local == port && *fields.get(3)? == LISTEN)
        .then(|| fields.get(9).map(|inode| format!("socket:[{inode}]")))?
}
