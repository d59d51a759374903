//! Sends an action to the HTTP API of a test cluster, for `kvorum test-cluster kill-leader`.

use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::time::Duration;

use kvorum::testing::Action;
use kvorum::testing::text::{Layout, Line};
use percent_encoding::percent_decode_str;
use serde_json::Value;

use super::api::FAILED;
use super::json::{field, items, text};
use super::{Report, show};
use crate::program::terminal;

/// The variable with the address of the cluster.
pub(crate) const VARIABLE: &str = "KVORUM_TEST_CLUSTER";
/// Requests that are no actions: their names and what they do.
pub(crate) const QUESTIONS: [(&str, &str); 4] = [
    ("members", "shows the members"),
    ("leader", "waits for a leader, and shows it"),
    ("report", "shows what has happened so far"),
    ("start", "begins the faults of `run --start request`"),
];
/// How long an answer may take. Actions that cannot take effect fail earlier.
const ANSWER_MAX: Duration = Duration::from_secs(120);

/// Sends an action or a question and returns the answer. `control` is the URL of the API, or the path of
/// a file that contains it.
///
/// # Errors
/// The words are not an action, the cluster cannot be reached, or the action failed.
pub(crate) fn send(control: &str, text: &str) -> Result<String, String> {
    let question = QUESTIONS.iter().find(|(name, _)| text.trim().eq_ignore_ascii_case(name));
    let request = match question {
        Some(("start", _)) => "POST /start".to_owned(),
        Some((name, _)) => format!("GET /{name}"),
        None => {
            let named = Action::check_name(text, &QUESTIONS.map(|(name, _)| name));
            let action = named.and_then(|()| text.parse::<Action>());
            let action = action.map_err(|error| error.to_string())?.to_string();
            let (options, words): (Vec<&str>, _) =
                action.split(' ').partition(|word| word.contains('='));
            format!("POST /{}?{}", words.join("/"), options.join("&"))
        }
    };
    let answer = ask(control, &request, "", Some(ANSWER_MAX))?.1;
    let done = (!request.starts_with("GET"))
        .then(|| text.split(' ').filter(|word| !word.contains('=')).collect::<Vec<_>>().join(" "));
    Ok(match serde_json::from_str(&answer) {
        Ok(answer) if io::stdout().is_terminal() => terminal::shown(
            &Vec::from_iter(sentences(done, &answer).lines().map(Line::prose)),
            io::stdout(),
        ),
        _ => answer,
    })
}

/// An answer in words. `done` is its action.
fn sentences(done: Option<String>, answer: &Value) -> String {
    let joined = |object: &Value, pointer, between| {
        Vec::from_iter(items(object, pointer).filter_map(Value::as_str)).join(between)
    };
    if field(answer, "/endpoints").is_array() {
        return format!("The endpoints of this client are {}\n", joined(answer, "/endpoints", ","));
    }
    let state = |member: &Value| {
        let state =
            if field(member, "/is_leader") == true { "the leader" } else { text(member, "/state") };
        match joined(member, "/faults", ", ") {
            faults if faults.is_empty() => format!("{} is {state}.", text(member, "/name")),
            faults => format!("{} is {state} ({faults}).", text(member, "/name")),
        }
    };
    // The answer to `leader` is one member.
    let members = field(answer, "/members")
        .as_array()
        .map_or(std::slice::from_ref(answer), Vec::as_slice)
        .iter();
    match done {
        Some(action) => format!(
            "The action `{action}` is done. {}\n",
            Vec::from_iter(members.map(state)).join(" ")
        ),
        None => members
            .map(|one| format!("{} Its client URL is {}\n", state(one), text(one, "/client_url")))
            .collect(),
    }
}

/// Gets the report of a cluster that runs, or runs a schedule on it. Writes the report to its file, or
/// prints it.
///
/// # Errors
/// The cluster cannot be reached, or the schedule failed.
pub(crate) fn report(
    control: &str,
    schedule: Option<&str>,
    file: Option<&Report>,
    limit: Option<Duration>,
) -> Result<(), String> {
    let path = if schedule.is_some() { "POST /schedule" } else { "GET /report" };
    let limit = limit.map(|limit| format!("&max-unavailable={}ns", limit.as_nanos()));
    let format = file.map_or("text", |file| file.format);
    let request = format!("{path}?format={format}{}", limit.unwrap_or_default());
    let (head, report) = ask(control, &request, schedule.unwrap_or_default(), None)?;
    match file {
        Some(file) => file.write_text(&report)?,
        None => show(&[Line::new(Layout::Fixed, report)]),
    }
    let failed = head.lines().find_map(|line| line.strip_prefix(FAILED)?.strip_prefix(": "));
    failed.map_or(Ok(()), |reason| Err(percent_decode_str(reason).decode_utf8_lossy().into_owned()))
}

