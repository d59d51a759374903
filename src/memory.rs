//! The memory that this process may use.

use std::fs;
use std::path::Path;

/// The memory of the machine, or the limit of the container if that is lower, in bytes. `None` if the
/// operating system does not tell.
pub(crate) fn limit_bytes() -> Option<u64> {
    let read = |path: &str| fs::read_to_string(path).ok();
    let machine = read("/proc/meminfo").and_then(|info| machine_bytes(&info));
    // In a container, the first path is usually that of the container's own group.
    let group = read("/proc/self/cgroup").and_then(|groups| group_of(&groups).map(str::to_owned));
    let limits = [
        read("/sys/fs/cgroup/memory.max"),
        group.and_then(|group| read(&format!("/sys/fs/cgroup/{group}/memory.max"))),
        read("/sys/fs/cgroup/memory/memory.limit_in_bytes"),
    ];
    let limits = limits.into_iter().flatten().filter_map(|limit| limit.trim().parse().ok());
    limits.chain(machine).min()
}

/// Reads the total memory from `/proc/meminfo`.
fn machine_bytes(info: &str) -> Option<u64> {
    let total = info.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}

/// The path of the process's group in version 2 of cgroups, from `/proc/self/cgroup`.
fn group_of(groups: &str) -> Option<&str> {
    let group = groups.lines().find_map(|line| line.strip_prefix("0::/"))?;
    Some(group).filter(|group| !group.is_empty() && Path::new(group).is_relative())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_the_kernel_are_understood() {
        let info = "MemTotal:       24610028 kB\nMemFree:        1234 kB\n";
        assert_eq!(machine_bytes(info), Some(24_610_028 << 10));
        assert_eq!(machine_bytes("MemFree: 12 kB\n"), None);
        assert_eq!(
            group_of("1:cpu:/x\n0::/system.slice/kvorum.service\n"),
            Some("system.slice/kvorum.service")
        );
        assert_eq!(group_of("0::/\n"), None);
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn this_machine_has_memory() {
        assert!(limit_bytes().is_some_and(|bytes| bytes > 64 << 20));
    }
}
