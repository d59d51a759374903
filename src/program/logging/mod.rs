//! The program's log. It writes one line per event in etcd's format, so tools that read etcd's log
//! can read this one. A terminal can get a [`readable`] format instead.
//!
//! ```text
//! json
//! {"level":"info","ts":"2026-01-02T15:04:05.123456Z","caller":"src/main.rs:7","msg":"…","name":"n1"}
//! console 2026-01-02T15:04:05.123456Z info src/main.rs:7 … {"name": "n1"} (tabs between)
//! ```
//!
//! Only the program installs a log. A program that uses the library installs its own `tracing`
//! subscriber or none. Logging never blocks on the output ([`output`]). If an output cannot be
//! written (a closed pipe, a full disk), lines are lost and the server continues. Dependencies log
//! only at `warn` and above. Panics are logged, too.

mod backups;
mod log_file;
mod output;
pub(crate) mod readable;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::fmt;
use std::panic::PanicHookInfo;
use std::time::Duration;

use kvorum::config::{Config, LogFormat, LogLevel, LogOutput, LogRotation};
use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::filter::{FilterFn, LevelFilter};
use tracing_subscriber::fmt::FmtContext;
use tracing_subscriber::fmt::format::{FormatEvent, FormatFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::layer::{Layer as _, SubscriberExt as _};
use tracing_subscriber::registry::LookupSpan;

use self::output::Outputs;
pub(crate) use self::output::count_in;
pub(crate) use self::readable::Style;

/// How long the program waits at exit until its last log lines are written.
const EXIT_FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a thread that panics waits for its log lines. The process may be about to end.
const PANIC_FLUSH_TIMEOUT: Duration = Duration::from_millis(100);
/// The names of all crates of kvorum begin with this, and so do the targets of their events.
const CRATE_PREFIX: &str = "kvorum";

/// etcd's two formats, and that for a terminal.
#[derive(Clone, Copy, PartialEq)]
enum Format {
    Json,
    Console,
    Readable,
}

/// The program's log. Dropping it writes all remaining lines, for at most [`EXIT_FLUSH_TIMEOUT`].
#[must_use = "drop the log last: lines that are logged after that are lost"]
pub(crate) struct Log(Outputs);

impl Drop for Log {
    fn drop(&mut self) {
        self.0.close();
        self.0.flush(EXIT_FLUSH_TIMEOUT);
    }
}

/// Installs the log for the whole process.
///
/// # Errors
/// A log file cannot be opened. The text names the file.
pub(crate) fn install(config: &Config, style: Style) -> Result<Log, String> {
    let format = match config.log_format {
        _ if style != Style::Configured => Format::Readable,
        LogFormat::Json => Format::Json,
        LogFormat::Console => Format::Console,
    };
    let rotation = config.log_rotation()?;
    let (subscriber, log) =
        subscriber(config.log_level, style, format, &config.log_outputs, rotation)?;
    tracing::subscriber::set_global_default(subscriber).map_err(|error| error.to_string())?;
    // The standard library's hook writes to standard error and can block there for ever.
    let outputs = log.0.clone();
    std::panic::set_hook(Box::new(move |panic| {
        log_panic(panic);
        outputs.flush(PANIC_FLUSH_TIMEOUT);
    }));
    Ok(log)
}

/// Writes to standard error why the program ends, for errors before the log is installed. Waits for
/// at most [`EXIT_FLUSH_TIMEOUT`].
pub(crate) fn write_to_stderr(text: &str) {
    output::write_to_stderr(text, EXIT_FLUSH_TIMEOUT);
}

fn log_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let thread = thread.name().unwrap_or("<unnamed>");
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let payload = panic.payload();
    let text = payload.downcast_ref::<&str>().copied();
    let message = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    let message = message.unwrap_or("Box<dyn Any>");
    // Captured only if RUST_BACKTRACE=1 is set.
    let backtrace = Backtrace::capture();
    let backtrace =
        (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    tracing::error!(thread, backtrace, "panicked at {location}: {message}");
}

fn subscriber(
    level: LogLevel,
    style: Style,
    format: Format,
    outputs: &[LogOutput],
    rotation: Option<LogRotation>,
) -> Result<(impl Subscriber + Send + Sync + use<>, Log), String> {
    let outputs = Outputs::open(outputs, format, rotation)?;
    let lines = tracing_subscriber::fmt::layer()
        .event_format(Lines { format })
        .with_writer(outputs.clone())
        // Internal errors go to standard error, which can block.
        .log_internal_errors(false)
        .with_filter(filter(level, style));
    Ok((tracing_subscriber::registry().with(lines), Log(outputs)))
}

fn filter(level: LogLevel, style: Style) -> FilterFn<impl Fn(&tracing::Metadata<'_>) -> bool> {
    let level = match level {
        LogLevel::Debug => Level::DEBUG,
        LogLevel::Info => Level::INFO,
        LogLevel::Warn => Level::WARN,
        LogLevel::Error | LogLevel::DPanic | LogLevel::Panic | LogLevel::Fatal => Level::ERROR,
    };
    let keep = move |metadata: &tracing::Metadata<'_>| {
        let ours = metadata.target().starts_with(CRATE_PREFIX);
        let most_detailed = if ours { level } else { level.min(Level::WARN) };
        *metadata.level() <= most_detailed && style.shows_event(metadata)
    };
    FilterFn::new(keep).with_max_level_hint(LevelFilter::from_level(level))
}

