//! The syntax of the names of images: `[host[:port]/]path[:tag][@algorithm:digest]`.

const PATH_BYTES_MAX: usize = 255;
const TAG_BYTES_MAX: usize = 128;
/// The algorithms of digests, with their numbers of digits.
const DIGESTS: [(&str, usize); 3] = [("sha256", 64), ("sha384", 96), ("sha512", 128)];
/// A name of this many hexadecimal digits would look like the ID of an image.
const ID_DIGITS: usize = 64;

pub(super) fn is_valid(image: &str) -> bool {
    if image.len() == ID_DIGITS && is_lower_hex(image) {
        return false;
    }
    let rest = match image.split_once('@') {
        Some((rest, digest)) if is_digest(digest) => rest,
        Some(_) => return false,
        None => image,
    };
    // A colon before the last slash belongs to a port.
    let name = match rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')) {
        Some((name, tag)) if is_tag(tag) => name,
        Some(_) => return false,
        None => rest,
    };
    let path = match name.split_once('/') {
        Some((first, path)) if is_host(first) => path,
        _ => name,
    };
    path.len() <= PATH_BYTES_MAX && path.split('/').all(is_path_component)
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
