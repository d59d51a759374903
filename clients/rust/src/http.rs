//! Sends a request to the HTTP API of a control plane. An HTTP library would add its build time to each user's tests.

use std::io::{self, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;

/// The longest answer.
const ANSWER_BYTES_MAX: u64 = 1 << 20;

#[derive(Deserialize)]
struct Failure {
    error: String,
}

/// `control` is the URL of the API.
pub(crate) fn post<Answer: DeserializeOwned>(
    control: &str,
    path: &str,
    timeout: Duration,
) -> Result<Answer, String> {
    let response =
        exchange(control.trim_start_matches("http://"), path, timeout).map_err(|error| {
            format!(
                "POST {path} has no answer: {error}; see kvorum's output, or raise Pool::timeout"
            )
        })?;
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    if let Ok(Failure { error }) = serde_json::from_str(body) {
        return Err(format!("POST {path}: {error}"));
    }
    serde_json::from_str(body).map_err(|error| {
        format!(
            "cannot read the answer to POST {path}: {error}; update kvorum and this crate together"
        )
    })
}

/// In HTTP/1.0, the response ends with its connection.
fn exchange(address: &str, path: &str, timeout: Duration) -> io::Result<String> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(timeout))?;
    let request = format!("POST {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: 0\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    let mut response = String::new();
    stream.take(ANSWER_BYTES_MAX).read_to_string(&mut response)?;
    Ok(response)
}
