//! A memory limit for a server: a temporary cgroup below that of this process.
//!
//! The limit includes the page cache. With cgroup v2, a group that limits its children cannot have
//! processes. So this process moves to a second child meanwhile, which helps only if it was alone.

use std::fs;
use std::path::{Path, PathBuf};

/// The file that lists and takes the processes of a group.
const PROCESSES: &str = "cgroup.procs";
const CONTROLLERS: &str = "cgroup.subtree_control";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Version {
    One,
    Two,
}

/// A cgroup. Its processes must have ended before it is dropped.
pub struct Cgroup {
    parent: PathBuf,
    directory: PathBuf,
    /// Where this process has moved to, so that `parent` can have the memory controller.
    aside: Option<PathBuf>,
}

impl Cgroup {
    /// One with this limit, and without swap.
    pub fn create(limit_bytes: u64) -> Result<Cgroup, String> {
        let (version, parent) = locate(&read("/proc/self/cgroup"), &read("/proc/self/mountinfo"))
            .ok_or("no memory cgroup is mounted")?;
        let directory = parent.join(format!("kvorum-bench-{}", std::process::id()));
        create(&directory)?;
        let mut cgroup = Cgroup { parent, directory, aside: None };
        if version == Version::Two && !read(cgroup.parent.join(CONTROLLERS)).contains("memory") {
            let aside = cgroup.aside.insert(cgroup.directory.with_extension("generator"));
            create(aside)?;
            write(aside, PROCESSES, std::process::id())?;
            write(&cgroup.parent, CONTROLLERS, "+memory")?;
        }
        let (limit, swap) = match version {
            Version::One => ("memory.limit_in_bytes", "memory.swappiness"),
            Version::Two => ("memory.max", "memory.swap.max"),
        };
        write(&cgroup.directory, limit, limit_bytes)?;
        if cgroup.directory.join(swap).exists() {
            write(&cgroup.directory, swap, 0)?;
        }
        Ok(cgroup)
    }

    /// The file to which a process writes its ID to join.
    pub fn processes(&self) -> PathBuf {
        self.directory.join(PROCESSES)
    }

    /// Whether the kernel has killed a process because of the limit.
    pub fn has_killed(&self) -> bool {
        ["memory.oom_control", "memory.events"].iter().any(|name| {
            let counts = read(self.directory.join(name));
            counts
                .lines()
                .filter_map(|line| line.strip_prefix("oom_kill "))
                .any(|count| count != "0")
        })
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir(&self.directory) {
            eprintln!("remove {} with rmdir: {error}", self.directory.display());
        }
        if let Some(aside) = &self.aside {
            // `create` may have failed before any of these steps.
            let _disabled = write(&self.parent, CONTROLLERS, "-memory");
            let _returned = write(&self.parent, PROCESSES, std::process::id());
            let _removed = fs::remove_dir(aside);
        }
    }
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap_or_default()
}

fn create(directory: &Path) -> Result<(), String> {
    fs::create_dir(directory).map_err(|error| format!("cannot create a cgroup: {error}"))
}

fn write(directory: &Path, name: &str, value: impl ToString) -> Result<(), String> {
    fs::write(directory.join(name), value.to_string())
        .map_err(|error| format!("cannot write {name}: {error}"))
}

/// The memory cgroup of a process, from its files `cgroup` and `mountinfo`.
fn locate(groups: &str, mounts: &str) -> Option<(Version, PathBuf)> {
    let has_memory = |list: &str| list.split(',').any(|name| name == "memory");
    let groups = || groups.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
    let (version, group) = match groups().find(|(controllers, _)| has_memory(controllers)) {
        Some((_, group)) => (Version::One, group),
        None => (Version::Two, groups().find(|(controllers, _)| controllers.is_empty())?.1),
    };
    mounts.lines().find_map(|line| {
        let fields: Vec<&str> = line.split(' ').collect();
        let [_, _, _, root, point, .., kind, _, options] = fields[..] else { return None };
        let fits = match version {
            Version::One => kind == "cgroup" && has_memory(options),
            Version::Two => kind == "cgroup2",
        };
        // A container may see only a part of the hierarchy.
        let below = Path::new(group).strip_prefix(root).ok()?;
        fits.then(|| (version, Path::new(point).join(below)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_own_group_is_found_in_both_versions() {
        let mounts = "1 0 0:1 / /groups/cpu rw - cgroup cgroup rw,cpu\n\
                      2 0 0:2 /box /groups/memory rw shared:1 - cgroup cgroup rw,memory\n\
                      3 0 0:3 / /groups/all rw - cgroup2 cgroup2 rw";
        let both = "2:memory:/box/job\n1:cpu:/\n0::/";
        assert_eq!(locate(both, mounts), Some((Version::One, "/groups/memory/job".into())));
        assert_eq!(locate("0::/job", mounts), Some((Version::Two, "/groups/all/job".into())));
        assert_eq!(locate("0::/job", ""), None);
    }
}