struct Lines {
    format: Format,
}

impl<S, N> FormatEvent<S, N> for Lines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut out: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let caller =
            caller(metadata.file().unwrap_or_default(), metadata.line().unwrap_or_default());
        let Fields { message, mut others } = fields;
        // Only events of the audit log and of some dependencies have a target of their own.
        if metadata.module_path() != Some(metadata.target()) {
            others.insert("logger".to_owned(), metadata.target().into());
        }
        if self.format == Format::Readable {
            readable::shorten(metadata, &mut others);
        }
        write_line(&mut out, self.format, *metadata.level(), &caller, &message, others)
    }
}

/// Writes one line with the current time, including the line end.
fn write_line(
    out: &mut impl fmt::Write,
    format: Format,
    level: Level,
    caller: &str,
    message: &str,
    others: Map<String, Value>,
) -> fmt::Result {
    let level = match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        _ => "debug",
    };
    let time = timestamp();
    match format {
        Format::Readable => readable::write_line(out, &time, level, message, &others),
        Format::Json => {
            let (caller, message) = (Value::from(caller), Value::from(message));
            write!(
                out,
                "{{\"level\":\"{level}\",\"ts\":\"{time}\",\"caller\":{caller},\"msg\":{message}"
            )?;
            for (name, value) in &others {
                write!(out, ",{}:{value}", Value::String(name.clone()))?;
            }
            writeln!(out, "}}")
        }
        Format::Console => {
            write!(out, "{time}\t{level}\t{caller}\t{message}")?;
            if !others.is_empty() {
                write!(out, "\t{}", spaced(&Value::Object(others)))?;
            }
            writeln!(out)
        }
    }
}

/// JSON with a space after each colon and comma, as in etcd's console format.
fn spaced(value: &Value) -> String {
    match value {
        Value::Object(fields) => {
            let field = |(name, value): (&String, _)| {
                format!("{}: {}", Value::from(name.as_str()), spaced(value))
            };
            format!("{{{}}}", fields.iter().map(field).collect::<Vec<_>>().join(", "))
        }
        Value::Array(items) => {
            format!("[{}]", items.iter().map(spaced).collect::<Vec<_>>().join(", "))
        }
        _ => value.to_string(),
    }
}

/// The fields of an event, by name.
#[derive(Default)]
struct Fields {
    message: String,
    others: Map<String, Value>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            ("message", value) => self.message = value.to_string(),
            // Field names in a line are unique, and these four are already in use.
            (name @ ("level" | "ts" | "caller" | "msg"), value) => {
                self.others.insert(format!("{name}_"), value);
            }
            (name, value) => {
                self.others.insert(name.to_owned(), value);
            }
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        let text = format!("{value:?}");
        // Names with dashes are etcd's. A list in such a field is a JSON array, as in etcd.
        let is_list = field.name().contains('-') && text.starts_with('[');
        let list = is_list.then(|| serde_json::from_str(&text).ok()).flatten();
        self.put(field, list.unwrap_or(Value::String(text)));
    }
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, Value::String(value.to_owned()));
    }
    fn record_bool(&mut self, field: &Field, value: bool) {
        self.put(field, Value::Bool(value));
    }
    fn record_i64(&mut self, field: &Field, value: i64) {
        self.put(field, value.into());
    }
    fn record_u64(&mut self, field: &Field, value: u64) {
        self.put(field, value.into());
    }
    fn record_f64(&mut self, field: &Field, value: f64) {
        self.put(field, value.into());
    }
}

/// Returns the last two parts of the source file's path, and the line number.
fn caller(file: &str, line: u32) -> String {
    let start = file.rmatch_indices('/').nth(1).map_or(0, |(at, _)| at + 1);
    format!("{}:{line}", file.get(start..).unwrap_or(file))
}

