//! Converts a configuration file to a [`Config`](super::Config).
//!
//! ```text
//! bytes ─ encoding ─▶ text ─ yaml ─▶ leaves (key, line, value) ─ by the flag's kind ─▶ the flag's text
//! ```
//!
//! The server uses exactly what the file says, or reports an error with line, key, value and a fix.
//! Some files that etcd refuses because of a wrong type are accepted if the meaning is clear: a
//! quoted number, a duration such as `10m`, a list of URLs.

use std::io;
use std::path::{Path, PathBuf};

use super::builder::{Builder, Cause, Rejected, Unused};
use super::closest::closest;
use super::command_line::shown_argument;
use super::deprecated::DEPRECATED;
use super::flag::{self, Flag};
use super::known::Known;
use super::report::{Notice, Origin, Problem};
use super::secrets::{HIDDEN, shown};
use super::tidy::items;
use super::unused::flag_of_key;
use super::value::Kind;
use super::yaml::{self, Leaf, Scalar, Yaml};
use super::{encoding, scalar};

/// A duration below this number of nanoseconds was probably meant in another unit.
const SHORT_NANOS: i128 = 1_000_000;

/// A text flag with numeric values, which Helm may write as `1e+06`.
const NUMERIC_TEXT: &str = "auto-compaction-retention";

/// A key that etcd has without a flag, and that restricts access.
const REFUSED: &str = "client-transport-security.allowed-cn";

impl Builder {
    /// Reads the configuration from the file instead of flags and environment variables.
    pub(super) fn apply_file(
        &mut self,
        path: PathBuf,
        read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
    ) {
        let unreadable = |error: io::Error| {
            let message = format!("cannot read the configuration file {}: {error}", path.display());
            (
                message,
                "set --config-file (or ETCD_CONFIG_FILE) to the path of a file that this process \
                 can read",
            )
        };
        let file = read_file(&path)
            .map_err(unreadable)
            .and_then(|bytes| {
                encoding::decode(&bytes).map_err(|message| (message, "save the file as UTF-8"))
            })
            .and_then(|text| {
                let fix = "write YAML: one `flag-name: value` per line";
                yaml::read(&text).map_err(|message| (message, fix))
            });
        let yaml::File { mut leaves, unused, dropped } = match file {
            Ok(file) => file,
            Err((message, fix)) => {
                return self.problems.push(Problem {
                    flag: "config-file".to_owned(),
                    value: path.display().to_string(),
                    origin: Origin::File { path, key: "(the whole file)".to_owned() },
                    message,
                    fix: fix.to_owned(),
                });
            }
        };
        self.notices.push(Notice::FileLoaded { path: path.clone() });
        unused.into_iter().for_each(|message| self.advise("config-file", message));
        for Leaf { key, value, .. } in dropped {
            if let Some(flag) = flag_of_key(&key) {
                let (value, origin) = (written(&value), Origin::File { path: path.clone(), key });
                self.unused.push(Unused { flag, value, origin, cause: Cause::Dropped });
            }
        }
        if leaves.is_empty() {
            let message = "the configuration file is empty: all flags have their defaults";
            self.advise("config-file", message.to_owned());
        }
        // Apply old names first, so that new names override them.
        leaves.sort_by_key(|leaf| !matches!(known(&leaf.key), Some(Known::Old(_))));
        for leaf in leaves {
            self.lines.insert(leaf.key.clone(), leaf.line);
            self.apply_leaf(&path, &leaf);
        }
    }

    fn apply_leaf(&mut self, path: &Path, leaf: &Leaf) {
        let Leaf { key, line, value } = leaf;
        let origin = Origin::File { path: path.to_path_buf(), key: key.clone() };
        // A key without a value keeps the default, as in etcd.
        if let Yaml::Scalar(Scalar { text, is_plain: true }) = value
            && scalar::is_null(text)
        {
            self.warn_of_empty(key, &origin);
            return;
        }
        let Some(known) = known(key) else {
            return self.unknown_key(leaf, origin);
        };
        // An empty text keeps the default, too, except for flags where empty is a valid value.
        let name = known.name();
        if matches!(value, Yaml::Scalar(Scalar { text, .. }) if text.is_empty())
            && !matches!(name, "initial-cluster" | "auto-compaction-mode")
        {
            self.warn_of_empty(name, &origin);
            return;
        }
        let written = written(value);
        let is_number = name == NUMERIC_TEXT && is_written_as_number(value);
        let kind = if is_number { Kind::Whole } else { known.kind() };
        let text = match as_text(value, kind) {
            Ok(text) => self.tidy(name, text, &origin),
            Err(message) => {
                let expected = known.expected();
                return self.invalid_value(leaf, &written, origin, &message, &expected);
            }
        };
        if let Some(surprise) = surprise(kind, value, &text) {
            self.advise(name, format!("line {line}: {key}: {surprise}"));
        }
        match self.apply(known, &text, origin.clone()) {
            Ok(()) => self.notices.push(Notice::FileKeyUsed { flag: name.to_owned() }),
            Err(Rejected { error, expected }) => {
                self.invalid_value(leaf, &written, origin, error.message(), &expected);
            }
        }
    }

    fn invalid_value(
        &mut self,
        leaf: &Leaf,
        written: &str,
        origin: Origin,
        reason: &str,
        expected: &str,
    ) {
        let name = known(&leaf.key).map_or("", Known::name);
        let shown = shown(name, written);
        let message = format!("invalid value {shown:?} for {}: {reason}", leaf.key);
        self.problem(&leaf.key, &shown, origin, message, expected);
    }

