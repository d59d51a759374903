//! Lets the clients in the test process reach a control plane directly, as `kvorum kubernetes` does for its command.

const PROXIES: [&str; 3] = ["HTTP_PROXY", "HTTPS_PROXY", "ALL_PROXY"];

/// The variables to set, so that requests for 127.0.0.1 bypass the proxy. Without a proxy, there are none.
pub(crate) fn exemptions(variable: impl Fn(&str) -> Option<String>) -> Vec<(&'static str, String)> {
    let value = |name: &str| variable(name).filter(|value| !value.is_empty());
    if !PROXIES.iter().any(|name| value(name).or_else(|| value(&name.to_lowercase())).is_some()) {
        return Vec::new();
    }
    // Some clients read only one of the two spellings.
    let spellings = [("NO_PROXY", "no_proxy"), ("no_proxy", "NO_PROXY")];
    Vec::from(spellings.map(|(name, other)| match value(name).or_else(|| value(other)) {
        Some(all) if all == "*" => (name, all),
        Some(hosts) => (name, format!("{hosts},127.0.0.1,localhost")),
        None => (name, "127.0.0.1,localhost".to_owned()),
    }))
}
