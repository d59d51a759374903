//! Downloads the API server and kubectl for macOS from envtest's releases. Kubernetes itself publishes no servers for it.
//!
//! An index has the checksum of each archive:
//!
//! ```text
//! releases:
//!   v1.34.1:
//!     envtest-v1.34.1-darwin-arm64.tar.gz:
//!       hash: 0df39d01…
//! ```

use std::cell::OnceCell;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use flate2::read::GzDecoder;
use kvorum_server::config::yaml_search::find_scalar;
use sha2::Sha512;

use super::download;
use super::mirror::{Mirror, Site};
use super::version::{Release, WantedVersion};

const INDEX_SITE: Site = Site {
    official: "https://raw.githubusercontent.com/kubernetes-sigs/controller-tools/HEAD/",
    in_mirror: "envtest/",
};
const INDEX: &str = "envtest-releases.yaml";
const ARCHIVE_SITE: Site = Site {
    official: "https://github.com/kubernetes-sigs/controller-tools/releases/download/",
    in_mirror: "envtest/",
};

pub(super) struct EnvtestSite {
    archives: Mirror,
    /// The end of the names of the archives for this machine.
    suffix: String,
    /// Their releases and checksums.
    index: Vec<(Release, String)>,
    /// All programs are in one archive, which is removed at the end.
    archive: OnceCell<Archive>,
}

struct Archive(PathBuf);

impl Drop for Archive {
    fn drop(&mut self) {
        // If this fails, the next download replaces the file.
        let _ = fs::remove_file(&self.0);
    }
}

impl EnvtestSite {
    /// Downloads the index.
    pub(super) fn open(mirror: Option<&str>, architecture: &str) -> Result<EnvtestSite, String> {
        let site = Mirror::new(&INDEX_SITE, mirror)?;
        let suffix = format!("-darwin-{architecture}.tar.gz");
        let index = read_index(&site.text(INDEX)?, &suffix);
        if index.is_empty() {
            return Err(site.invalid(INDEX, &format!("it lists no archive *{suffix}")));
        }
        let archives = Mirror::new(&ARCHIVE_SITE, mirror)?;
        Ok(EnvtestSite { archives, suffix, index, archive: OnceCell::new() })
    }

    pub(super) fn newest_patch(&self, minor: u32) -> Result<Release, String> {
        let patches = self.releases().filter(|one| WantedVersion::Minor(minor).accepts(one));
        let newest = patches.max_by_key(|release| release.patch);
        newest.cloned().ok_or_else(|| self.missing(&format!("1.{minor}")))
    }

    /// All calls must be for the same release.
    pub(super) fn save(&self, release: &Release, program: &str, to: &Path) -> Result<(), String> {
        let path = format!("envtest-{release}/envtest-{release}{}", self.suffix);
        let archive = match self.archive.get() {
            Some(archive) => archive,
            None => {
                let found = self.index.iter().find(|(one, _)| one == release);
                let (_, checksum) = found.ok_or_else(|| self.missing(&release.to_string()))?;
                let archive = Archive(to.with_file_name("archive.partial"));
                download::save::<Sha512>(&self.archives, &path, checksum, &archive.0)?;
                self.archive.get_or_init(|| archive)
            }
        };
        unpack(&archive.0, program, to).map_err(|error| match error.raw_os_error() {
            Some(_) => download::unwritable(to, &error),
            None => self.archives.invalid(&path, &error),
        })
    }

    fn releases(&self) -> impl Iterator<Item = &Release> {
        self.index.iter().map(|(release, _)| release)
    }

    fn missing(&self, version: &str) -> String {
        let mut releases: Vec<&Release> = self.releases().collect();
        releases.retain(|release| release.prerelease.is_none());
        releases.sort_by_key(|release| (release.minor, release.patch));
        let names: Vec<String> = releases.iter().map(ToString::to_string).collect();
        format!(
            "envtest has no Kubernetes {version} for this Mac; give --kubernetes-version one of these: {}",
            names.join(", ")
        )
    }
}

fn read_index(text: &str, suffix: &str) -> Vec<(Release, String)> {
    let (mut index, mut release, mut is_hash) = (Vec::new(), None, false);
    // The entries before a syntax error are usable.
    let _ = find_scalar(text, |_, scalar| {
        let scalar = scalar.unwrap_or_default();
        if let Some(name) = scalar.strip_prefix("envtest-") {
            release = name.strip_suffix(suffix).and_then(Release::parse);
        } else if is_hash {
            index.extend(release.take().zip(download::checksum_in::<Sha512>(scalar)));
        }
        is_hash = scalar == "hash";
        false
    });
    index
}

/// Copies only the content of one file, so the archive chooses neither a path nor a mode.
fn unpack(archive: &Path, program: &str, to: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(GzDecoder::new(File::open(archive)?));
    for entry in archive.entries()? {
        let mut entry = entry?;
        if entry.header().entry_type().is_file() && entry.path()?.ends_with(program) {
            let mut file = File::create(to)?;
            io::copy(&mut entry, &mut file)?;
            return file.sync_all();
        }
    }
    Err(io::Error::new(ErrorKind::InvalidData, format!("it has no {program}")))
}
