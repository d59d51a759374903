//! `--kubernetes-version`: keeps the programs of Kubernetes' releases in the user's cache directory.
//!
//! ```text
//! kvorum/kubernetes/linux-amd64/v1.36.2/kubectl
//!                               v1.36.2/kubectl.crc32c
//!                               v1.36.2/kube-apiserver.partial
//!                               1.36.lock
//! ```
//!
//! A program gets its name only after its checksum was verified. Only the holder of the lock downloads, so parallel runs
//! download each program once.

use std::env::{self, consts};
use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use rustix::fs::{FlockOperation, flock};

use super::mirror::Mirror;
use super::version::{Release, WantedVersion};
use super::{download, integrity};
use crate::program::terminal::say;
use crate::program::test_cluster::store::announce_download;

/// Returns a directory with these programs. Uses the network only if one is missing or damaged. Blocks.
pub(super) fn directory_with(wanted: &WantedVersion, programs: &[&str]) -> Result<PathBuf, String> {
    let architecture = official_architecture(consts::OS, consts::ARCH)?;
    let cache = Cache { directory: root()?.join(format!("linux-{architecture}")), architecture };
    if let Some(release) = cache.find(wanted, programs) {
        let directory = cache.directory_of(&release);
        let damaged = cache.unusable(&release, programs)?;
        if damaged.is_empty() {
            return Ok(directory);
        }
        for program in damaged {
            say(&format!(
                "{} is damaged, so it is downloaded again",
                directory.join(program).display()
            ));
        }
    }
    announce_download(|| cache.fill(wanted, programs))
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
        _ => Err(mirror.invalid(&path, &format!("it names no release of 1.{minor}"))),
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

    /// The programs that are missing or damaged. It also repairs the modes and checksum files of the others.
    fn unusable<'a>(
        &self,
        release: &Release,
        programs: &[&'a str],
    ) -> Result<Vec<&'a str>, String> {
        let mut unusable = Vec::new();
        for program in programs {
            if !integrity::make_usable(&self.directory_of(release).join(program))? {
                unusable.push(*program);
            }
        }
        Ok(unusable)
    }

    /// Downloads the programs that are missing or damaged, and returns their directory.
    fn fill(&self, wanted: &WantedVersion, programs: &[&str]) -> Result<PathBuf, String> {
        let mirror = Mirror::from_environment()?;
        let _lock = self.lock(wanted.minor()).map_err(|error| self.unwritable(&error))?;
        // The last holder of the lock may have downloaded the programs. A patch of which only some are here is completed.
        let known = self.find(wanted, programs).or_else(|| self.find(wanted, &[super::API_SERVER]));
        let release = match (known, wanted) {
            (Some(release), _) => release,
            (None, WantedVersion::Exact(release)) => release.clone(),
            (None, WantedVersion::Minor(minor)) => newest_patch(&mirror, *minor)?,
        };
        for program in self.unusable(&release, programs)? {
            self.download(&mirror, &release, program)?;
        }
        Ok(self.directory_of(&release))
    }

    fn download(&self, mirror: &Mirror, release: &Release, program: &str) -> Result<(), String> {
        let directory = self.directory_of(release);
        fs::create_dir_all(&directory).map_err(|error| self.unwritable(&error))?;
        let file = directory.join(program);
        let partial = file.with_extension("partial");
        let path = format!("{release}/bin/linux/{}/{program}", self.architecture);
        let saved = download::save(mirror, &path, &partial);
        if let Err(error) = saved.and_then(|()| integrity::make_executable(&partial)) {
            // If this fails too, the next download replaces the file. The directory is removed only if it is empty.
            let _ = fs::remove_file(&partial);
            let _ = fs::remove_dir(&directory);
            return Err(error);
        }
        // Other runs use the program as soon as it has its name, so that comes last.
        integrity::record_checksum(&partial).map_err(|error| self.unwritable(&error))?;
        fs::rename(&partial, &file).map_err(|error| self.unwritable(&error))
    }

    fn unwritable(&self, error: &io::Error) -> String {
        download::unwritable(&self.directory, error)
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
