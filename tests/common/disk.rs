//! File systems for tests: small ones that can be filled, and images that can be copied as a power
//! failure would leave them. Needs root and loop devices.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Once;

use test_support::scratch::memory_or_disk;
use test_support::wait::{POLL, WAIT_TIMEOUT};

/// Images go to memory when it has more free space than this.
const ROOMY_BYTES: u64 = 4 << 30;
/// Names begin so; the process id follows, so that what a killed test left is known.
const MARK: &str = "kvorum-crash-disk-";

/// A mounted file system. Unmounted and removed when dropped.
pub struct Disk {
    /// Holds the image, if there is one, and the directory it is mounted on.
    directory: tempfile::TempDir,
    mounted: bool,
}

impl Disk {
    /// An ext4 image of this size, mounted.
    pub fn ext4(size_bytes: u64) -> Disk {
        let disk = Disk::directory();
        let image = File::create(disk.image()).expect("an image");
        image.set_len(size_bytes).expect("an image");
        run(Command::new("mkfs.ext4").args(["-q", "-m", "0", "-E", "nodiscard"]).arg(disk.image()));
        disk.mount_image()
    }

    /// A file system in memory with room for this much, mounted.
    pub fn tmpfs(size_bytes: u64) -> Disk {
        let mut disk = Disk::directory();
        let size = format!("size={size_bytes}");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(disk.path()));
        disk.mounted = true;
        disk
    }

    /// A file system that does not say how large it is, mounted.
    pub fn ramfs() -> Disk {
        let mut disk = Disk::directory();
        run(Command::new("mount").args(["-t", "ramfs", "ramfs"]).arg(disk.path()));
        disk.mounted = true;
        disk
    }

    /// What the block device holds at this moment, mounted elsewhere: the state after a
    /// power cut. Whoever writes to this disk must stand still.
    pub fn after_a_power_cut(&self) -> Disk {
        let copy = Disk::directory();
        for attempt in 0.. {
            let before = self.writes();
            run(Command::new("cp").arg("--sparse=always").arg(self.image()).arg(copy.image()));
            // The kernel may have written something back meanwhile, and a copy of that
            // could show writes in an order that no disk does.
            if before.is_some() && self.writes() == before {
                break;
            }
            assert!(attempt < 50, "the disk never rests");
        }
        copy.mount_image()
    }

    /// Makes all writes wait until the result is dropped.
    pub fn freeze(&self) -> Frozen {
        // A process that waits for a frozen disk cannot be killed. So a child thaws it, at the latest after a time.
        let script =
            r#"fsfreeze --freeze "$0" && echo && timeout 100 cat; fsfreeze --unfreeze "$0""#;
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(self.path()).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut frozen = Frozen(command.spawn().expect("a shell"));
        let output = frozen.0.stdout.as_mut().expect("a pipe");
        output.read_exact(&mut [0]).expect("the disk is frozen");
        frozen
    }

    /// Where it is mounted.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join("mnt")
    }

    fn directory() -> Disk {
        static CLEANED: Once = Once::new();
        CLEANED.call_once(clean_up_after_others);
        let prefix = format!("{MARK}{}-", std::process::id());
        // A loop device in memory is faster, and loses the same data.
        let place = memory_or_disk(ROOMY_BYTES);
        let directory = tempfile::Builder::new().prefix(&prefix).tempdir_in(place);
        let directory = directory.expect("a directory");
        let disk = Disk { directory, mounted: false };
        fs::create_dir(disk.path()).expect("a directory");
        disk
    }

    fn image(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    fn mount_image(mut self) -> Disk {
        run(Command::new("mount").args(["-o", "loop"]).arg(self.image()).arg(self.path()));
        self.mounted = true;
        self
    }

    /// How many writes the block device has completed; `None` while one is under way.
    fn writes(&self) -> Option<String> {
        let mounts = fs::read_to_string("/proc/mounts").expect("mounts");
        let path = self.path();
        let line = mounts.lines().find(|line| line.split(' ').nth(1) == path.to_str());
        let device = line?.split(' ').next()?.trim_start_matches("/dev/");
        let stat = fs::read_to_string(format!("/sys/block/{device}/stat")).expect("statistics");
        let fields: Vec<&str> = stat.split_whitespace().collect();
        // Documentation/block/stat.rst: completed writes, and requests in flight.
        (fields.get(8) == Some(&"0")).then(|| fields[4].to_owned())
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        if self.mounted {
            unmount(&self.path());
        }
    }
}

/// See [`Disk::freeze`].
pub struct Frozen(Child);

impl Drop for Frozen {
    fn drop(&mut self) {
        // This closes the child's input first.
        let _ = self.0.wait();
    }
}

/// Unmounts what tests that were killed have left mounted.
fn clean_up_after_others() {
    let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
    for path in mounts.lines().filter_map(|line| line.split(' ').nth(1)) {
        let owner = path.split_once(MARK).and_then(|(_, rest)| rest.split('-').next());
        let Some(owner) = owner.and_then(|owner| owner.parse::<u32>().ok()) else { continue };
        if !Path::new(&format!("/proc/{owner}")).exists() {
            unmount(Path::new(path));
            if let Some(directory) = Path::new(path).parent() {
                let _ = fs::remove_dir_all(directory);
            }
        }
    }
}

/// A process that was killed may hold it for a moment yet.
fn unmount(path: &Path) {
    let began = std::time::Instant::now();
    loop {
        let unmounted = Command::new("umount").arg(path).output();
        if unmounted.is_ok_and(|unmounted| unmounted.status.success()) {
            return;
        }
        if began.elapsed() > WAIT_TIMEOUT {
            let _ = Command::new("umount").arg("--lazy").arg(path).status();
            return;
        }
        std::thread::sleep(POLL);
    }
}

fn run(command: &mut Command) {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {}", said.trim());
}
