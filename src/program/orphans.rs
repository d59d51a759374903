//! Finds and kills the processes that a command has left behind.
//!
//! On Linux, they become children of this process. Elsewhere they become children of process 1, which keeps no record
//! of their origin. There, an orphan in this process group counts as the command's if it has inherited a variable from
//! it. Other programs can share the group, for example under `make -j`.

use std::process::Command;
use std::time::{Duration, Instant};
use std::{fs, thread};

use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, wait};

/// The time for all of them to end, and the pause between two searches.
const END_MAX: Duration = Duration::from_secs(10);
const INTERVAL: Duration = Duration::from_millis(1);

/// Which orphans must end.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Scope {
    All,
    /// Only those in the process group of this process.
    OwnGroup,
}

pub(crate) enum Orphans {
    #[cfg_attr(not(target_os = "linux"), allow(dead_code, reason = "only Linux has subreapers"))]
    Adopted,
    OfInit,
}

#[derive(Debug, PartialEq)]
struct Process {
    id: Pid,
    /// `None` for process 1.
    parent: Option<Pid>,
    /// `None` if its leader is in another PID namespace.
    group: Option<Pid>,
}

impl Orphans {
    /// Call this before the command starts.
    pub(crate) fn track(command: &mut Command) -> Orphans {
        #[cfg(target_os = "linux")]
        if rustix::process::set_child_subreaper(Some(getpid())).is_ok() {
            return Orphans::Adopted;
        }
        command.env(marker(), "1");
        Orphans::OfInit
    }

    /// Kills them, and then their children, which are orphans in turn. One that cannot be killed is left.
    pub(crate) fn kill(&self, scope: Scope) {
        let began = Instant::now();
        while began.elapsed() < END_MAX {
            let processes = processes();
            let Some(own) = processes.iter().find(|process| process.id == getpid()) else { return };
            let orphans = processes.iter().filter(|process| self.contains(process, own, scope));
            let killed = orphans.filter(|one| kill_process(one.id, Signal::KILL).is_ok());
            if killed.count() == 0 {
                return;
            }
            thread::sleep(INTERVAL);
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
        }
    }

    fn contains(&self, process: &Process, own: &Process, scope: Scope) -> bool {
        let is_in_group = process.group == own.group;
        match self {
            Orphans::Adopted => {
                process.parent == Some(own.id) && (is_in_group || scope == Scope::All)
            }
            Orphans::OfInit => {
                process.parent == Some(Pid::INIT) && is_in_group && has_marker(process.id)
            }
        }
    }
}

/// The name of the variable that only the descendants of this process have.
fn marker() -> String {
    format!("KVORUM_STARTED_BY_{}", std::process::id())
}

/// macOS hides the environment of some programs of the system. Those are left.
fn has_marker(id: Pid) -> bool {
    let output = Command::new("/bin/ps").args(["eww", &id.as_raw_pid().to_string()]).output();
    let variable = format!(" {}=", marker());
    output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&variable))
}

/// macOS has no /proc, and small containers have no ps.
fn processes() -> Vec<Process> {
    let Ok(entries) = fs::read_dir("/proc") else { return listed_by_ps() };
    let process = |entry: fs::DirEntry| {
        let id = entry.file_name().into_string().ok()?;
        // `pid (name) state parent group …`; the name may contain anything.
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        let rest = stat.rsplit_once(") ")?.1.split(' ').skip(1);
        parse([id.as_str()].into_iter().chain(rest))
    };
    entries.flatten().filter_map(process).collect()
}

fn listed_by_ps() -> Vec<Process> {
    let output = Command::new("/bin/ps").args(["-A", "-opid=", "-oppid=", "-opgid="]).output();
    let table = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&table)
        .lines()
        .filter_map(|row| parse(row.split_whitespace()))
        .collect()
}

/// Reads the IDs of a process, its parent and its group.
fn parse<'a>(mut numbers: impl Iterator<Item = &'a str>) -> Option<Process> {
    let mut next = || Pid::from_raw(numbers.next()?.parse().ok().filter(|id| *id > 0)?);
    Some(Process { id: next()?, parent: next(), group: next() })
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;

    use super::*;

    #[test]
    #[ignore = "needs ps: just test-tools"]
    fn ps_lists_what_proc_lists() {
        let mut child = Command::new("sleep").arg("600").process_group(0).spawn().unwrap();
        let id = Pid::from_child(&child);
        let lists = [listed_by_ps(), processes()];
        child.kill().unwrap();
        child.wait().unwrap();
        let expected = Process { id, parent: Some(getpid()), group: Some(id) };
        assert!(lists.iter().all(|list| list.contains(&expected)), "{lists:?}");
    }

    #[test]
    #[ignore = "needs ps: just test-tools"]
    fn of_the_children_of_init_only_those_of_the_command_in_this_group_count() {
        let sleep = |name: String| Command::new("sleep").arg("600").env(name, "1").spawn().unwrap();
        let mut children = [sleep(marker()), sleep(format!("{}0", marker()))];
        let [marked, of_another] = children.each_ref().map(Pid::from_child);
        let own = Process { id: getpid(), parent: Some(Pid::INIT), group: Some(getpid()) };
        let counted = [
            Process { id: marked, ..own },
            Process { id: of_another, ..own },
            Process { id: marked, group: Some(marked), ..own },
            Process { id: marked, parent: Some(of_another), ..own },
        ]
        .map(|process| Orphans::OfInit.contains(&process, &own, Scope::All));
        for child in &mut children {
            child.kill().unwrap();
            child.wait().unwrap();
        }
        assert_eq!(counted, [true, false, false, false]);
    }

    #[test]
    fn a_process_is_listed_although_its_group_is_in_another_namespace() {
        let expected =
            Process { id: Pid::from_raw(7).unwrap(), parent: Some(Pid::INIT), group: None };
        assert_eq!(parse("7 1 0".split(' ')), Some(expected));
    }
}
