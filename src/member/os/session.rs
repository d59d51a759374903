//! The session of a process. A process begins in the session of the one that starts it, and keeps it as an orphan.

/// The ID of the session, which is 0 if it began outside this container. `None` without `/proc`, or if the process has
/// ended.
pub fn session_of(process: u32) -> Option<u32> {
    // QEMU, which runs containers of other processors, makes up `/proc/self/stat` with the session 0.
    let stat = std::fs::read_to_string(format!("/proc/{process}/task/{process}/stat")).ok()?;
    session_in(&stat)
}

/// `pid (name) state ppid pgrp session …`; the name may contain anything.
fn session_in(stat: &str) -> Option<u32> {
    stat.rsplit_once(") ")?.1.split(' ').nth(3)?.parse().ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn the_session_is_found_behind_any_name() {
        assert_eq!(session_in("7 (a) b 1 (2) S 4 5 6 0 -1"), Some(6));
        assert_eq!(session_in(""), None);
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
        assert_eq!(session_of(std::process::id()).unwrap(), session_in(&stat).unwrap());
    }
}
