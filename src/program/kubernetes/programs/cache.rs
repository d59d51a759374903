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
use std::path::{Path, PathBuf};

use rustix::fs::{FlockOperation, flock};

use super::envtest_site::EnvtestSite;
use super::release_site::ReleaseSite;
use super::version::{Release, WantedVersion};
use super::{API_SERVER, KUBECTL, conda_command, download, integrity};
use crate::program::terminal::say;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum System {
    Linux,
    MacOs,
}

/// Where the programs for a system come from.
enum Source {
    Releases(ReleaseSite),
    Envtest(EnvtestSite),
}

impl Source {
    fn newest_patch(&self, minor: u32) -> Result<Release, String> {
        match self {
            Source::Releases(site) => site.newest_patch(minor),
            Source::Envtest(site) => site.newest_patch(minor),
        }
    }

    fn save(&self, release: &Release, program: &str, to: &Path) -> Result<(), String> {
        match self {
            Source::Releases(site) => site.save(release, program, to),
            Source::Envtest(site) => site.save(release, program, to),
        }
    }
}

/// The system, and the name of the architecture in the paths of the releases.
fn platform(system: &str, architecture: &str) -> Result<(System, &'static str), String> {
    match (system, architecture) {
        ("linux", "x86_64") => Ok((System::Linux, "amd64")),
        ("linux", "aarch64") => Ok((System::Linux, "arm64")),
        ("linux", "powerpc64") => Ok((System::Linux, "ppc64le")),
        ("linux", "s390x") => Ok((System::Linux, "s390x")),
        ("macos", "x86_64") => Ok((System::MacOs, "amd64")),
        ("macos", "aarch64") => Ok((System::MacOs, "arm64")),
        _ => Err(format!(
            "there is no download of Kubernetes for {system} on {architecture}. Install it, and put \
             its directory into $KUBEBUILDER_ASSETS or $PATH"
        )),
    }
}

/// kvorum's directory in the user's cache.
pub(crate) fn cache_root() -> Result<PathBuf, String> {
    // The specification says to ignore a relative path.
    let absolute = |name| env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let cache = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")));
    let cache = cache.ok_or("there is no directory for downloads; set $XDG_CACHE_HOME or $HOME")?;
    Ok(cache.join("kvorum"))
}

/// The releases for one system.
pub(super) struct Cache {
    directory: PathBuf,
    system: System,
    architecture: &'static str,
}

impl Cache {
    pub(super) fn of_this_machine() -> Result<Cache, String> {
        let (system, architecture) = platform(consts::OS, consts::ARCH)?;
        Ok(Cache::new(&cache_root()?.join("kubernetes"), system, architecture))
    }

    pub(super) fn new(root: &Path, system: System, architecture: &'static str) -> Cache {
        let name = if system == System::Linux { "linux" } else { "darwin" };
        Cache { directory: root.join(format!("{name}-{architecture}")), system, architecture }
    }

    /// Returns a directory that has these programs intact, without the network.
    pub(super) fn directory_with(
        &self,
        wanted: &WantedVersion,
        programs: &[&str],
    ) -> Result<Option<PathBuf>, String> {
        let Some(release) = self.find(wanted, programs) else { return Ok(None) };
        let (directory, damaged) =
            (self.directory_of(&release), self.unusable(&release, programs)?);
        for program in &damaged {
            say(&format!("{} is damaged, so it is not used", directory.join(program).display()));
        }
        Ok(damaged.is_empty().then_some(directory))
    }

    fn directory_of(&self, release: &Release) -> PathBuf {
        self.directory.join(release.to_string())
    }

    /// The newest wanted release of which these programs are here.
    fn find(&self, wanted: &WantedVersion, programs: &[&str]) -> Option<Release> {
        // A directory that cannot be read has nothing. A download then names the cause.
        let entries = fs::read_dir(&self.directory).into_iter().flatten().flatten();
        let releases = entries.filter_map(|entry| Release::parse(entry.file_name().to_str()?));
        let complete = releases.filter(|release| {
            let has = |program: &&str| self.directory_of(release).join(program).is_file();
            wanted.accepts(release) && programs.iter().all(has)
        });
        complete.max_by_key(|release| release.patch)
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

    /// Downloads the programs that are missing or damaged, and returns their directory. Blocks.
    pub(super) fn fill(
        &self,
        wanted: &WantedVersion,
        programs: &[&str],
        mirror: Option<&str>,
    ) -> Result<PathBuf, String> {
        let source = self.source(wanted, programs, mirror)?;
        let _lock = self.lock(wanted.minor()).map_err(|error| self.unwritable(&error))?;
        // The last holder of the lock may have downloaded the programs. A patch of which only some are here is completed.
        let known = self.find(wanted, programs).or_else(|| self.find(wanted, &[API_SERVER]));
        let release = match (known, wanted) {
            (Some(release), _) => release,
            (None, WantedVersion::Exact(release)) => release.clone(),
            (None, WantedVersion::Minor(minor)) => source.newest_patch(*minor)?,
        };
        for program in self.unusable(&release, programs)? {
            self.download(&source, &release, program)?;
        }
        Ok(self.directory_of(&release))
    }

    fn source(
        &self,
        wanted: &WantedVersion,
        programs: &[&str],
        mirror: Option<&str>,
    ) -> Result<Source, String> {
        if self.system == System::Linux {
            return ReleaseSite::new(mirror, self.architecture).map(Source::Releases);
        }
        if let Some(program) = programs.iter().find(|name| ![API_SERVER, KUBECTL].contains(name)) {
            return Err(format!(
                "there is no download of {program} for macOS, and none of this version is installed. Test \
                 without controllers and nodes, or install the programs, and ask for no other version than 1.{}:\n{}",
                wanted.minor(),
                conda_command(Some(wanted))
            ));
        }
        EnvtestSite::open(mirror, self.architecture).map(Source::Envtest)
    }

    fn download(&self, source: &Source, release: &Release, program: &str) -> Result<(), String> {
        let directory = self.directory_of(release);
        fs::create_dir_all(&directory).map_err(|error| self.unwritable(&error))?;
        let file = directory.join(program);
        let partial = file.with_extension("partial");
        let saved = source.save(release, program, &partial);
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
