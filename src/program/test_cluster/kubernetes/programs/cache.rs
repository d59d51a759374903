//! `--kubernetes-version`: keeps the programs of Kubernetes' releases in the user's cache directory.
//!
//! ```text
//! kvorum/kubernetes/linux-amd64/v1.36.2/kubectl
//!                               v1.36.2/kube-apiserver.partial
//!                               1.36.lock
//! ```
//!
//! A program gets its name only after its checksum was verified, so a file with that name is always complete. Only the
//! holder of the lock writes, so parallel runs download each program once.

use std::env::{self, consts};
use std::fs::{self, File};
use std::io::{self, ErrorKind, IsTerminal as _, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use sha2::{Digest as _, Sha256};

use super::mirror::Mirror;
use super::version::{Release, WantedVersion};
use crate::program::terminal::{progress, say};

/// The largest program. That of 1.34 has less than a tenth of this.
const PROGRAM_BYTES_MAX: u64 = 2 << 30;
const BUFFER_BYTES: usize = 256 << 10;
/// The time between two lines about the progress on a terminal, where each replaces the last, and in a log.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(200);
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Returns a directory with these programs. Uses the network only if one is missing. Blocks.
pub(super) fn directory_with(wanted: &WantedVersion, programs: &[&str]) -> Result<PathBuf, String> {
    let architecture = official_architecture(consts::OS, consts::ARCH)?;
    let cache = Cache { directory: root()?.join(format!("linux-{architecture}")), architecture };
    if let Some(release) = cache.find(wanted, programs) {
        return Ok(cache.directory_of(&release));
    }
    let mirror = Mirror::from_environment()?;
    let _lock = cache.lock(wanted.minor()).map_err(|error| cache.unwritable(&error))?;
    // The last holder of the lock may have downloaded the programs. A patch of which only some are here is completed.
    let known = cache.find(wanted, programs).or_else(|| cache.find(wanted, &[super::API_SERVER]));
    let release = match (known, wanted) {
        (Some(release), _) => release,
        (None, WantedVersion::Exact(release)) => release.clone(),
        (None, WantedVersion::Minor(minor)) => newest_patch(&mirror, *minor)?,
    };
    let directory = cache.directory_of(&release);
    for program in programs.iter().filter(|program| !directory.join(program).is_file()) {
        cache.download(&mirror, &release, program)?;
    }
    Ok(directory)
}

/// The name of the architecture in the paths of the releases.
fn official_architecture(system: &str, architecture: &str) -> Result<&'static str, String> {
    match (system, architecture) {
        ("linux", "x86_64") => Ok("amd64"),
        ("linux", "aarch64") => Ok("arm64"),
        ("linux", "powerpc64") => Ok("ppc64le"),
        ("linux", "s390x") => Ok("s390x"),
        _ => Err(format!(
            "Kubernetes publishes no servers for {system} on {architecture}. Leave out --kubernetes-version and \
             $KVORUM_KUBERNETES_VERSION, and install them in one of these ways:\n{}",
            super::OTHER_SOURCES
        )),
    }
}

fn root() -> Result<PathBuf, String> {
    // The specification says to ignore a relative path.
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    let cache = cache.ok_or("there is no directory for downloads; set $XDG_CACHE_HOME or $HOME")?;
    Ok(cache.join("kvorum/kubernetes"))
}

fn newest_patch(mirror: &Mirror, minor: u32) -> Result<Release, String> {
    let path = format!("stable-1.{minor}.txt");
    match mirror.text(&path)?.parse() {
        Ok(WantedVersion::Exact(release)) if release.minor == minor => Ok(release),
        _ => Err(mirror.broken(&path, &format!("it names no release of 1.{minor}"))),
    }
}

/// The releases for one system.
struct Cache {
    directory: PathBuf,
    architecture: &'static str,
}

impl Cache {
    fn directory_of(&self, release: &Release) -> PathBuf {
        self.directory.join(release.to_string())
    }

    /// The newest wanted release of which these programs are here.
    fn find(&self, wanted: &WantedVersion, programs: &[&str]) -> Option<Release> {
        let candidates = match wanted {
            WantedVersion::Exact(release) => vec![release.clone()],
            WantedVersion::Minor(minor) => self.patches_of(*minor),
        };
        let complete = candidates.into_iter().filter(|release| {
            programs.iter().all(|program| self.directory_of(release).join(program).is_file())
        });
        complete.max_by_key(|release| release.patch)
    }

