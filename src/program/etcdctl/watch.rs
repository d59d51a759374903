//! `watch`: prints events as they happen, and runs a command for each one if there is one.
//!
//! The watches are those of the library, which continue after a failure of their server.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::future::poll_fn;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::process::{Command as Process, Stdio};
use std::task::{Context, Poll};

use bytes::Bytes;
use clap::Args;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use kvorum::Error;
use kvorum::client::prefix_range;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::{WatchCreateRequest, WatchResponse};
use kvorum::pb::mvccpb::Event;
use kvorum_member::os::input::{SETTINGS_BYTES_MAX, read_line};
use kvorum_server::client::servers::{OnLeaderLoss, Subscription, UNREAD_TOO_LONG, WatchEnd};
use prost::Message as _;
use tokio::sync::mpsc;

use super::json::{Json, array, object, string as json_string};
use super::notation::{quote, split};
use super::output::{Reply, write};
use super::text::Text;
use super::{
    Arguments, Call, Client, EXIT_INTERRUPTED, EXIT_INVALID_INPUT, Failure, bad_arguments, fields,
    kv, simple,
};
use crate::program::cli::line::{Mistake, parse_flags};

/// Lines of standard input that wait to be read.
const LINES_MAX: usize = 16;

const BAD_NUMBER: &str = "bad number of arguments";

#[derive(Args)]
pub(super) struct Flags {
    /// Read watches from standard input
    #[arg(long, short)]
    interactive: bool,
    /// Watch the keys that begin with the key
    #[arg(long)]
    prefix: bool,
    /// Print past changes too, from this revision on; 0 means only new ones
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    rev: i64,
    /// Print the previous value too
    #[arg(long)]
    prev_kv: bool,
    /// Print the revision from time to time if there is no event
    #[arg(long)]
    progress_notify: bool,
}

/// A watch that was asked for.
struct Watch {
    request: WatchCreateRequest,
    /// The command to run for each event. Empty if there is none.
    command: Vec<OsString>,
}

/// A watch that has been added to the client.
struct Running {
    responses: Subscription,
    command: Vec<OsString>,
}

/// A key, its range end if it has one, and the command.
type Split<'a> = (&'a OsString, Option<&'a OsString>, &'a [OsString]);

/// Checks the number of arguments. `variables` has the key and the range end if they are not among them.
fn split_arguments<'a>(
    arguments: &'a Arguments,
    variables: &'a [OsString],
) -> Result<Split<'a>, Failure> {
    let before = arguments.before_dashes.unwrap_or(arguments.positional.len());
    let (range, command) = arguments.positional.split_at_checked(before).unwrap_or_default();
    if arguments.before_dashes.is_some() && command.is_empty() {
        let message = format!("{BAD_NUMBER} (found separator --, but no commands)");
        return Err(bad_arguments(message));
    }
    let range = match (range, variables) {
        ([_, ..], [_, ..]) => {
            let message = format!("{BAD_NUMBER} (found conflicting environment key)");
            return Err(bad_arguments(message));
        }
        ([], variables) => variables,
        (range, []) => range,
    };
    match range {
        [key] | [key, _] => Ok((key, range.get(1), command)),
        _ => Err(bad_arguments(BAD_NUMBER)),
    }
}

fn parse(flags: &Flags, (key, range_end, command): Split<'_>) -> Result<Watch, Failure> {
    let (key, range_end) = match (range_end, flags.prefix) {
        (None, true) => prefix_range(kv::bytes(key)),
        (Some(_), true) => {
            return Err(bad_arguments("`range_end` and `--prefix` are mutually exclusive"));
        }
        (range_end, false) => (kv::bytes(key), range_end.map_or_else(Bytes::new, kv::bytes)),
    };
    let request = WatchCreateRequest {
        key,
        range_end,
        start_revision: flags.rev,
        progress_notify: flags.progress_notify,
        prev_kv: flags.prev_kv,
        ..WatchCreateRequest::default()
    };
    Ok(Watch { request, command: command.to_vec() })
}

/// The key and the range end from the environment.
fn variables() -> Result<Vec<OsString>, Failure> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty());
    match (variable("ETCDCTL_WATCH_KEY"), variable("ETCDCTL_WATCH_RANGE_END")) {
        (None, Some(end)) => Err(bad_arguments(format!(
            "ETCDCTL_WATCH_KEY is empty but got ETCDCTL_WATCH_RANGE_END={end:?}"
        ))),
        (key, end) => Ok(key.into_iter().chain(end).collect()),
    }
}

