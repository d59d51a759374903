//! Version numbers of this build.
//!
//! Clients use the server version to decide which requests they may send. So the API reports the
//! version of the etcd release whose behaviour is implemented. `kvorum`'s own version appears only
//! in output for people.

/// The etcd release whose API, flags and behaviour this build implements. `/version`,
/// `Status.version` and `--version` report it.
pub const ETCD_VERSION: &str = "3.7.5";

/// The cluster and storage version of [`ETCD_VERSION`].
pub const ETCD_STORAGE_VERSION: &str = "3.7.0";

/// This package's own version.
pub const KVORUM_VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit of this build: `KVORUM_GIT_SHA` at build time, otherwise a text that says it was not
/// set.
pub const GIT_SHA: &str = match option_env!("KVORUM_GIT_SHA") {
    Some(sha) => sha,
    None => "Not provided (set KVORUM_GIT_SHA when building)",
};

/// A set of commands and their fields that a member can apply. Each protocol version includes the lower ones.
/// Members exchange these numbers, so a number never changes its meaning.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ProtocolVersion(pub u32);

impl ProtocolVersion {
    /// The oldest version with which this build forms a cluster: that of the last release.
    pub const OLDEST: ProtocolVersion = ProtocolVersion(3);
    /// The command that makes the revision jump after a restore or `--force-new-cluster`.
    pub const JUMPS: ProtocolVersion = ProtocolVersion(4);
    /// The protocol version of this build.
    pub const OWN: ProtocolVersion = ProtocolVersion::JUMPS;
}

/// A version without its patch level, like the cluster version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Minor {
    /// The first number.
    pub major: u64,
    /// The second number.
    pub minor: u64,
}

impl Minor {
    /// Parses `major.minor` or a semantic version.
    pub fn parse(text: &str) -> Option<Minor> {
        let core = text.split(['-', '+']).next().unwrap_or_default();
        let is_core = core.len() == text.len();
        let numbers: Vec<u64> = core.split('.').map(number).collect::<Option<_>>()?;
        match *numbers.as_slice() {
            [major, minor, _patch] => Some(Minor { major, minor }),
            [major, minor] if is_core => Some(Minor { major, minor }),
            _ => None,
        }
    }

    /// The previous minor version, the only one to which etcd downgrades.
    pub fn previous(self) -> Option<Minor> {
        Some(Minor { minor: self.minor.checked_sub(1)?, ..self })
    }

    /// `X.Y.0`, the form in which the cluster stores versions.
    pub fn to_release(self) -> String {
        format!("{self}.0")
    }
}

impl std::fmt::Display for Minor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}.{}", self.major, self.minor)
    }
}

/// Parses a number of a semantic version: digits without a leading zero.
fn number(digits: &str) -> Option<u64> {
    let plain = digits.bytes().all(|byte| byte.is_ascii_digit());
    (plain && (digits.len() == 1 || !digits.starts_with('0'))).then(|| digits.parse().ok())?
}

/// The four lines that `--version` prints, in the format that scripts expect from etcd.
pub fn text() -> String {
    let os = match std::env::consts::OS {
        "macos" => "darwin",
        other => other,
    };
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "powerpc64" => "ppc64le",
        other => other,
    };
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: {GIT_SHA}\nGo Version: none (kvorum {KVORUM_VERSION}, Rust)\nGo OS/Arch: {os}/{arch}\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_read_as_etcd_reads_them() {
        let minor = |major, minor| Some(Minor { major, minor });
        for (text, version) in [
            ("3.6", minor(3, 6)),
            ("3.6.0", minor(3, 6)),
            ("3.6.14", minor(3, 6)),
            ("3.8.0-alpha.0", minor(3, 8)),
            ("3.8.0+build.5", minor(3, 8)),
            ("3.8.0-1.2.3", minor(3, 8)),
            ("3", None),
            ("", None),
            ("v3.6.0", None),
            ("3.6.0.1", None),
            ("3.06.0", None),
            ("3.x", None),
            ("3.6-alpha", None),
            ("3.+6", None),
            ("3..6", None),
        ] {
            assert_eq!(Minor::parse(text), version, "{text:?}");
        }
    }

    #[test]
    fn a_version_is_stored_with_three_numbers() {
        let version = Minor::parse(ETCD_VERSION).expect("a version");
        assert_eq!(version.to_release(), ETCD_STORAGE_VERSION);
        assert_eq!(Minor::parse(&version.to_release()), Some(version));
        assert_eq!(version.previous().map(|before| before.to_string()).as_deref(), Some("3.6"));
        assert_eq!(Minor::parse("4.0").and_then(Minor::previous), None);
    }
}
