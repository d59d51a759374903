//! Endpoints as users write them, and their URLs.

/// Returns an endpoint with a scheme. `is_secure` chooses one if it has none.
pub fn endpoint_url(endpoint: &str, is_secure: bool) -> String {
    if let Some((scheme @ ("unix" | "unixs"), path)) = endpoint.split_once(':') {
        let path = path.strip_prefix("//").unwrap_or(path);
        return format!("{}://{path}", if is_secure { "unixs" } else { scheme });
    }
    let default = (if is_secure { "https" } else { "http" }, endpoint);
    let (scheme, address) = endpoint.split_once("://").unwrap_or(default);
    // Go accepts brackets around any host, and templates for IPv6 write them.
    let bracketed = address.strip_prefix('[').and_then(|rest| rest.split_once(']'));
    let bracketed = bracketed.filter(|(host, _)| !host.contains(':'));
    let address = bracketed.map_or(address.to_owned(), |(host, port)| format!("{host}{port}"));
    // For Go, `:2379` is on this machine.
    let host = if address.starts_with(':') { "127.0.0.1" } else { "" };
    format!("{}://{host}{address}", scheme.to_lowercase())
}

/// Whether connections to this URL use TLS.
pub fn has_tls(url: &str) -> bool {
    url.starts_with("https:") || url.starts_with("unixs:")
}
