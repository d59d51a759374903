//! Gets files from a site with the programs of Kubernetes, or from a mirror of it.

use std::fmt::Display;
use std::io::Read as _;
use std::time::Duration;

use ureq::http::header::{CONTENT_RANGE, LOCATION, RANGE};
use ureq::http::{Response, StatusCode};
use ureq::{Agent, Body};
use url::{Position, Url};

use super::agent::{self, RefusedCertificate};
use super::proxy::{self, variable};
use super::retry::{DownloadError, Retries, retry_after};

/// The variable that names a mirror.
const VARIABLE: &str = "KVORUM_KUBERNETES_MIRROR";
const EXAMPLE: &str = "https://dl.k8s.io";

const REDIRECTS_MAX: usize = 10;
/// The largest file with a version, a checksum, or an index of releases.
const TEXT_BYTES_MAX: u64 = 4 << 20;

/// A directory with files to download. Both paths end with a slash.
pub(super) struct Site {
    pub(super) official: &'static str,
    /// Where a mirror has the same files.
    pub(super) in_mirror: &'static str,
}

pub(super) struct Mirror {
    /// The directory of the site, with a slash at its end.
    releases: Url,
    is_official: bool,
    agent: Agent,
}

/// The rest of a file, from an offset on.
pub(super) struct Remainder {
    pub(super) offset: u64,
    pub(super) body: Body,
}

impl Mirror {
    /// The mirror that the user has named.
    pub(super) fn given() -> Option<String> {
        variable(VARIABLE)
    }

