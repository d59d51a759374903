//! The versions of Kubernetes' releases.

use std::fmt;
use std::str::FromStr;

/// The servers of older releases also listen on fixed ports, so that parallel runs would collide.
const MINOR_MIN: u32 = 23;

/// A version as the user gives it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum WantedVersion {
    /// Any patch of the release 1.N.
    Minor(u32),
    Exact(Release),
}

/// A release such as 1.36.2 or 1.37.0-rc.1. Its text is safe in a path and in a URL.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Release {
    pub(super) minor: u32,
    pub(super) patch: u32,
    /// `rc.1` and the like.
    pub(super) prerelease: Option<String>,
}

impl WantedVersion {
    pub(super) fn minor(&self) -> u32 {
        match self {
            WantedVersion::Minor(minor) => *minor,
            WantedVersion::Exact(release) => release.minor,
        }
    }

    pub(crate) fn accepts_text(&self, text: &str) -> bool {
        Release::find_in(text).is_some_and(|release| self.accepts(&release))
    }

    /// A prerelease must be asked for by its name.
    pub(super) fn accepts(&self, release: &Release) -> bool {
        match self {
            WantedVersion::Minor(minor) => release.minor == *minor && release.prerelease.is_none(),
            WantedVersion::Exact(wanted) => wanted == release,
        }
    }
}

/// As `--kubernetes-version` takes it.
impl fmt::Display for WantedVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WantedVersion::Minor(minor) => write!(f, "1.{minor}"),
            WantedVersion::Exact(release) => release.fmt(f),
        }
    }
}

impl Release {
    /// The programs print a line such as `Kubernetes v1.34.3` or `Client Version: v1.34.3+k3s1`. Before 1.28, kubectl
    /// prints a struct with `GitVersion:"v1.24.3"`.
    pub(super) fn find_in(text: &str) -> Option<Release> {
        text.split([' ', '\n', '+', '"']).find_map(Release::parse)
    }

    pub(super) fn parse(text: &str) -> Option<Release> {
        match parse(text)? {
            WantedVersion::Exact(release) => Some(release),
            WantedVersion::Minor(_) => None,
        }
    }
}

impl FromStr for WantedVersion {
    /// The text says what to change.
    type Err = String;

    fn from_str(text: &str) -> Result<WantedVersion, String> {
        let version = parse(text)
            .ok_or_else(|| format!("{text:?} is no version of Kubernetes; write 1.36 or 1.36.2"))?;
        if version.minor() < MINOR_MIN {
            return Err(format!(
                "{text:?} is older than 1.{MINOR_MIN}; give a newer version. In Python, JavaScript and YAML, \
                 put it in quotes, because the number 1.30 is 1.3"
            ));
        }
        Ok(version)
    }
}

fn parse(text: &str) -> Option<WantedVersion> {
    let is_padding = |char: char| char.is_whitespace() || "\"'\u{feff}".contains(char);
    let text = text.trim_matches(is_padding).to_ascii_lowercase();
    let rest = text.strip_prefix('v').unwrap_or(&text).strip_prefix("1.")?;
    let (minor, patch) = match rest.split_once('.') {
        // setup-envtest writes a minor version as 1.36.x.
        None => return Some(WantedVersion::Minor(number(rest)?)),
        Some((minor, "x" | "*")) => return Some(WantedVersion::Minor(number(minor)?)),
        Some(parts) => parts,
    };
    let (patch, prerelease) = match patch.split_once('-') {
        Some((patch, suffix)) if is_prerelease(suffix) => (patch, Some(suffix.to_owned())),
        Some(_) => return None,
        None => (patch, None),
    };
    Some(WantedVersion::Exact(Release { minor: number(minor)?, patch: number(patch)?, prerelease }))
}

fn is_prerelease(suffix: &str) -> bool {
    let Some((stage, count)) = suffix.split_once('.') else { return false };
    ["alpha", "beta", "rc"].contains(&stage) && number(count).is_some()
}

fn number(text: &str) -> Option<u32> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) { text.parse().ok() } else { None }
}

/// As in the paths of the releases: `v1.36.2`.
impl fmt::Display for Release {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "v1.{}.{}", self.minor, self.patch)?;
        match &self.prerelease {
            Some(prerelease) => write!(f, "-{prerelease}"),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WantedVersion;

    #[test]
    fn the_version_of_an_old_kubectl_is_found() {
        let printed = r#"Client Version: version.Info{Major:"1", Minor:"24", GitVersion:"v1.24.3", GoVersion:"go1.18.3"}"#;
        assert!(WantedVersion::Minor(24).accepts_text(printed));
    }

    #[test]
    fn a_version_is_read_as_people_write_it_and_never_becomes_a_path() {
        for text in ["1.36", "v1.36", "V1.36.X", " \"1.36\"\r\n", "\u{feff}1.36.*"] {
            assert_eq!(text.parse(), Ok(WantedVersion::Minor(36)), "{text:?}");
        }
        for (text, expected) in [("1.36.2", "v1.36.2"), ("v1.37.0-RC.1\n", "v1.37.0-rc.1")] {
            let Ok(WantedVersion::Exact(release)) = text.parse() else { panic!("{text:?}") };
            assert_eq!(release.to_string(), expected);
        }
        for text in
            ["", "36", "2.1", "1,36", "1.+36", "latest", "1.36.2/../..", "1.36.0-rc.1/a", "1.36."]
        {
            assert!(text.parse::<WantedVersion>().unwrap_err().contains("write 1.36"), "{text:?}");
        }
        assert!("1.3".parse::<WantedVersion>().unwrap_err().contains("in quotes"));
    }
}
