//! Finds etcd, and asks a server's program what it is.

use std::ffi::OsStr;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Where tests/judge/build.sh puts etcd.
const JUDGE: &str = "target/judge/etcd";
/// The release of etcd for which the limits were chosen.
pub const ETCD_OF_LIMITS: &str = "3.7";

/// What a program is. kvorum can be installed under the name etcd.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Product {
    Etcd,
    Kvorum,
}

/// The program of a server.
#[derive(Clone, Debug)]
pub struct Program {
    pub path: PathBuf,
    pub product: Product,
    pub version: String,
    /// Whether it is an etcd that was built with fewer optimizations, as in CI.
    pub is_slow_build: bool,
}

impl Program {
    /// Runs `path --version`.
    pub fn at(path: &Path) -> Result<Program, String> {
        let shown = path.display();
        let path = std::path::absolute(path).map_err(|error| format!("{shown}: {error}"))?;
        let output = Command::new(&path).arg("--version").output();
        let output = output.map_err(|error| format!("cannot run {}: {error}", path.display()))?;
        let Some((product, version)) = identify(&String::from_utf8_lossy(&output.stdout)) else {
            return Err(format!("`{shown} --version` names neither etcd nor kvorum"));
        };
        // tests/judge/build.sh writes Go's flags into this file.
        let inputs = std::fs::read_to_string(path.with_file_name("go.sum")).unwrap_or_default();
        let is_slow_build = product == Product::Etcd && inputs.contains("-gcflags");
        Ok(Program { path, product, version, is_slow_build })
    }

    /// Whether the limits that are multiples of etcd's figures apply to this program.
    pub fn is_etcd_of_limits(&self) -> bool {
        if self.is_slow_build {
            return false;
        }
        self.product == Product::Etcd && self.version.starts_with(&format!("{ETCD_OF_LIMITS}."))
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = match self.product {
            Product::Etcd => "etcd",
            Product::Kvorum => "kvorum",
        };
        let build = if self.is_slow_build { ", slowed by -gcflags" } else { "" };
        write!(f, "{name} {} ({}{build})", self.version, self.path.display())
    }
}

/// The etcd of tests/judge/build.sh, or else the first real etcd in the directories of `search_path`.
pub fn find_etcd(search_path: &OsStr) -> Option<Program> {
    let installed = std::env::split_paths(search_path).map(|directory| directory.join("etcd"));
    let paths = std::iter::once(PathBuf::from(JUDGE)).chain(installed);
    paths.filter_map(|path| Program::at(&path).ok()).find(|found| found.product == Product::Etcd)
}

/// The product and its version in the output of `--version`. kvorum prints etcd's version too.
fn identify(text: &str) -> Option<(Product, String)> {
    if let Some((_, rest)) = text.split_once("(kvorum ") {
        return Some((Product::Kvorum, rest.split_once(',')?.0.to_owned()));
    }
    Some((Product::Etcd, text.lines().next()?.strip_prefix("etcd Version: ")?.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kvorum_is_not_taken_for_etcd() {
        let of = |go: &str| identify(&format!("etcd Version: 3.7.5\nGo Version: {go}\n"));
        assert_eq!(of("go1.26"), Some((Product::Etcd, "3.7.5".into())));
        assert_eq!(of("none (kvorum 0.1.0, Rust)"), Some((Product::Kvorum, "0.1.0".into())));
        assert_eq!(identify(""), None);
    }
}