/// Sends a `POST` to this path.
pub(super) fn post(control: &str, path: &str) -> Result<(), String> {
    ask(control, &format!("POST /{path}"), "", Some(ANSWER_MAX)).map(drop)
}

/// Whether a cluster answers at this address.
pub(crate) fn is_running(control: &str) -> bool {
    ask(control, "GET /members", "", Some(ANSWER_MAX)).is_ok()
}

/// Returns the head and the body of an answer with the status 200.
fn ask(
    control: &str,
    request: &str,
    body: &str,
    patience: Option<Duration>,
) -> Result<(String, String), String> {
    let address = address(control)?;
    let (head, body) = exchange(&address, request, body, patience).map_err(|error| {
        format!(
            "cannot reach the test cluster at {address}: {error}; is `kvorum test-cluster` running?"
        )
    })?;
    if head.starts_with("HTTP/1.1 200 ") {
        return Ok((head, body));
    }
    let answer: Value = serde_json::from_str(&body).unwrap_or_default();
    Err(answer.get("error").and_then(Value::as_str).map(str::to_owned).unwrap_or_else(|| {
        format!(
            "{address} answers {:?}; check that it is the URL that \
             `kvorum test-cluster` writes as \"control\", not one of its endpoints",
            head.lines().next().unwrap_or_default()
        )
    }))
}

/// The host and port in a URL, or in a file that `--output` wrote.
fn address(control: &str) -> Result<String, String> {
    let control = control.trim().trim_matches(['"', '\'']);
    if control.is_empty() {
        return Err(format!(
            "the address of the test cluster is missing: set {VARIABLE} or --control to the URL that \
             `kvorum test-cluster` writes as \"control\", or to the file of its --output"
        ));
    }
    if let Some(rest) = control.strip_prefix("http://") {
        return Ok(rest.trim_end_matches('/').to_owned());
    }
    let content = std::fs::read_to_string(Path::new(control)).map_err(|error| {
        format!(
            "{control:?} is neither a URL such as http://127.0.0.1:40100 nor the file of --output: \
             {error}; a cluster writes this file when it is ready, and removes it when it ends"
        )
    })?;
    let content: Value = serde_json::from_str(&content).unwrap_or_default();
    let url = content.get("control").and_then(Value::as_str);
    let address = url.and_then(|url| url.strip_prefix("http://"));
    address.map(str::to_owned).ok_or_else(|| {
        format!("the file {control:?} has no \"control\"; give the file of `kvorum test-cluster --output`")
    })
}

/// Sends a request such as `GET /members`. Returns the head and the body of the answer.
fn exchange(
    address: &str,
    request: &str,
    body: &str,
    patience: Option<Duration>,
) -> io::Result<(String, String)> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_read_timeout(patience)?;
    let length = body.len();
    let request = format!(
        "{request} HTTP/1.1\r\nhost: {address}\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
    );
    stream.write_all(request.as_bytes())?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer)?;
    let (head, body) = answer.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok((head.to_owned(), body.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_another_server_names_the_right_url() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.write_all(b"HTTP/1.1 404 Not Found\r\n\r\n404 page not found\n").unwrap();
            stream.shutdown(std::net::Shutdown::Write).unwrap();
            io::copy(&mut stream, &mut io::sink()).unwrap();
        });
        let error = send(&url, "members").unwrap_err();
        assert!(error.contains("404 Not Found") && error.contains("\"control\""), "{error}");
        server.join().unwrap();
    }

    #[test]
    fn the_address_is_a_url_or_in_a_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_str().unwrap();
        std::fs::write(path, "{\"control\":\"http://127.0.0.1:7\"}\n").unwrap();
        for control in ["http://127.0.0.1:7", "\"http://127.0.0.1:7/\"\r\n", path] {
            assert_eq!(address(control).as_deref(), Ok("127.0.0.1:7"), "{control}");
        }
        std::fs::write(path, "{}").unwrap();
        for (control, part) in
            [("", "set KVORUM_TEST_CLUSTER"), ("127.0.0.1:7", "neither a URL"), (path, "has no")]
        {
            let error = address(control).unwrap_err();
            assert!(error.contains(part), "{error}");
        }
    }
}
