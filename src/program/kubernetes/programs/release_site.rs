//! Downloads the programs for Linux from Kubernetes' release site.

use std::path::Path;

use sha2::Sha256;

use super::download;
use super::mirror::{Mirror, Site};
use super::version::{Release, WantedVersion};

const SITE: Site = Site { official: "https://dl.k8s.io/release/", in_mirror: "release/" };

pub(super) struct ReleaseSite {
    mirror: Mirror,
    architecture: &'static str,
}

impl ReleaseSite {
    pub(super) fn new(mirror: Option<&str>, architecture: &'static str) -> Result<Self, String> {
        Ok(ReleaseSite { mirror: Mirror::new(&SITE, mirror)?, architecture })
    }

    pub(super) fn newest_patch(&self, minor: u32) -> Result<Release, String> {
        let path = format!("stable-1.{minor}.txt");
        match self.mirror.text(&path)?.parse() {
            Ok(WantedVersion::Exact(release)) if release.minor == minor => Ok(release),
            _ => Err(self.mirror.invalid(&path, &format!("it names no release of 1.{minor}"))),
        }
    }

    pub(super) fn save(&self, release: &Release, program: &str, to: &Path) -> Result<(), String> {
        let path = format!("{release}/bin/linux/{}/{program}", self.architecture);
        let checksum_path = format!("{path}.sha256");
        let checksum = download::checksum_in::<Sha256>(&self.mirror.text(&checksum_path)?)
            .ok_or_else(|| self.mirror.invalid(&checksum_path, &"it has no checksum"))?;
        download::save::<Sha256>(&self.mirror, &path, &checksum, to)
    }
}
