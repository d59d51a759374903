//! The log for a person at a terminal. It has etcd's messages, because a script can wait for them there too. Only a
//! server without any flag or variable leaves most of them out, and keeps `ready to serve client requests`.
//!
//! ```text
//! 15:04:05 info  serving peer traffic  address=127.0.0.1:2380
//! ```

use std::ffi::OsString;
use std::fmt;
use std::io::{self, IsTerminal as _};
use std::ops::Range;

use kvorum::config::Notice;
use kvorum_member::log_event::{DETAIL, MILESTONE, NOTICE, STEP};
use serde_json::{Map, Value};
use tracing::Metadata;
use url::Url;

use crate::program::terminal::{command_line, without_escapes};

/// The beginnings of the flags that can configure the log.
const FLAGS: [&str; 2] = ["log", "enable-log-rotation"];
/// The time of day in a timestamp.
const CLOCK: Range<usize> = 11..19;
/// What a terminal shows of a [`STEP`] or a [`MILESTONE`].
const FIELDS_OF_STEP: [&str; 4] = ["address", "data-dir", "data_dir", "status"];
/// etcdctl needs no flag for these.
const DEFAULT_URLS: [&str; 2] = ["http://localhost:2379", "http://127.0.0.1:2379"];

/// Who reads the log.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum Style {
    /// A program, or a person who has configured the log.
    Configured,
    /// A person at a terminal.
    Readable,
    /// A person who tries kvorum out, without any flag or variable.
    Brief,
}

impl Style {
    pub(crate) fn choose(arguments: &[OsString], notices: &[Notice]) -> Style {
        if !io::stderr().is_terminal() {
            return Style::Configured;
        }
        let flags = arguments.iter().filter_map(|word| word.to_str()?.strip_prefix('-'));
        let flags = flags.map(|flag| flag.trim_start_matches('-').to_owned());
        let variables = std::env::vars_os()
            .filter_map(|(name, _)| Some(name.to_str()?.strip_prefix("ETCD_")?.to_owned()));
        let names: Vec<String> =
            flags.chain(variables).map(|name| name.to_lowercase().replace('_', "-")).collect();
        let is_set_in_file = notices
            .iter()
            .any(|notice| matches!(notice, Notice::FileKeyUsed { flag } if is_flag_of_log(flag)));
        if is_set_in_file || names.iter().any(|name| is_flag_of_log(name)) {
            return Style::Configured;
        }
        if names.is_empty() { Style::Brief } else { Style::Readable }
    }

    pub(super) fn shows_event(self, event: &Metadata<'_>) -> bool {
        self != Style::Brief || ![DETAIL, STEP, NOTICE].contains(&event.name())
    }
}

fn is_flag_of_log(name: &str) -> bool {
    FLAGS.iter().any(|beginning| name.starts_with(beginning))
}

/// Removes the fields that only repeat the configuration.
pub(super) fn shorten(event: &Metadata<'_>, fields: &mut Map<String, Value>) {
    if [STEP, MILESTONE].contains(&event.name()) {
        fields.retain(|name, _| FIELDS_OF_STEP.contains(&name.as_str()));
    }
}

/// Texts have no quotes, so that the commands in them can be pasted. A client's text cannot control the terminal, or
/// look like a line or a field of its own.
pub(super) fn write_line(
    out: &mut impl fmt::Write,
    timestamp: &str,
    level: &str,
    message: &str,
    fields: &Map<String, Value>,
) -> fmt::Result {
    let mut text = without_escapes(message);
    for (name, value) in fields {
        let plain = value.as_str().filter(|text| needs_no_quotes(text));
        let shown = plain.map_or_else(|| value.to_string(), str::to_owned);
        text += &format!("  {name}={}", without_escapes(&shown));
    }
    let margin = format!("{} {level:5} ", timestamp.get(CLOCK).unwrap_or(timestamp));
    let line_break = format!("\n{}", " ".repeat(margin.len()));
    writeln!(out, "{margin}{}", text.replace('\n', &line_break))
}

fn needs_no_quotes(text: &str) -> bool {
    let mut later_parts = text.split('\n').flat_map(|line| line.split("  ")).skip(1);
    let is_like_field =
        |part: &str| part.split_whitespace().next().is_some_and(|word| word.contains('='));
    !text.contains(|one: char| one.is_control() && one != '\n') && !later_parts.any(is_like_field)
}

/// Logs the address of a server that is ready, and a command to try.
pub(crate) fn greet(client_urls: &[Url], has_authentication: bool) {
    if let Some(url) = client_urls.iter().find(|url| is_plain(url)).or(client_urls.first()) {
        tracing::info!("{}", greeting(url, has_authentication));
    }
}

fn is_plain(url: &Url) -> bool {
    ["http", "unix"].contains(&url.scheme())
}

fn greeting(url: &Url, has_authentication: bool) -> String {
    let address = url.as_str().trim_end_matches('/');
    let mut words: Vec<OsString> =
        std::env::args_os().take(1).map(from_any_directory).chain(["etcdctl".into()]).collect();
    if !DEFAULT_URLS.contains(&address) {
        words.push(format!("--endpoints={address}").into());
    }
    if has_authentication {
        words.push("--user=root".into());
    }
    let tls = if is_plain(url) { "" } else { ", with your --cacert, --cert and --key" };
    format!(
        "kvorum serves {address}, and Ctrl-C stops it.\nTry this in another terminal{tls}:\n{} put greeting hello",
        command_line(&words)
    )
}

/// Makes the path of a program absolute. A name stays, because the shell finds it in `PATH`.
fn from_any_directory(program: OsString) -> OsString {
    match std::path::absolute(&program) {
        Ok(path) if program.as_encoded_bytes().contains(&b'/') => path.into(),
        _ => program,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_suggested_program_is_found_from_any_directory() {
        let absolute = std::env::current_dir().unwrap().join("target/kvorum");
        assert_eq!(from_any_directory("./target/kvorum".into()), absolute);
        assert_eq!(from_any_directory("kvorum".into()), "kvorum");
    }

    #[test]
    fn the_suggested_command_has_only_the_flags_that_the_server_needs() {
        for (url, has_authentication, flags) in [
            ("http://localhost:2379", false, ""),
            ("http://localhost:2379", true, " --user=root"),
            ("http://localhost:1", false, " --endpoints=http://localhost:1"),
        ] {
            let text = greeting(&url.parse().unwrap(), has_authentication);
            assert!(text.ends_with(&format!(" etcdctl{flags} put greeting hello")), "{text}");
        }
    }

    #[test]
    fn the_text_of_a_client_stays_text() {
        for (name, shown) in [
            ("\"a\"\n15:04:06 error", "\"a\"\n               15:04:06 error"),
            ("a\x1b]", r#""a\u001b]""#),
            ("a  remote=c", r#""a  remote=c""#),
            ("a\nremote=c", r#""a\nremote=c""#),
        ] {
            let mut line = String::new();
            let fields =
                Map::from_iter([("name".into(), name.into()), ("remote".into(), "b".into())]);
            write_line(&mut line, "2026-01-02T15:04:05.123456Z", "warn", "refused", &fields)
                .unwrap();
            assert_eq!(line, format!("15:04:05 warn  refused  name={shown}  remote=b\n"));
        }
    }
}
