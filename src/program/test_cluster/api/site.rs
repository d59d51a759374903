//! Browsers tell which site a request comes from, so that a web page cannot cause faults.

use http::header::{HOST, ORIGIN};
use http::uri::Authority;
use http::{HeaderMap, HeaderValue, Uri};

/// The hosts that this API answers to. A web page can give any other name the address 127.0.0.1.
pub(crate) const HOSTS: [&str; 2] = ["127.0.0.1", "localhost"];

/// Refuses what a web page of another site sends.
pub(super) fn check_site(uri: &Uri, headers: &HeaderMap) -> Result<(), String> {
    let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();
    let hosts = headers.get_all(HOST).iter().map(text);
    let mut hosts = hosts.chain(uri.authority().map(Authority::to_string));
    if let Some(host) = hosts.find(|host| !is_local(host)) {
        return Err(format!(
            "the request is for the host {host:?}; use the URL in \"control\", whose host is 127.0.0.1"
        ));
    }
    let site = |origin: &str| origin.split_once("://").is_some_and(|(_, site)| is_local(site));
    match headers.get_all(ORIGIN).iter().map(text).find(|origin| !site(origin)) {
        None => Ok(()),
        Some(origin) => Err(format!(
            "the request comes from a web page of {origin:?}; only pages of 127.0.0.1 and localhost can \
             use this API"
        )),
    }
}

/// Whether a host, with or without a port, is one of [`HOSTS`].
fn is_local(authority: &str) -> bool {
    let authority = authority.parse::<Authority>();
    authority.is_ok_and(|parsed| HOSTS.iter().any(|host| parsed.host().eq_ignore_ascii_case(host)))
}