    /// Without a `given` mirror, it is the official site.
    pub(super) fn new(site: &Site, given: Option<&str>) -> Result<Mirror, String> {
        let directory = given.map_or(site.official.to_owned(), |mirror| {
            let mirror = mirror.trim_end_matches('/');
            format!("{}/{}", mirror.strip_suffix("/release").unwrap_or(mirror), site.in_mirror)
        });
        let releases = Url::parse(&directory).ok();
        let Some(releases) = releases.filter(|url| ["http", "https"].contains(&url.scheme()))
        else {
            return Err(format!(
                "${VARIABLE} is no URL of a mirror; write it like {EXAMPLE}, with http:// or https://"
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
        Ok(Mirror { releases, is_official: given.is_none(), agent: agent::new() })
    }

    /// The URL of a file of the site, for messages. It has no password.
    pub(super) fn describe(&self, path: &str) -> String {
        let origin = self.releases.origin().ascii_serialization();
        format!("{origin}{}{path}", self.releases.path())
    }

    /// The content of a small file. Transient errors are retried.
    pub(super) fn text(&self, path: &str) -> Result<String, String> {
        let mut retries = Retries::default();
        loop {
            match self.try_text(path) {
                Ok(text) => return Ok(text),
                Err(error) => retries.wait(error, 0)?,
            }
        }
    }

    fn try_text(&self, path: &str) -> Result<String, DownloadError> {
        let mut bytes = Vec::new();
        let mut reader = self.open(path, 0)?.body.into_reader().take(TEXT_BYTES_MAX);
        reader.read_to_end(&mut bytes).map_err(|error| self.interrupted(path, &error))?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Requests a file from an offset on. The result begins at 0 instead if the server cannot resume a download.
    pub(super) fn open(&self, path: &str, offset: u64) -> Result<Remainder, DownloadError> {
        let (url, response) = self.follow_redirects(path, offset)?;
        let status = response.status();
        let answer = format!("the answer is {status}");
        match status {
            StatusCode::OK => Ok(Remainder { offset: 0, body: response.into_body() }),
            StatusCode::PARTIAL_CONTENT if range_start(&response) == Some(offset) => {
                Ok(Remainder { offset, body: response.into_body() })
            }
            StatusCode::PARTIAL_CONTENT | StatusCode::RANGE_NOT_SATISFIABLE if offset > 0 => {
                self.open(path, 0)
            }
            StatusCode::NOT_FOUND => {
                let mirror =
                    if self.is_official { String::new() } else { format!(" and ${VARIABLE}") };
                let url = self.describe(path);
                Err(DownloadError::Permanent(format!(
                    "there is no {url}; check --kubernetes-version{mirror}"
                )))
            }
            StatusCode::UNAUTHORIZED if !self.is_official && self.has_mirrors_login(&url) => {
                Err(DownloadError::Permanent(format!(
                    "{}; check the user and the password in ${VARIABLE}, as in https://user:password@host",
                    self.failure(path, &answer)
                )))
            }
            _ if is_transient(status) => Err(DownloadError::Transient {
                cause: self.failure_at(path, &answer, &url),
                advice: self.advice(&url),
                retry_after: retry_after(response.headers()).unwrap_or_default(),
            }),
            _ => Err(self.permanent(path, &answer, &url)),
        }
    }

    /// The error for a file with wrong content.
    pub(super) fn invalid(&self, path: &str, cause: &dyn Display) -> String {
        format!("{}; {}", self.failure(path, cause), self.advice(&self.releases))
    }

    /// The error for a response that has ended early.
    pub(super) fn interrupted(&self, path: &str, cause: &dyn Display) -> DownloadError {
        self.transient(path, cause, &self.releases)
    }

    /// Returns the last URL and its response. ureq cannot do this, because each host may need another proxy.
    fn follow_redirects(
        &self,
        path: &str,
        offset: u64,
    ) -> Result<(Url, Response<Body>), DownloadError> {
        let mut url = self
            .releases
            .join(path)
            .map_err(|error| self.permanent(path, &error, &self.releases))?;
        for _ in 0..=REDIRECTS_MAX {
            let response = self.request(path, &url, offset)?;
            if !response.status().is_redirection() {
                return Ok((url, response));
            }
            url =
                redirected(&url, &response).map_err(|cause| self.permanent(path, &cause, &url))?;
        }
        Err(self.permanent(
            path,
            &format!("it is redirected more than {REDIRECTS_MAX} times"),
            &url,
        ))
    }

    fn request(&self, path: &str, url: &Url, offset: u64) -> Result<Response<Body>, DownloadError> {
        let chosen = proxy::choose(url)
            .map_err(|text| DownloadError::Permanent(self.failure(path, &text)))?;
        let mut request = self.agent.get(url.as_str());
        if offset > 0 {
            request = request.header(RANGE, format!("bytes={offset}-"));
        }
        match request.config().proxy(chosen.map(|chosen| chosen.proxy)).build().call() {
            Ok(response) => Ok(response),
            Err(ureq::Error::Other(error)) if error.is::<RefusedCertificate>() => {
                Err(DownloadError::Permanent(self.failure(path, &error)))
            }
            // The text of these errors can have the URL with its password.
            Err(ureq::Error::BadUri(_) | ureq::Error::Http(_)) => {
                Err(self.permanent(path, &"its URL is invalid", url))
            }
            Err(ureq::Error::ConnectProxyFailed(reason)) => {
                Err(self.failed_tunnel(path, &reason, url))
            }
            // ureq would write "io:" before the cause.
            Err(ureq::Error::Io(error)) => Err(self.transient(path, &error, url)),
            Err(error) => Err(self.transient(path, &error, url)),
        }
    }

    /// The error for a proxy that has not connected to the site of `url`.
    fn failed_tunnel(&self, path: &str, reason: &str, url: &Url) -> DownloadError {
        // ureq has the status only at the end of its text, as in "proxy server responded 403/403".
        let status = reason.rsplit('/').next().and_then(|code| code.parse::<StatusCode>().ok());
        let Some(status) = status else { return self.transient(path, &reason, url) };
        let cause = format!("the answer of the proxy is {status}");
        if is_transient(status) {
            self.transient(path, &cause, url)
        } else {
            self.permanent(path, &cause, url)
        }
    }

    fn transient(&self, path: &str, cause: &dyn Display, url: &Url) -> DownloadError {
        let cause = self.failure_at(path, cause, url);
        DownloadError::Transient { cause, advice: self.advice(url), retry_after: Duration::ZERO }
    }

    fn permanent(&self, path: &str, cause: &dyn Display, url: &Url) -> DownloadError {
        let cause = self.failure_at(path, cause, url);
        DownloadError::Permanent(format!("{cause}; {}", self.advice(url)))
    }

    /// Like `failure`, but also names the site of `url` if a redirect has led to another site.
    fn failure_at(&self, path: &str, cause: &dyn Display, url: &Url) -> String {
        if url.origin() == self.releases.origin() {
            return self.failure(path, cause);
        }
        // This part of a URL has neither a password nor a signed query.
        let site = &url[Position::BeforeHost..Position::AfterPort];
        self.failure(path, &format!("after a redirect to {}://{site}, {cause}", url.scheme()))
    }

    /// Whether a request for `url` goes to the mirror with its user and password. A redirect through another site
    /// drops them.
    fn has_mirrors_login(&self, url: &Url) -> bool {
        url.origin() == self.releases.origin() && url.username() == self.releases.username()
    }

    fn failure(&self, path: &str, cause: &dyn Display) -> String {
        format!("cannot download {}: {cause}", self.describe(path))
    }

    /// The next step after a request for this URL has failed. It names only the settings that the request has used.
    fn advice(&self, url: &Url) -> String {
        let route = match proxy::choose(url) {
            Ok(Some(chosen)) => format!("the proxy in ${}", chosen.variable),
            _ => "the network".to_owned(),
        };
        if self.is_official {
            format!("check {route}, or name a mirror in ${VARIABLE}")
        } else {
            format!("check {route} and the mirror")
        }
    }
}

fn is_transient(status: StatusCode) -> bool {
    status.is_server_error()
        || matches!(status, StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS)
}

/// The first offset in a header such as `Content-Range: bytes 100-199/200`.
fn range_start(response: &Response<Body>) -> Option<u64> {
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split_once('-')?.0.parse().ok()
}

fn redirected(from: &Url, response: &Response<Body>) -> Result<Url, &'static str> {
    let location = response.headers().get(LOCATION).and_then(|value| value.to_str().ok());
    let mut to =
        location.and_then(|to| from.join(to).ok()).ok_or("a redirect has no valid target")?;
    // The checksums come from the same site, so only TLS protects the programs.
    if from.scheme() == "https" && to.scheme() != "https" {
        return Err("it is redirected to a URL without TLS");
    }
    // As with curl, the password follows a redirect within its site, and never goes to another one.
    if to.origin() == from.origin() && to.username().is_empty() {
        let copied = to.set_username(from.username()).and(to.set_password(from.password()));
        copied.map_err(|()| "a redirect has no valid target")?;
    }
    Ok(to)
}