/// Returns the current time as RFC 3339 in UTC with microseconds, like etcd.
fn timestamp() -> String {
    let mut text = String::new();
    // Writing to a String cannot fail.
    let _ = SystemTime.format_time(&mut Writer::new(&mut text));
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io;

    fn logged(level: LogLevel, format: Format, log: impl FnOnce()) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        let (subscriber, written) =
            subscriber(level, Style::Configured, format, &[LogOutput::File(path.clone())], None)
                .unwrap();
        tracing::subscriber::with_default(subscriber, log);
        drop(written);
        std::fs::read_to_string(path).unwrap().lines().map(str::to_owned).collect()
    }

    #[test]
    fn a_line_is_an_object_of_zaps_shape() {
        let lines = logged(LogLevel::Info, Format::Json, || {
            let text = "two\n\"lines\"";
            tracing::warn!(
                count = 3_u64,
                "a-name" = text,
                on = true,
                level = "taken",
                "said {text}"
            );
        });
        assert_eq!(lines.len(), 1);
        let line: Value = serde_json::from_str(&lines[0]).unwrap();
        assert_eq!(line["level"], "warn");
        assert_eq!(line["msg"], "said two\n\"lines\"");
        assert_eq!(
            (&line["count"], &line["on"], &line["level_"]),
            (&3.into(), &true.into(), &"taken".into())
        );
        assert_eq!(line["a-name"], "two\n\"lines\"");
        assert!(line["caller"].as_str().unwrap().starts_with("logging/mod.rs:"), "{line}");
        assert!(lines[0].starts_with("{\"level\":\"warn\",\"ts\":\"20"), "{}", lines[0]);
        let time = line["ts"].as_str().unwrap();
        assert!(time.len() == "2026-01-02T15:04:05.123456Z".len() && time.ends_with('Z'), "{time}");
    }

    #[test]
    fn console_lines_have_tabs_and_spaces() {
        let log = || tracing::info!(name = "n1", "some-urls" = ?["a:1", "b,c"], "ready");
        let lines = logged(LogLevel::Info, Format::Console, log);
        let fields = r#"{"name": "n1", "some-urls": ["a:1", "b,c"]}"#;
        let parts: Vec<&str> = lines[0].split('\t').collect();
        assert_eq!((parts[1], &parts[3..]), ("info", &["ready", fields][..]));
    }

    #[test]
    fn the_level_decides_and_libraries_are_quieter() {
        let log = || {
            tracing::debug!("d");
            tracing::info!(target: "kvorum_server::server", "i");
            tracing::error!("e");
            tracing::info!(target: "h2::proto", "library i");
            tracing::warn!(target: "h2::proto", "library w");
        };
        for (level, count) in
            [(LogLevel::Debug, 4), (LogLevel::Info, 3), (LogLevel::Warn, 2), (LogLevel::Fatal, 1)]
        {
            assert_eq!(logged(level, Format::Json, log).len(), count, "{level}");
        }
    }

    #[test]
    fn a_stuck_output_loses_lines_and_says_how_many() {
        const LINES: u64 = 100;
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
        assert!(made.success());
        let outputs = [LogOutput::File(path.clone())];
        let (subscriber, log) =
            subscriber(LogLevel::Info, Style::Configured, Format::Json, &outputs, None).unwrap();
        let metrics = kvorum_member::metrics::Metrics::new().unwrap();
        count_in(&metrics);
        // This is more than the queue holds. Nobody reads the pipe, and logging must not block.
        let text = "x".repeat(64 << 10);
        tracing::subscriber::with_default(subscriber, || {
            (0..LINES).for_each(|number| tracing::info!(number, text));
            tracing::error!("the last line");
        });
        let dropped = metrics.kvorum_log_dropped_lines_total.get();
        assert!(dropped > 0 && dropped < LINES, "{dropped}");

        // Now the pipe is read again.
        let reader = std::fs::File::open(&path).unwrap();
        let lines = io::BufRead::lines(io::BufReader::new(reader));
        let mut lines = lines.map(|line| serde_json::from_str::<Value>(&line.unwrap()).unwrap());
        for number in 0..LINES - dropped {
            assert_eq!(lines.next().unwrap()["number"], number);
        }
        let notice = lines.next().unwrap();
        assert_eq!((&notice["dropped_lines"], &notice["level"]), (&dropped.into(), &"warn".into()));
        assert_eq!(lines.next().unwrap()["msg"], "the last line");
        drop(log);
    }

    #[test]
    fn a_file_that_cannot_be_opened_is_named() {
        let outputs = [LogOutput::File("/no/such/directory/log".into())];
        let error = subscriber(LogLevel::Info, Style::Configured, Format::Json, &outputs, None)
            .map(drop)
            .unwrap_err();
        assert!(error.contains("/no/such/directory/log of --log-outputs"), "{error}");
    }

    #[test]
    fn callers_are_short() {
        assert_eq!(caller("/home/x/src/config/parse.rs", 7), "config/parse.rs:7");
        assert_eq!(caller("main.rs", 1), "main.rs:1");
    }
}
