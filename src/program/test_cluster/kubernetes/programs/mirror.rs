//! Gets files from Kubernetes' release site, or from a mirror of it.

use std::env;
use std::io::{ErrorKind, Read as _};
use std::sync::Arc;
use std::time::Duration;

use ureq::http::header::LOCATION;
use ureq::http::{Response, StatusCode, Uri};
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Body, Proxy, ProxyProtocol};
use url::Url;

/// The variable that names a mirror.
const VARIABLE: &str = "KVORUM_KUBERNETES_MIRROR";
const OFFICIAL_SITE: &str = "https://dl.k8s.io";

const REDIRECTS_MAX: usize = 10;
/// The time for finding and reaching a server.
const CONNECT_MAX: Duration = Duration::from_secs(30);
/// A download may be slow, but fails if no byte arrives for this time.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The largest file with a version or a checksum.
const TEXT_BYTES_MAX: u64 = 1024;

pub(super) struct Mirror {
    /// The directory `release`, with a slash at its end.
    releases: Url,
    agent: Agent,
}

impl Mirror {
    /// The one that the user has named, or else the official site.
    pub(super) fn from_environment() -> Result<Mirror, String> {
        let given = variable(VARIABLE);
        let site = given.as_deref().unwrap_or(OFFICIAL_SITE).trim_matches(['"', '\'']);
        let site = site.trim_end_matches('/');
        let site = site.strip_suffix("/release").unwrap_or(site);
        let releases = Url::parse(&format!("{site}/release/")).ok();
        let Some(releases) = releases.filter(|url| ["http", "https"].contains(&url.scheme()))
        else {
            return Err(format!(
                "${VARIABLE} is no URL of a mirror; write it like {OFFICIAL_SITE}, with http:// or https://"
            ));
        };
        // Messages would show such a password as a part of the path.
        if releases.path().contains('@')
            || releases.query().is_some()
            || releases.fragment().is_some()
        {
            return Err(format!(
                "${VARIABLE} has one of the characters / ? # in its password, or a query; write them as %2F, %3F and %23"
            ));
        }
        Ok(Mirror { releases, agent: agent() })
    }

    /// The URL of a file below `release`, for messages. It has no password.
    pub(super) fn describe(&self, path: &str) -> String {
        let origin = self.releases.origin().ascii_serialization();
        format!("{origin}{}{path}", self.releases.path())
    }

    /// The content of a small file.
    pub(super) fn text(&self, path: &str) -> Result<String, String> {
        let mut bytes = Vec::new();
        let mut reader = self.open(path)?.into_reader().take(TEXT_BYTES_MAX);
        reader.read_to_end(&mut bytes).map_err(|error| self.broken(path, &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Begins a download. Redirects are followed here, because each host may need another proxy.
    pub(super) fn open(&self, path: &str) -> Result<Body, String> {
        let mut url = self.releases.join(path).map_err(|error| self.broken(path, &error))?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.request(&url).map_err(|error| self.broken(path, &error))?;
            match response.status() {
                StatusCode::OK => return Ok(response.into_body()),
                StatusCode::NOT_FOUND => {
                    return Err(format!(
                        "there is no {}; check --kubernetes-version and ${VARIABLE}",
                        self.describe(path)
                    ));
                }
                status if status.is_redirection() => {
                    url = redirected(&url, &response).map_err(|why| self.broken(path, &why))?;
                }
                status => return Err(self.broken(path, &format!("the answer is {status}"))),
            }
        }
        Err(self.broken(path, &format!("it is redirected more than {REDIRECTS_MAX} times")))
    }

    /// The error for a download that has failed.
    pub(super) fn broken(&self, path: &str, cause: &dyn std::fmt::Display) -> String {
        format!(
            "cannot download {}: {cause}; try again, check the network and the proxy variables, or name a mirror in ${VARIABLE}",
            self.describe(path)
        )
    }

    fn request(&self, url: &Url) -> Result<Response<Body>, String> {
        let uri: Uri = url.as_str().parse().map_err(|_| "its URL is invalid".to_owned())?;
        let proxy = proxy_for(&uri)?;
        self.agent.get(uri).config().proxy(proxy).build().call().map_err(|error| match error {
            // rustls reports a failed handshake with this kind.
            ureq::Error::Io(error) if error.kind() == ErrorKind::InvalidData => {
                format!("{error} (a private CA must be in the file that $SSL_CERT_FILE names)")
            }
            error => error.to_string(),
        })
    }
}

fn agent() -> Agent {
    let (provider, roots) = kvorum::tls::client::for_other_libraries();
    let roots = roots.iter().map(|der| Certificate::from_der(der).to_owned());
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(provider)
        .root_certs(RootCerts::Specific(Arc::new(roots.collect())))
        .build();
    let config = Agent::config_builder()
        .tls_config(tls)
        .user_agent(concat!("kvorum/", env!("CARGO_PKG_VERSION")))
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_resolve(Some(CONNECT_MAX))
        .timeout_connect(Some(CONNECT_MAX))
        .timeout_per_read(Some(SILENCE_MAX));
    config.build().new_agent()
}

fn redirected(from: &Url, response: &Response<Body>) -> Result<Url, &'static str> {
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let to = location.and_then(|to| from.join(to).ok()).ok_or("a redirect has no valid target")?;
    // The checksums come from the same site, so only TLS protects the programs.
    if from.scheme() == "https" && to.scheme() != "https" {
        return Err("it is redirected to a URL without TLS");
    }
    Ok(to)
}

/// Reads the variables as curl does. ureq by itself would use the proxy of the other scheme too, and would not match
/// the subdomains of `no_proxy`.
fn proxy_for(uri: &Uri) -> Result<Option<Proxy>, String> {
    let names = if uri.scheme_str() == Some("https") {
        ["https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY"]
    } else {
        ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"]
    };
    let Some((name, url)) = names.into_iter().find_map(|name| Some((name, variable(name)?))) else {
        return Ok(None);
    };
    let exceptions = variable("no_proxy").or_else(|| variable("NO_PROXY")).unwrap_or_default();
    if is_listed(uri.host().unwrap_or_default(), &exceptions) {
        return Ok(None);
    }
    match Proxy::new(&url) {
        Ok(proxy) if matches!(proxy.protocol(), ProxyProtocol::Http | ProxyProtocol::Https) => {
            Ok(Some(proxy))
        }
        _ => Err(format!("${name} is no URL of an HTTP proxy")),
    }
}

/// Whether a list of `no_proxy` has this host, or a domain above it.
fn is_listed(host: &str, list: &str) -> bool {
    let host = host.trim_matches(['[', ']']).to_lowercase();
    list.to_lowercase().split([',', ' ']).filter(|entry| !entry.is_empty()).any(|entry| {
        let domain = entry.trim_start_matches(['*', '.']);
        entry == "*" || host == domain || host.ends_with(&format!(".{domain}"))
    })
}

fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?.trim().to_owned();
    if value.is_empty() { None } else { Some(value) }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_proxy_names_hosts_and_their_subdomains() {
        for (list, is_listed) in [
            ("localhost, Corp.Example", true),
            (".corp.example", true),
            ("*.corp.example", true),
            ("mirror.corp.example", true),
            ("*", true),
            ("orp.example,", false),
            ("", false),
        ] {
            assert_eq!(super::is_listed("mirror.corp.example", list), is_listed, "{list}");
        }
    }
}
