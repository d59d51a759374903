//! The syntax of the names of images: `[host[:port]/]path[:tag][@algorithm:digest]`.

const PATH_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
/// The algorithms of digests, with their numbers of digits.
const DIGESTS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];
/// A name of this many hexadecimal digits would look like the ID of an image.
const ID_DIGITS: usize = 64;
/// The registry of a name without a host, and its path for a name without a slash.
const DEFAULT_HOST: &str = "docker.io/";
const DEFAULT_PATH: &str = "library/";
const DEFAULT_TAG: &str = "latest";

/// The parts of the name of an image. They can be invalid.
pub(super) struct Image<'a> {
    repository: &'a str,
    tag: Option<&'a str>,
    pub(super) digest: Option<&'a str>,
}

impl<'a> Image<'a> {
    pub(super) fn split(image: &'a str) -> Image<'a> {
        let (rest, digest) = match image.split_once('@') {
            Some((rest, digest)) => (rest, Some(digest)),
            None => (image, None),
        };
        // A colon before the last slash belongs to a port.
        match rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
            Some((repository, tag)) => Image { repository, tag: Some(tag), digest },
            None => Image { repository: rest, tag: None, digest },
        }
    }

    /// The tag as it is written.
    pub(super) fn given_tag(&self) -> Option<&'a str> {
        self.tag
    }

    /// The tag that a runtime pulls.
    pub(super) fn tag(&self) -> Option<&'a str> {
        if self.digest.is_some() { self.tag } else { self.tag.or(Some(DEFAULT_TAG)) }
    }

    /// The repository without the parts that are defaults, such as `nginx`.
    pub(super) fn short_repository(&self) -> &'a str {
        let Some(path) = self.repository.strip_prefix(DEFAULT_HOST) else {
            return self.repository.strip_prefix(DEFAULT_PATH).unwrap_or(self.repository);
        };
        path.strip_prefix(DEFAULT_PATH).unwrap_or(path)
    }

    /// The repository with its defaults, such as `docker.io/library/nginx`.
    pub(super) fn full_repository(&self) -> String {
        match self.repository.split_once('/') {
            Some((host, _)) if !self.repository.starts_with(DEFAULT_HOST) && is_registry(host) => {
                self.repository.to_owned()
            }
            _ if self.short_repository().contains('/') => {
                format!("{DEFAULT_HOST}{}", self.short_repository())
            }
            _ => format!("{DEFAULT_HOST}{DEFAULT_PATH}{}", self.short_repository()),
        }
    }
}

/// The name with all defaults, as containerd reports it.
pub(super) fn full_name(image: &str) -> String {
    let image = Image::split(image);
    let tag = image.tag().map(|tag| format!(":{tag}")).unwrap_or_default();
    let digest = image.digest.map(|digest| format!("@{digest}")).unwrap_or_default();
    format!("{}{tag}{digest}", image.full_repository())
}

fn is_registry(first_component: &str) -> bool {
    first_component == "localhost" || first_component.contains(['.', ':'])
}

pub(super) fn is_valid(image: &str) -> bool {
    if image.len() == ID_DIGITS && is_lower_hex(image) {
        return false;
    }
    let Image { repository, tag, digest } = Image::split(image);
    let path = match repository.split_once('/') {
        Some((first, path)) if is_host(first) => path,
        _ => repository,
    };
    digest.is_none_or(is_digest)
        && tag.is_none_or(is_tag)
        && path.len() <= PATH_BYTES_MAX
        && path.split('/').all(is_path_component)
}

fn is_digest(digest: &str) -> bool {
    let Some((algorithm, digits)) = digest.split_once(':') else { return false };
    DIGESTS.contains(&(algorithm, digits.len())) && is_lower_hex(digits)
}

fn is_lower_hex(text: &str) -> bool {
    text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

fn is_tag(tag: &str) -> bool {
    (1..=TAG_BYTES_MAX).contains(&tag.len())
        && !tag.starts_with(['.', '-'])
        && tag.chars().all(|char| char.is_ascii_alphanumeric() || "_.-".contains(char))
}

fn is_host(text: &str) -> bool {
    let is_port = |port: &str| !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    let host = match text.rsplit_once(':') {
        Some((host, port)) if is_port(port) => host,
        _ => text,
    };
    if let Some(ipv6) = host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        return !ipv6.is_empty()
            && ipv6.chars().all(|char| char.is_ascii_hexdigit() || char == ':');
    }
    host.split('.').all(|label| {
        !label.is_empty()
            && label.trim_matches('-') == label
            && label.chars().all(|char| char.is_ascii_alphanumeric() || char == '-')
    })
}

/// Lower-case letters and digits, with separators only between them.
fn is_path_component(component: &str) -> bool {
    let is_plain = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    if !component.starts_with(is_plain) || !component.ends_with(is_plain) {
        return false;
    }
    component.split(is_plain).all(|separator| {
        matches!(separator, "." | "_" | "__") || separator.chars().all(|char| char == '-')
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_full_name_has_the_defaults_of_a_runtime() {
        for (image, expected) in [
            ("nginx", "docker.io/library/nginx:latest"),
            ("docker.io/nginx:1", "docker.io/library/nginx:1"),
            ("library/nginx", "docker.io/library/nginx:latest"),
            ("shop/web@sha256:0a", "docker.io/shop/web@sha256:0a"),
            ("localhost:5000/web", "localhost:5000/web:latest"),
            ("quay.io/library/web:1@sha256:0a", "quay.io/library/web:1@sha256:0a"),
        ] {
            assert_eq!(super::full_name(image), expected);
            assert_eq!(super::full_name(expected), expected);
        }
    }

    #[test]
    fn only_what_a_kubelet_can_parse_is_valid() {
        let digest = format!("sha256:{}", "0a".repeat(32));
        for image in [
            "nginx",
            "nginx:1.25-alpine",
            "localhost:5000/shop/web_2:V1.0-rc.1",
            "Registry.Example.com/a--b/c__d.e",
            "[::1]:5000/web",
            "my_team.x/web:_1",
            &format!("shop/web:1@{digest}"),
            &format!("shop/web@{digest}"),
        ] {
            assert!(super::is_valid(image), "{image}");
        }
        for image in [
            "",
            "shop/web:",
            ":1",
            "/web:1",
            "shop//web",
            "shop/Web",
            "Web",
            "shop/web:2.417603e+06",
            "shop/web:%!s(<nil>)",
            "shop/web:1:2",
            "shop/web:-1",
            "shop/web_:1",
            "https://example.com/web",
            "${REGISTRY}/web",
            "shop/web@",
            "shop/web@sha256:abc",
            &"0a".repeat(32),
            &format!("shop/web:{}", "a".repeat(129)),
        ] {
            assert!(!super::is_valid(image), "{image}");
        }
    }
}