pub(super) fn watch(call: &Call, flags: &Flags) -> Result<(), Failure> {
    let variables = variables()?;
    let is_interactive = flags.interactive;
    let first = match is_interactive {
        true => None,
        false => Some(parse(flags, split_arguments(&call.arguments, &variables)?)?),
    };
    let client = call.connect_with_own_thread()?;
    let lines = is_interactive.then(read_lines);
    let mut session =
        Session { call, flags, client: &client, variables, watches: VecDeque::new(), lines };
    client.block_on(async {
        if let Some(watch) = first {
            session.start(watch).await?;
        }
        session.run().await
    })
}

/// Reads standard input in a thread of its own, because a read cannot be cancelled. The channel
/// closes at the end of the input, or after an error.
fn read_lines() -> mpsc::Receiver<io::Result<String>> {
    let (sender, lines) = mpsc::channel(LINES_MAX);
    std::thread::spawn(move || {
        loop {
            let line = read_line(io::stdin().lock(), SETTINGS_BYTES_MAX);
            if line.as_ref().is_ok_and(String::is_empty) {
                return;
            }
            let has_failed = line.is_err();
            if sender.blocking_send(line).is_err() || has_failed {
                return;
            }
        }
    });
    lines
}

struct Session<'a> {
    call: &'a Call,
    flags: &'a Flags,
    client: &'a Client,
    variables: Vec<OsString>,
    watches: VecDeque<Running>,
    /// `None` if the command is not interactive.
    lines: Option<mpsc::Receiver<io::Result<String>>>,
}

impl Session<'_> {
    async fn run(&mut self) -> Result<(), Failure> {
        // The watches whose commands run. Each prints its next response after that, and the others do not wait.
        let mut executing = FuturesUnordered::new();
        loop {
            tokio::select! {
                Some(watch) = executing.next() => self.watches.push_back(watch?),
                (watch, received) = poll_fn(|context| poll_next(&mut self.watches, context)) => {
                    match received {
                        Ok(response) if response.canceled => self.show_cancellation(&response)?,
                        Ok(response) => {
                            self.show(&response)?;
                            executing.push(async move {
                                execute_for(&watch.command, &response).await.map(|()| watch)
                            });
                        }
                        Err(WatchEnd::Unopened(failed)) => return Err(self.client.explain(failed)),
                        Err(end) => self.show_end(&self.client.watch_failure(end).message)?,
                    }
                }
                line = next_line(&mut self.lines) => self.execute(&line?).await?,
            }
        }
    }

    async fn start(&mut self, Watch { request, command }: Watch) -> Result<(), Failure> {
        self.client.wait_for_server().await?;
        // With several endpoints, another one may have a leader.
        let on_loss = match self.client.settings.endpoints.len() {
            1 => OnLeaderLoss::EndWithStream,
            _ => OnLeaderLoss::Wait,
        };
        let responses = self.client.servers().subscribe(request, on_loss);
        self.watches.push_back(Running { responses, command });
        Ok(())
    }

    /// Executes a line of standard input.
    async fn execute(&mut self, line: &str) -> Result<(), Failure> {
        let complain = |why: String| drop(writeln!(io::stderr(), "Invalid command{why}"));
        let line = line.trim_end_matches(['\r', '\n']);
        let invalid = || Failure::with_code(line, EXIT_INVALID_INPUT);
        let words = split(line).ok_or_else(invalid)?;
        match words.split_first() {
            None => complain(format!(": {line} (watch and progress supported)")),
            Some((name, [])) if name == b"watch" && self.variables.is_empty() => {
                complain(format!(" {line} (command type or key is not provided)"));
            }
            Some((name, words)) if name == b"watch" => {
                let words = words.iter().cloned().map(OsString::from_vec).collect();
                let watch = match parse_flags("watch", words) {
                    Ok((flags, arguments)) => {
                        parse(&flags, split_arguments(&arguments, &self.variables)?)
                    }
                    Err(Mistake::Value(_, failure)) => Err(*failure),
                    Err(mistake) => return Err(bad_arguments(Failure::from(mistake))),
                };
                match watch {
                    Ok(mut watch) => {
                        watch.request.progress_notify |= self.flags.progress_notify;
                        self.start(watch).await?;
                    }
                    Err(failure) => complain(format!(" {line} ({})", failure.message)),
                }
            }
            Some((name, _)) if name == b"progress" => self.client.servers().request_progress(),
            Some(_) => complain(format!(" {line} (only support watch)")),
        }
        Ok(())
    }

    /// Prints events or progress.
    fn show(&self, response: &WatchResponse) -> Result<(), Failure> {
        if response.created {
            return Ok(());
        }
        let revision = response.header.map_or(0, |header| header.revision);
        if response.events.is_empty() {
            write(format!("progress notify: {revision}\n"))?;
        }
        self.call.print_next(response)
    }

    fn show_cancellation(&self, response: &WatchResponse) -> Result<(), Failure> {
        if response.compact_revision == 0 {
            return self.show_end(&response.cancel_reason);
        }
        let _ = writeln!(io::stderr(), "watch was canceled ({})", Error::Compacted);
        if response.cancel_reason == UNREAD_TOO_LONG {
            let _ = writeln!(io::stderr(), "{UNREAD_TOO_LONG}");
        }
        self.call.print(response)?;
        self.show_end("")
    }

    /// Reports the end of a watch. It also ends a command that is not interactive.
    fn show_end(&self, reason: &str) -> Result<(), Failure> {
        if !reason.is_empty() {
            let _ = writeln!(io::stderr(), "watch was canceled ({reason})");
            let canceled = WatchResponse { canceled: true, ..WatchResponse::default() };
            self.call.print(&canceled)?;
        }
        match self.lines {
            Some(_) => Ok(()),
            None => Err(Failure::with_code("watch is canceled by the server", EXIT_INTERRUPTED)),
        }
    }
}

