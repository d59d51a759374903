//! `--log-rotation-config-json`: when the log file is rotated, and which old files are kept.
//!
//! The fields are those of lumberjack, the Go package that rotates etcd's log. As in Go, the case
//! of their names does not matter, and unknown fields are ignored.

use serde_json::{Map, Value};

use super::flag::Config;

/// Used for `"maxsize": 0`, in MiB.
const DEFAULT_MAX_SIZE: u64 = 100;

/// When the log file is rotated, and which old files are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogRotation {
    /// A line that would make the file larger than this begins a new one.
    pub max_bytes: u64,
    /// Old files are removed after this many days; 0 means never.
    pub max_age_days: u64,
    /// Number of old files to keep; 0 means all.
    pub max_backups: u64,
    /// The names of old files have the local time instead of UTC.
    pub local_time: bool,
    /// Compress old files with gzip.
    pub compress: bool,
}

impl Config {
    /// How to rotate the log file, or `None` without `--enable-log-rotation`. The error says why
    /// `--log-rotation-config-json` is invalid.
    pub fn log_rotation(&self) -> Result<Option<LogRotation>, String> {
        self.enable_log_rotation.then(|| parse(&self.log_rotation_config_json)).transpose()
    }
}

fn parse(text: &str) -> Result<LogRotation, String> {
    let fields: Value = serde_json::from_str(text)
        .map_err(|error| format!("improperly formatted log rotation config: {error}"))?;
    let fields = match fields {
        Value::Object(fields) => fields,
        Value::Null => Map::new(),
        other => return Err(format!("invalid log rotation config: {other} is not an object")),
    };
    let mut max_size = 0;
    let mut rotation = LogRotation {
        max_bytes: 0,
        max_age_days: 0,
        max_backups: 0,
        local_time: false,
        compress: false,
    };
    for (name, value) in fields.iter().filter(|(_, value)| !value.is_null()) {
        let invalid = |type_name| {
            format!("invalid log rotation config: {name} must be {type_name}, and is {value}")
        };
        // A negative number is no limit, as 0 is.
        let number = || match value.as_i64() {
            Some(number) => Ok(u64::try_from(number).unwrap_or(0)),
            None => Err(invalid("a whole number")),
        };
        let truth = || value.as_bool().ok_or_else(|| invalid("true or false"));
        match name.to_ascii_lowercase().as_str() {
            "maxsize" => max_size = number()?,
            "maxage" => rotation.max_age_days = number()?,
            "maxbackups" => rotation.max_backups = number()?,
            "localtime" => rotation.local_time = truth()?,
            "compress" => rotation.compress = truth()?,
            _ => {}
        }
    }
    let max_size = if max_size == 0 { DEFAULT_MAX_SIZE } else { max_size };
    rotation.max_bytes = max_size.saturating_mul(1 << 20);
    Ok(rotation)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_lumberjacks() {
        let default = parse(&Config::default().log_rotation_config_json).unwrap();
        let expected = LogRotation {
            max_bytes: 100 << 20,
            max_age_days: 0,
            max_backups: 0,
            local_time: false,
            compress: false,
        };
        assert_eq!(default, expected);
        for text in ["{}", "null", r#"{"maxsize": 0, "maxage": null, "maxbackups": -1, "x": 1}"#] {
            assert_eq!(parse(text), Ok(expected), "{text}");
        }
        let text = r#"{"maxsize":1,"MaxAge":2,"maxbackups":3,"localtime":true,"compress":true}"#;
        let all = LogRotation {
            max_bytes: 1 << 20,
            max_age_days: 2,
            max_backups: 3,
            local_time: true,
            compress: true,
        };
        assert_eq!(parse(text), Ok(all));
    }

    #[test]
    fn a_mistake_is_told_as_etcd_tells_it() {
        for text in ["", "{", "{maxsize: 1}", "{} {}"] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with("improperly formatted log rotation config: "), "{error}");
        }
        for text in ["[]", "7", r#"{"maxsize":"1"}"#, r#"{"maxage":1.5}"#, r#"{"compress":1}"#] {
            let error = parse(text).unwrap_err();
            assert!(error.starts_with("invalid log rotation config: "), "{error}");
        }
    }
}