    fn patches_of(&self, minor: u32) -> Vec<Release> {
        let mut patches = Vec::new();
        // A directory that cannot be read has nothing. A download then names the cause.
        for entry in fs::read_dir(&self.directory).into_iter().flatten().flatten() {
            if let Ok(WantedVersion::Exact(release)) = entry.file_name().to_string_lossy().parse()
                && release.minor == minor
                && release.prerelease.is_none()
            {
                patches.push(release);
            }
        }
        patches
    }

    /// The lock ends with the file, or with the process.
    fn lock(&self, minor: u32) -> io::Result<File> {
        fs::create_dir_all(&self.directory)?;
        let file = File::create(self.directory.join(format!("1.{minor}.lock")))?;
        if flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
            say(&format!("waiting for another kvorum, which downloads Kubernetes 1.{minor}"));
            flock(&file, FlockOperation::LockExclusive)?;
        }
        Ok(file)
    }

    fn download(&self, mirror: &Mirror, release: &Release, program: &str) -> Result<(), String> {
        let path = format!("{release}/bin/linux/{}/{program}", self.architecture);
        let expected = checksum(mirror, &format!("{path}.sha256"))?;
        say(&format!("downloading {}", mirror.describe(&path)));
        let directory = self.directory_of(release);
        fs::create_dir_all(&directory).map_err(|error| self.unwritable(&error))?;
        let partial = directory.join(format!("{program}.partial"));
        let result = match self.save(mirror, &path, &partial) {
            Ok(found) if found == expected => fs::rename(&partial, directory.join(program))
                .map_err(|error| self.unwritable(&error)),
            Ok(found) => {
                Err(mirror.broken(&path, &format!("its checksum is {found}, and not {expected}")))
            }
            Err(error) => Err(error),
        };
        if result.is_err() {
            // If this fails too, the next download replaces the file.
            let _ = fs::remove_file(&partial);
        }
        result
    }

    /// Writes a file of the mirror to disk, and returns its checksum.
    fn save(&self, mirror: &Mirror, path: &str, to: &Path) -> Result<String, String> {
        let body = mirror.open(path)?;
        let mut progress = Progress::new(body.content_length());
        let mut reader = body.into_with_config().limit(PROGRAM_BYTES_MAX).reader();
        let file = File::options().write(true).create(true).truncate(true).mode(0o755).open(to);
        let mut file = file.map_err(|error| self.unwritable(&error))?;
        let mut hash = Sha256::new();
        let mut buffer = vec![0; BUFFER_BYTES];
        loop {
            let bytes = match reader.read(&mut buffer) {
                Ok(0) => break,
                Ok(count) => buffer.split_at(count).0,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(mirror.broken(path, &error)),
            };
            hash.update(bytes);
            file.write_all(bytes).map_err(|error| self.unwritable(&error))?;
            progress.add(bytes.len());
        }
        // After a power cut, the new name must not lead to a file without its content.
        file.sync_all().map_err(|error| self.unwritable(&error))?;
        Ok(format!("{:x}", hash.finalize()))
    }

    fn unwritable(&self, error: &io::Error) -> String {
        format!(
            "cannot write to {}: {error}; check the free space, or set $XDG_CACHE_HOME",
            self.directory.display()
        )
    }
}

/// The SHA-256 in a file of the mirror. A file name may follow it.
fn checksum(mirror: &Mirror, path: &str) -> Result<String, String> {
    let text = mirror.text(path)?;
    let word = text.trim_start_matches('\u{feff}').split_whitespace().next().unwrap_or_default();
    if word.len() != 2 * Sha256::output_size() || !word.bytes().all(|byte| byte.is_ascii_hexdigit())
    {
        return Err(mirror.broken(path, &"it has no checksum"));
    }
    Ok(word.to_ascii_lowercase())
}

struct Progress {
    done_bytes: u64,
    total_bytes: Option<u64>,
    interval: Duration,
    last_line: Instant,
}

impl Progress {
    fn new(total_bytes: Option<u64>) -> Progress {
        let interval = if io::stderr().is_terminal() { TERMINAL_INTERVAL } else { LOG_INTERVAL };
        Progress { done_bytes: 0, total_bytes, interval, last_line: Instant::now() }
    }

    fn add(&mut self, bytes: usize) {
        self.done_bytes += bytes as u64;
        if self.last_line.elapsed() < self.interval {
            return;
        }
        self.last_line = Instant::now();
        let done_mib = self.done_bytes >> 20;
        progress(&match self.total_bytes {
            Some(total) => format!("downloaded {done_mib} of {} MiB", total >> 20),
            None => format!("downloaded {done_mib} MiB"),
        });
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_system_without_official_servers_is_told_of_other_sources() {
        let error = super::official_architecture("macos", "aarch64").unwrap_err();
        assert!(error.contains("micromamba create") && error.contains("setup-envtest"), "{error}");
    }
}