    fn unknown_key(&mut self, leaf: &Leaf, origin: Origin) {
        let Leaf { key, line, value } = leaf;
        if yaml::is_section(key) {
            let keys = "the section's keys, indented, on the lines below it";
            return self.problem(key, HIDDEN, origin, format!("invalid {key}"), keys);
        }
        if key.eq_ignore_ascii_case(REFUSED) {
            // An empty list restricts no client.
            if items(&written(value)).next().is_none() {
                return;
            }
            return self.problems.push(Problem {
                flag: key.clone(),
                value: written(value),
                origin,
                message: format!(
                    "{key} is not supported, and ignoring it would admit every client with a \
                     certificate"
                ),
                fix: "remove it, or list the clients' host names in \
                      client-transport-security.allowed-hostname"
                    .to_owned(),
            });
        }
        if let Some(flag) = flag_of_key(key) {
            let value = written(value);
            self.unused.push(Unused { flag, value, origin, cause: Cause::WrongName });
        }
        // Without a space after its colon, a key includes its value.
        let key = &shown_argument(key);
        self.notices.push(Notice::FileKeyUnknown { key: key.clone() });
        // Suggest the flag's key in its section, or the closest key.
        let elsewhere = Flag::named(key).and_then(Flag::yaml_path);
        let levels = |key: &str| key.matches('.').count();
        let keys = flag::all().filter_map(Flag::yaml_path);
        let keys = keys.filter(|other| levels(other) == levels(key));
        if let Some(close) = elsewhere.or_else(|| closest(key, keys)).filter(|close| close != key) {
            let message = format!(
                "line {line}: ignored unknown key {key}, as in etcd; did you mean {close}?"
            );
            self.advise("config-file", message);
        }
    }
}

fn known(key: &str) -> Option<Known> {
    let flag = flag::all().find(|flag| flag.has_key(key)).map(Known::Flag);
    let old = || DEPRECATED.iter().find(|old| old.name.eq_ignore_ascii_case(key)).map(Known::Old);
    flag.or_else(old)
}

/// Converts a value to the command line's syntax. The error is the reason why that fails.
fn as_text(value: &Yaml, kind: Kind) -> Result<String, String> {
    let scalar = match value {
        Yaml::Scalar(scalar) => scalar,
        Yaml::List(items) if kind == Kind::List => {
            let items: Result<Vec<String>, String> =
                items.iter().map(|item| as_text(item, Kind::Text)).collect();
            return Ok(items?.join(","));
        }
        _ => return Err("not a single value".to_owned()),
    };
    let text = scalar.text.clone();
    Ok(match kind {
        Kind::Bool => scalar::truth(&text).map_or(text, |on| on.to_string()),
        Kind::Whole => scalar::whole(&text).map_or(text, |number| number.to_string()),
        // etcd's files have integer nanoseconds.
        Kind::Duration if scalar.is_plain && is_number(&text) => scalar::whole(&text)
            .filter(|nanos| *nanos >= 0)
            .map(|nanos| format!("{nanos}ns"))
            .ok_or("not a whole number of nanoseconds, 0 or more")?,
        Kind::Duration | Kind::Text | Kind::Path | Kind::List => text,
    })
}

/// Returns a warning if a number probably has another value than the user expects.
fn surprise(kind: Kind, value: &Yaml, text: &str) -> Option<String> {
    let Yaml::Scalar(Scalar { text: written, is_plain }) = value else { return None };
    let is_short = |nanos| (1..SHORT_NANOS).contains(&nanos);
    match kind {
        Kind::Duration if *is_plain && scalar::whole(written).is_some_and(is_short) => {
            Some(format!("{written} is {text}; for seconds write {written}s"))
        }
        Kind::Whole if written.starts_with('0') && written.bytes().all(|b| b.is_ascii_digit()) => {
            let decimal = written.trim_start_matches('0');
            let is_octal = !decimal.is_empty() && decimal != text;
            is_octal.then(|| {
                format!(
                    "{written} is the octal number {text}, as in etcd; write {text} or {decimal}"
                )
            })
        }
        Kind::Whole if has_thousands_point(written) && scalar::whole(written).is_some() => {
            let digits = written.replace('.', "");
            Some(format!(
                "{written} is {text}, as in etcd, because the point begins a fraction; write \
                 {text} or {digits}"
            ))
        }
        _ => None,
    }
}

/// Whether a number may have a point between its thousands, as in `50.000`.
fn has_thousands_point(written: &str) -> bool {
    let Some((before, after)) = written.split_once('.') else { return false };
    let is_digits = |text: &str| text.bytes().all(|byte| byte.is_ascii_digit());
    after.len() == 3 && is_digits(before) && is_digits(after)
}

/// Returns whether etcd reads the value as a number, or Helm has quoted a number. Quoted digits are
/// a text: they are decimal, even after a leading 0.
fn is_written_as_number(value: &Yaml) -> bool {
    let Yaml::Scalar(Scalar { text, is_plain }) = value else { return false };
    *is_plain || text.parse::<f64>().is_ok() && !text.bytes().all(|b| b.is_ascii_digit())
}

fn is_number(text: &str) -> bool {
    scalar::whole(text).is_some() || text.parse::<f64>().is_ok()
}

/// Formats a value on one line, for messages.
fn written(value: &Yaml) -> String {
    match value {
        Yaml::Scalar(scalar) => scalar.text.clone(),
        Yaml::List(items) => items.iter().map(written).collect::<Vec<_>>().join(","),
        Yaml::Section(_) => String::new(),
    }
}

#[cfg(test)]
mod tests;
