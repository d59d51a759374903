//! Forwards the log output of raft-rs, which uses slog, to tracing.

use std::fmt::Write as _;

use slog::{Drain, KV as _, Level, Never, OwnedKVList, Record, Serializer};

/// A logger that forwards each line as a tracing event.
pub(super) fn logger() -> slog::Logger {
    slog::Logger::root(Forward, slog::o!())
}

struct Forward;

impl Drain for Forward {
    type Ok = ();
    type Err = Never;

    fn log(&self, record: &Record<'_>, values: &OwnedKVList) -> Result<(), Never> {
        // raft-rs logs many details at info level, so they become debug here.
        match record.level() {
            Level::Critical | Level::Error => tracing::error!("{}", line(record, values)),
            Level::Warning => tracing::warn!("{}", line(record, values)),
            Level::Info => tracing::debug!("{}", line(record, values)),
            Level::Debug | Level::Trace => tracing::trace!("{}", line(record, values)),
        }
        Ok(())
    }
}

fn line(record: &Record<'_>, values: &OwnedKVList) -> String {
    let mut text = Text(format!("raft: {}", record.msg()));
    // Writing to a string cannot fail. A value that fails to serialize is left out.
    let _ = record.kv().serialize(record, &mut text);
    let _ = values.serialize(record, &mut text);
    text.0
}

struct Text(String);

impl Serializer for Text {
    fn emit_arguments(&mut self, key: slog::Key, value: &std::fmt::Arguments<'_>) -> slog::Result {
        write!(self.0, " {key}={value}")?;
        Ok(())
    }
}