/// Polls the watches in turn. Takes out the first one that has a response, and returns both.
fn poll_next(
    watches: &mut VecDeque<Running>,
    context: &mut Context<'_>,
) -> Poll<(Running, Result<WatchResponse, WatchEnd>)> {
    for _ in 0..watches.len() {
        let Some(mut watch) = watches.pop_front() else { break };
        match watch.responses.poll_next(context) {
            Poll::Ready(received) => return Poll::Ready((watch, received)),
            Poll::Pending => watches.push_back(watch),
        }
    }
    Poll::Pending
}

/// Waits for a line of standard input, or forever if the command is not interactive.
async fn next_line(
    lines: &mut Option<mpsc::Receiver<io::Result<String>>>,
) -> Result<String, Failure> {
    let Some(lines) = lines else { return std::future::pending().await };
    let reason = match lines.recv().await {
        Some(Ok(line)) => return Ok(line),
        Some(Err(error)) => error.to_string(),
        None => "EOF".to_owned(),
    };
    Err(Failure::with_code(
        format!("error reading watch request line: {reason}"),
        EXIT_INVALID_INPUT,
    ))
}

/// Runs a command once for each event.
async fn execute_for(command: &[OsString], response: &WatchResponse) -> Result<(), Failure> {
    let Some((program, arguments)) = command.split_first() else { return Ok(()) };
    let revision = response.header.map_or(0, |header| header.revision);
    for event in events(response) {
        let kind = event.r#type().as_str_name();
        let kv = event.kv.unwrap_or_default();
        let mut process = Process::new(program);
        process
            .args(arguments)
            .stdin(Stdio::null())
            .env("ETCD_WATCH_REVISION", revision.to_string())
            .env("ETCD_WATCH_EVENT_TYPE", quote(kind.as_bytes()))
            .env("ETCD_WATCH_KEY", quote(&kv.key))
            .env("ETCD_WATCH_VALUE", quote(&kv.value));
        // The other watches go on meanwhile.
        let ended = tokio::task::spawn_blocking(move || process.status()).await;
        let problem = match ended {
            Ok(Ok(status)) if status.success() => continue,
            Ok(Ok(status)) => status.to_string().replace("exit status: ", "exit status "),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        let words = command.iter().map(|word| quote(&kv::bytes(word)));
        let words = words.collect::<Vec<_>>().join(" ");
        let _ = writeln!(io::stderr(), "command [{words}] error ({problem})");
        return Err(Failure::new(""));
    }
    Ok(())
}

fn events(response: &WatchResponse) -> impl Iterator<Item = Event> {
    response.events.iter().filter_map(|event| Event::decode(event.clone()).ok())
}

impl Reply for WatchResponse {
    fn simple(&self, text: &mut Text) {
        for event in events(self) {
            text.line(event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| simple::key_value(text, kv));
            simple::key_value(text, &event.kv.unwrap_or_default());
        }
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        for event in events(self) {
            fields::field(text, "Type", event.r#type().as_str_name());
            event.prev_kv.iter().for_each(|kv| fields::key_value(text, "Prev", kv));
            fields::key_value(text, "", &event.kv.unwrap_or_default());
        }
        Some(())
    }

    /// Go's client has its own type for this response, whose fields have no JSON names.
    fn json(&self, json: &Json) -> String {
        let events = match self.events.as_slice() {
            [] => "null".to_owned(),
            events => array(events.iter().map(|event| json.encoded("mvccpb.Event", event))),
        };
        object(&[
            ("Header", json.message("ResponseHeader", &self.header.unwrap_or_default())),
            ("Events", events),
            ("CompactRevision", self.compact_revision.to_string()),
            ("Canceled", self.canceled.to_string()),
            ("Created", self.created.to_string()),
            ("CancelReason", json_string(&self.cancel_reason)),
        ])
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        let shown = WatchResponse {
            watch_id: 0,
            cancel_reason: String::new(),
            fragment: false,
            ..self.clone()
        };
        Some(shown.encode_to_vec())
    }
}
