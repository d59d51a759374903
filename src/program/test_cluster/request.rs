//! Sends an action to the HTTP API of a test cluster, for `kvorum test-cluster kill-leader`.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use kvorum::testing::Action;
use kvorum_member::os::input::{DATA_BYTES_MAX, SETTINGS_BYTES_MAX, read_file};
use kvorum_testing::text::{Layout, Line};
use percent_encoding::percent_decode;
use serde_json::Value;
use ureq::Agent;
use ureq::http::{Response, StatusCode};

use super::api::FAILED;
use super::{Report, show};
use crate::program::json::{field, items, text};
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

/// A request to the API. Its path has no leading slash.
#[derive(Clone, Copy)]
enum Request<'a> {
    Get { path: &'a str },
    Post { path: &'a str, body: &'a str },
}

/// Sends an action or a question and returns the answer. `control` is the URL of the API, or the path of
/// a file that contains it.
///
/// # Errors
/// The words are not an action, the cluster cannot be reached, or the action failed.
pub(crate) fn send(control: &str, text: &str) -> Result<String, String> {
    let question = QUESTIONS.iter().find(|(name, _)| text.trim().eq_ignore_ascii_case(name));
    let action_path;
    let request = match question {
        Some(("start", _)) => Request::Post { path: "start", body: "" },
        Some((path, _)) => Request::Get { path },
        None => {
            let named = Action::check_name(text, &QUESTIONS.map(|(name, _)| name));
            let action = named.and_then(|()| text.parse::<Action>());
            let action = action.map_err(|error| error.to_string())?.to_string();
            let (options, words): (Vec<&str>, _) =
                action.split(' ').partition(|word| word.contains('='));
            action_path = format!("{}?{}", words.join("/"), options.join("&"));
            Request::Post { path: &action_path, body: "" }
        }
    };
    let answer = ask(control, request, Some(ANSWER_MAX))?.into_body();
    let done = matches!(request, Request::Post { .. })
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
    let limit = limit.map(|limit| format!("&max-unavailable={}ns", limit.as_nanos()));
    let format = file.map_or("text", |file| file.format);
    let query = format!("format={format}{}", limit.unwrap_or_default());
    let (schedule_path, report_path) = (format!("schedule?{query}"), format!("report?{query}"));
    let request = match schedule {
        Some(body) => Request::Post { path: &schedule_path, body },
        None => Request::Get { path: &report_path },
    };
    let (head, report) = ask(control, request, None)?.into_parts();
    match file {
        Some(file) => file.write_text(&report)?,
        None => show(&[Line::new(Layout::Fixed, report)]),
    }
    match head.headers.get(FAILED) {
        Some(reason) => Err(percent_decode(reason.as_bytes()).decode_utf8_lossy().into_owned()),
        None => Ok(()),
    }
}

/// Sends a `POST` to this path.
pub(super) fn post(control: &str, path: &str) -> Result<(), String> {
    ask(control, Request::Post { path, body: "" }, Some(ANSWER_MAX)).map(drop)
}

/// Sends a form, and waits for its answer without a timeout.
pub(crate) fn post_form(control: &str, path: &str, body: &str) -> Result<Value, String> {
    let answer = ask(control, Request::Post { path, body }, None)?.into_body();
    serde_json::from_str(&answer).map_err(|error| error.to_string())
}

/// Returns an answer with the status 200.
fn ask(
    control: &str,
    request: Request<'_>,
    timeout: Option<Duration>,
) -> Result<Response<String>, String> {
    let address = address(control)?;
    let response = exchange(&address, request, timeout).map_err(|error| match error {
        ureq::Error::Http(error) => format!(
            "cannot make a request for {address}: {error}; remove spaces and characters such as < \
             and > from the address and from names"
        ),
        _ => format!(
            "cannot reach the test cluster at {address}: {}; is `kvorum test-cluster` running?",
            error.into_io()
        ),
    })?;
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    let answer: Value = serde_json::from_str(response.body()).unwrap_or_default();
    Err(answer.get("error").and_then(Value::as_str).map(str::to_owned).unwrap_or_else(|| {
        format!(
            "{address} answers \"{:?} {}\"; check that it is the URL that \
             `kvorum test-cluster` writes as \"control\", not one of its endpoints",
            response.version(),
            response.status()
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
        return host_and_port(rest);
    }
    let content = read_file(control, SETTINGS_BYTES_MAX).map_err(|error| {
        format!(
            "{control:?} is neither a URL such as http://127.0.0.1:40100 nor the file of --output: \
             {error}; a cluster writes this file when it is ready, and removes it when it stops"
        )
    })?;
    let content: Value = serde_json::from_slice(&content).unwrap_or_default();
    let url = content.get("control").and_then(Value::as_str);
    let address = url.and_then(|url| url.strip_prefix("http://"));
    host_and_port(address.ok_or_else(|| {
        format!("the file {control:?} has no \"control\"; give the file of `kvorum test-cluster --output`")
    })?)
}

/// Requires a valid port, because ureq would otherwise send the request to port 80.
fn host_and_port(address: &str) -> Result<String, String> {
    let address = address.trim_end_matches('/');
    match address.rsplit_once(':') {
        Some((host, port)) if !host.contains(['/', '?', '#']) && port.parse::<u16>().is_ok() => {
            Ok(address.to_owned())
        }
        _ => Err(format!(
            "{address:?} is not a host with a port; give the URL that `kvorum test-cluster` writes as \
             \"control\", such as http://127.0.0.1:40100"
        )),
    }
}

/// Sends a request without a proxy, because the API is local.
fn exchange(
    address: &str,
    request: Request<'_>,
    timeout: Option<Duration>,
) -> Result<Response<String>, ureq::Error> {
    let config = Agent::config_builder().proxy(None).http_status_as_error(false).max_redirects(0);
    let agent = config.timeout_per_read(timeout).build().new_agent();
    let response = match request {
        Request::Get { path } => agent.get(format!("http://{address}/{path}")).call()?,
        Request::Post { path, body } => {
            agent.post(format!("http://{address}/{path}")).send(body)?
        }
    };
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, body.into_with_config().limit(DATA_BYTES_MAX).read_to_string()?))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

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
    fn an_address_without_a_valid_port_is_refused() {
        for rest in ["", ":", ":401000", ":4010x", ":7#x", ":7/members", "/a:7"] {
            let error = address(&format!("http://127.0.0.1{rest}")).unwrap_err();
            assert!(error.contains("is not a host with a port"), "{rest}: {error}");
        }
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
