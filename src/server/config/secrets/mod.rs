//! Keeps passwords, tokens and keys out of the log and of errors.
//!
//! Every message that repeats a setting or an argument gets it from [`shown`]. The value of an unknown
//! name is never shown, because it may be the secret of another program.

#[cfg(test)]
mod tests;

/// Stands for a secret.
pub(super) const HIDDEN: &str = "(hidden)";

/// Whether the whole value of a flag is a secret. The URL in `--discovery` contains a token.
pub(super) fn is_secret(flag: &str) -> bool {
    matches!(
        flag,
        "discovery"
            | "discovery-password"
            | "discovery-token"
            | "discovery-user"
            | "initial-cluster-token"
            | "join-user"
            | "root-password"
    )
}

/// The value of a flag for a message.
pub(super) fn shown(flag: &str, value: &str) -> String {
    match (flag, value) {
        (_, "") | ("auth-token", "simple") => value.to_owned(),
        // Its name and its options invite to write a token or a key there.
        ("auth-token", _) => HIDDEN.to_owned(),
        _ if is_secret(flag) || value.contains("PRIVATE KEY-----") => HIDDEN.to_owned(),
        _ => replace_users(value, &format!("{HIDDEN}@")),
    }
}

/// Removes `user:password@` from each URL or address in a list with commas.
pub fn without_users(urls: &str) -> String {
    replace_users(urls, "")
}

fn replace_users(urls: &str, with: &str) -> String {
    let replace = |url: &str| {
        let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + "://".len()));
        let is_path = ["unix://", "unixs://"].iter().any(|unix| scheme.ends_with(unix))
            || ["unix:", "unixs:", "unix-abstract:"].iter().any(|unix| rest.starts_with(unix));
        match rest.rsplit_once('@') {
            Some((user, host)) if !is_path && (!scheme.is_empty() || user.contains(':')) => {
                format!("{scheme}{with}{host}")
            }
            _ => url.to_owned(),
        }
    };
    // A password can contain commas, so a URL ends only after a port or before a scheme.
    let (mut replaced, mut url) = (String::new(), String::new());
    for piece in urls.split_inclusive(',') {
        let port = url.trim_end_matches(',').rsplit_once(':').map(|(_, port)| port.parse::<u16>());
        if matches!(port, Some(Ok(_))) || piece.contains("://") {
            replaced.push_str(&replace(&std::mem::take(&mut url)));
        }
        url.push_str(piece);
    }
    replaced + &replace(&url)
}
