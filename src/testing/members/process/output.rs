//! Passes the log of a member on to the log of this process, and keeps its end to explain a failure.

use std::collections::VecDeque;
use std::io::{BufRead as _, BufReader, Read};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde_json::Value;

/// Longer lines are split.
const LINE_BYTES_MAX: u64 = 16 * 1024;
/// The number of lines that explain a failure.
const LAST_LINES: usize = 3;
/// Fields of a line that the log of this process has itself, or that are too long.
const LEFT_OUT: [&str; 5] = ["level", "ts", "caller", "msg", "stacktrace"];

/// A clone has the same last lines.
#[derive(Clone, Default)]
pub(super) struct Output {
    member: String,
    last: Arc<Mutex<VecDeque<String>>>,
    keeps_first: Arc<OnceLock<bool>>,
    /// etcd logs errors while it shuts down normally.
    pub(super) is_stopping: Arc<AtomicBool>,
}

impl Output {
    pub(super) fn new(member: &str) -> Output {
        Output { member: member.to_owned(), ..Output::default() }
    }

    /// Reads until the end.
    pub(super) fn pass_on(&self, log: impl Read) {
        let mut log = BufReader::new(log);
        let mut line = Vec::new();
        while matches!(log.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line), Ok(1..)) {
            let text = String::from_utf8_lossy(&line);
            if !text.trim().is_empty() {
                self.line(text.trim());
            }
            line.clear();
        }
    }

    /// The last lines, with what they say about errors, after the first one if that is no log entry.
    pub(super) fn last_lines(&self) -> String {
        let last = self.last.lock();
        match last.is_empty() {
            true => "none".to_owned(),
            false => last.iter().map(String::as_str).collect::<Vec<_>>().join("; "),
        }
    }

    fn line(&self, line: &str) {
        let (level, text) = read(line);
        let member = &self.member;
        match level.as_str() {
            "debug" => tracing::debug!(member, "{text}"),
            "info" => tracing::info!(member, "{text}"),
            "warn" => tracing::warn!(member, "{text}"),
            "error" if self.is_stopping.load(Ordering::Relaxed) => tracing::info!(member, "{text}"),
            _ => tracing::error!(member, "{text}"),
        }
        let mut last = self.last.lock();
        // A program that refuses its flags says why in its first line, and then prints its usage.
        let is_first = last.is_empty() && !line.starts_with('{');
        let kept = usize::from(*self.keeps_first.get_or_init(|| is_first));
        if last.len() == LAST_LINES + kept {
            last.remove(kept);
        }
        last.push_back(text);
    }
}

/// The level of a line and its text. etcd writes most lines as JSON; others have the level `info`.
fn read(line: &str) -> (String, String) {
    let Ok(Value::Object(mut fields)) = serde_json::from_str(line) else {
        return ("info".to_owned(), line.to_owned());
    };
    let text_of = |name: &str| match fields.get(name) {
        Some(Value::String(text)) => text.clone(),
        _ => String::new(),
    };
    let (level, message) = (text_of("level"), text_of("msg"));
    fields.retain(|name, _| !LEFT_OUT.contains(&name.as_str()));
    let text =
        if fields.is_empty() { message } else { format!("{message} {}", Value::from(fields)) };
    (level, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_lines_say_why() {
        let output = Output::new("m1");
        let log = "0\n1\n2\r\n\n{\"level\":\"fatal\",\"ts\":\"…\",\"msg\":\"discovery failed\",\"error\":\"no\"}\n4";
        output.pass_on(log.as_bytes());
        assert_eq!(output.last_lines(), "0; 2; discovery failed {\"error\":\"no\"}; 4");
        assert_eq!(read("{\"level\":\"warn\",\"msg\":\"slow\"}"), ("warn".into(), "slow".into()));
        assert_eq!(Output::new("m1").last_lines(), "none");
    }

    #[test]
    fn a_long_line_is_split() {
        let output = Output::new("m1");
        output.pass_on(&*vec![b'x'; LINE_BYTES_MAX as usize + 1]);
        assert_eq!(output.last.lock().iter().map(String::len).collect::<Vec<_>>(), [16 * 1024, 1]);
    }
}
