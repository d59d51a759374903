//! Reads the memory limit of this process, and its use, from the files of Linux.

use std::fs;
use std::path::{Component, Path, PathBuf};

use rustix::process::{Resource, getrlimit};

/// The lowest of the machine's memory, the limits of the process's cgroup and its parents, `ulimit -v` and `ulimit -d`,
/// in bytes. `None` if the operating system does not tell.
pub fn limit_bytes() -> Option<u64> {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let group = group_bytes(Path::new("/sys/fs/cgroup"), &read("/proc/self/cgroup"));
    let machine = machine_bytes(&read("/proc/meminfo"));
    let [address_space, data] = [Resource::As, Resource::Data].map(|of| getrlimit(of).current);
    [group, machine, address_space, data].into_iter().flatten().min()
}

/// The memory that this process uses, in bytes.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// Without mapped files.
    pub(super) resident_bytes: u64,
    address_space_bytes: u64,
    data_bytes: u64,
}

impl Usage {
    pub(super) fn read() -> Option<Usage> {
        let pages = fs::read_to_string("/proc/self/statm").ok()?;
        let pages: Vec<u64> =
            pages.split_whitespace().map_while(|text| text.parse().ok()).collect();
        let &[all, resident, of_files, _, _, data, ..] = pages.as_slice() else { return None };
        let page_bytes = rustix::param::page_size() as u64;
        Some(Usage {
            resident_bytes: resident.saturating_sub(of_files) * page_bytes,
            address_space_bytes: all * page_bytes,
            data_bytes: data * page_bytes,
        })
    }

    /// The resident size at which an allocation fails because of `ulimit -v` or `ulimit -d`. These also count memory
    /// that is mapped and not used, such as the stacks of threads.
    pub(super) fn resident_bytes_max(self) -> u64 {
        let free_bytes = |resource, used_bytes| {
            getrlimit(resource).current.map_or(u64::MAX, |limit| limit.saturating_sub(used_bytes))
        };
        let address_space = free_bytes(Resource::As, self.address_space_bytes);
        let data = free_bytes(Resource::Data, self.data_bytes);
        self.resident_bytes.saturating_add(address_space.min(data))
    }
}

/// Reads the total memory from `/proc/meminfo`.
fn machine_bytes(info: &str) -> Option<u64> {
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// The lowest limit in both versions of cgroups. `groups` is the content of `/proc/self/cgroup`.
fn group_bytes(root: &Path, groups: &str) -> Option<u64> {
    let versions = [
        ("", root.to_owned(), "memory.max"),
        ("memory", root.join("memory"), "memory.limit_in_bytes"),
    ];
    let limits = versions.into_iter().filter_map(|(controller, mount, file)| {
        let group = groups.lines().find_map(|line| {
            let (controllers, group) = line.split_once(':')?.1.split_once(':')?;
            controllers.split(',').any(|name| name == controller).then_some(group)
        });
        let files = directories(&mount, group.unwrap_or_default()).map(|dir| dir.join(file));
        files.filter_map(|file| fs::read_to_string(file).ok()?.trim().parse().ok()).min()
    });
    limits.min()
}

/// The directories of a group and of its parents.
fn directories<'a>(mount: &'a Path, group: &'a str) -> impl Iterator<Item = PathBuf> + 'a {
    let names = Path::new(group).components().filter(|name| matches!(name, Component::Normal(_)));
    let names: Vec<Component<'_>> = names.collect();
    // A container may have its own group mounted as the root, and still see the whole path.
    let is_visible = |from: &usize| names.get(*from).is_some_and(|name| mount.join(name).is_dir());
    let hidden = (0..names.len()).find(is_visible).unwrap_or(names.len());
    let below = names.into_iter().skip(hidden).scan(mount.to_owned(), |dir, name| {
        dir.push(name);
        Some(dir.clone())
    });
    below.chain([mount.to_owned()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_memory_of_the_machine_is_read() {
        let info = "MemTotal:       24610028 kB\nMemFree:        1234 kB\n";
        assert_eq!(machine_bytes(info), Some(24_610_028 << 10));
        assert_eq!(machine_bytes("MemFree: 12 kB\n"), None);
    }

    #[test]
    fn the_lowest_limit_of_the_group_and_its_parents_counts() {
        type Files = &'static [(&'static str, &'static str)];
        let cases: [(&str, Files, Option<u64>); 7] = [
            ("0::/\n", &[("memory.max", "7\n")], Some(7)),
            ("0::/a/b\n", &[("a/b/memory.max", "7\n"), ("a/memory.max", "max\n")], Some(7)),
            ("0::/a/b\n", &[("a/b/memory.max", "9\n"), ("a/memory.max", "7\n")], Some(7)),
            ("0::/a/b\n", &[("a/c/memory.max", "7\n"), ("a/b/memory.max", "max\n")], None),
            ("1:cpu:/x\n4:memory:/a/b\n", &[("memory/a/b/memory.limit_in_bytes", "7")], Some(7)),
            ("4:cpu,memory:/a/b\n0::/\n", &[("memory/a/memory.limit_in_bytes", "7")], Some(7)),
            ("4:memory:/docker/1f/b\n", &[("memory/b/memory.limit_in_bytes", "7")], Some(7)),
        ];
        for (groups, files, expected) in cases {
            let root = tempfile::tempdir().unwrap();
            for (path, limit) in files {
                let path = root.path().join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, limit).unwrap();
            }
            assert_eq!(group_bytes(root.path(), groups), expected, "{groups}{files:?}");
        }
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_process_uses_a_part_of_its_limit() {
        let (used, limit) = (Usage::read().unwrap().resident_bytes, limit_bytes().unwrap());
        assert!(0 < used && used < limit, "{used} of {limit}");
    }
}
