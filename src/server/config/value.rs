//! Parses and formats the values of flags. Each type of a [`Config`](super::Config) field has one
//! implementation.
//!
//! All values are parsed from text. `config::file` converts the values of a configuration file to
//! text according to their [`Kind`]. An error that Go's `flag` package reports while parsing is
//! [`Invalid::Syntax`] (usage text, exit code 2). An error that etcd reports later is
//! [`Invalid::Rule`] (exit code 1).

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use super::features::{FeatureGates, Gate};
use super::tidy::{items, parse_bool};
use super::url::{self, Url};
use super::{duration, go_number, tidy};

/// Why a value is invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Invalid {
    /// The value does not have the flag's type.
    Syntax(String),
    /// The value has the right type, but is not allowed.
    Rule(String),
}

impl Invalid {
    pub(crate) fn message(&self) -> &str {
        match self {
            Invalid::Syntax(message) | Invalid::Rule(message) => message,
        }
    }
}

/// The type of a flag's value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// `--flag` alone means `--flag=true`.
    Bool,
    Whole,
    /// A configuration file may also have an integer number of nanoseconds.
    Duration,
    Text,
    Path,
    /// Comma-separated. A configuration file may also have a YAML list.
    List,
}

impl Kind {
    /// Describes the values of this type, for error messages.
    fn expected(self) -> &'static str {
        match self {
            Kind::Bool => "true or false",
            Kind::Whole => "a whole number, 0 or more",
            Kind::Duration => {
                "a duration such as 300ms, 5s or 1h30m (in a file also integer nanoseconds)"
            }
            Kind::Text => "a text",
            Kind::Path => "a path",
            Kind::List => "a comma-separated list",
        }
    }
}

/// A field of the configuration that the parser can set.
pub(crate) trait Value {
    /// Sets the field from the text of a command line or environment variable. On error the field
    /// does not change.
    fn set(&mut self, text: &str) -> Result<(), Invalid>;

    /// Returns the value in the syntax of [`Value::set`].
    fn text(&self) -> String;

    /// Describes the allowed values, for error messages.
    fn expected(&self) -> String {
        self.kind().expected().to_owned()
    }

    /// Returns the type of the value.
    fn kind(&self) -> Kind {
        Kind::Text
    }

    /// Returns the allowed values, if there are only a few.
    fn words(&self) -> Option<&'static [&'static str]> {
        None
    }
}

impl Value for bool {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        *self = parse_bool(text).ok_or_else(|| Invalid::Syntax("parse error".to_owned()))?;
        Ok(())
    }
    fn text(&self) -> String {
        self.to_string()
    }
    fn kind(&self) -> Kind {
        Kind::Bool
    }
}

impl Value for String {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        text.clone_into(self);
        Ok(())
    }
    fn text(&self) -> String {
        self.clone()
    }
}

impl Value for u64 {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        *self = go_number::unsigned(text, u64::MAX)
            .map_err(|kind| Invalid::Syntax(kind.flag_text().to_owned()))?;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Whole
    }
    fn text(&self) -> String {
        self.to_string()
    }
}

impl Value for Option<u64> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        if text.is_empty() {
            *self = None;
            return Ok(());
        }
        let mut number = 0_u64;
        number.set(text)?;
        *self = Some(number);
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Whole
    }
    fn text(&self) -> String {
        self.map(|number| number.to_string()).unwrap_or_default()
    }
}

impl Value for u32 {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        let number = go_number::unsigned(text, u64::from(u32::MAX)).map_err(|kind| {
            Invalid::Syntax(format!("strconv.ParseUint: parsing {text:?}: {}", kind.strconv_text()))
        })?;
        *self =
            u32::try_from(number).map_err(|_| Invalid::Syntax("value out of range".to_owned()))?;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Whole
    }
    fn text(&self) -> String {
        self.to_string()
    }
    fn expected(&self) -> String {
        format!("a whole number from 0 to {}", u32::MAX)
    }
}

impl Value for i64 {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        *self =
            go_number::signed(text).map_err(|kind| Invalid::Syntax(kind.flag_text().to_owned()))?;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Whole
    }
    fn text(&self) -> String {
        self.to_string()
    }
    fn expected(&self) -> String {
        "a whole number".to_owned()
    }
}

impl Value for Duration {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        // Go's flag package only reports "parse error". This reason is more helpful.
        *self = duration::parse(text).map_err(Invalid::Syntax)?;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Duration
    }
    fn text(&self) -> String {
        duration::format(*self)
    }
}

impl Value for PathBuf {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        *self = PathBuf::from(text);
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Path
    }
    fn text(&self) -> String {
        self.to_string_lossy().into_owned()
    }
}

impl Value for Option<PathBuf> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        *self = (!text.is_empty()).then(|| PathBuf::from(text));
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::Path
    }
    fn text(&self) -> String {
        self.as_ref().map(|path| path.to_string_lossy().into_owned()).unwrap_or_default()
    }
}

impl Value for Vec<String> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        let list: Vec<String> = items(text).map(str::to_owned).collect();
        // An empty allow list admits everyone.
        if list.is_empty() && !text.is_empty() {
            return Err(Invalid::Syntax("the list has no items".to_owned()));
        }
        *self = list;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::List
    }
    fn text(&self) -> String {
        self.join(",")
    }
}

impl Value for Vec<Url> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        // For etcd an empty list means the default, not "none".
        if !text.is_empty() {
            *self = url::parse_list(text).map_err(Invalid::Syntax)?;
        }
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::List
    }
    fn text(&self) -> String {
        url::join(self)
    }
    fn expected(&self) -> String {
        "comma-separated URLs such as http://10.0.0.1:2379, https://10.0.0.1:2379 or unix:///run/etcd.sock".to_owned()
    }
}

/// Members with their peer URLs: `n1=http://10.0.0.1:2380,n2=http://10.0.0.2:2380`.
impl Value for BTreeMap<String, Vec<Url>> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for item in items(text) {
            let (name, peer_url) = item.split_once('=').unwrap_or((item, ""));
            let peer_url: Url = tidy::strip(peer_url)
                .parse()
                .map_err(|error: url::InvalidUrl| Invalid::Rule(error.into()))?;
            members.entry(tidy::strip(name).to_owned()).or_default().push(peer_url);
        }
        for urls in members.values_mut() {
            urls.sort();
        }
        *self = members;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::List
    }
    fn text(&self) -> String {
        let pairs = self
            .iter()
            .flat_map(|(name, urls)| urls.iter().map(move |url| format!("{name}={url}")));
        pairs.collect::<Vec<_>>().join(",")
    }
    fn expected(&self) -> String {
        "name=peer-url pairs separated by commas, such as n1=http://10.0.0.1:2380".to_owned()
    }
}

impl Value for FeatureGates {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        self.merge(text).map_err(Invalid::Syntax)
    }
    fn kind(&self) -> Kind {
        Kind::List
    }
    fn text(&self) -> String {
        self.to_string()
    }
    fn expected(&self) -> String {
        let names: Vec<&str> = Gate::ALL.iter().map(|gate| gate.name()).collect();
        format!("Gate=true or Gate=false separated by commas; gates: {}", names.join(", "))
    }
}

/// Declares a type with a few named values. `$refuse` returns the error for other values.
macro_rules! choices {
    ($(#[doc = $doc:literal])+ $name:ident, $refuse:expr;
     $($(#[doc = $choice_doc:literal])+ $choice:ident = $text:literal $(| $alias:literal)*,)+) => {
        $(#[doc = $doc])+
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum $name { $($(#[doc = $choice_doc])+ $choice,)+ }

        impl $name {
            /// Returns the value as written in flags.
            pub fn as_str(self) -> &'static str {
                match self { $($name::$choice => $text,)+ }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(self.as_str())
            }
        }

        impl Value for $name {
            fn set(&mut self, text: &str) -> Result<(), Invalid> {
                *self = match text {
                    $($text $(| $alias)* => $name::$choice,)+
                    _ => {
                        let refuse: fn(&str) -> Invalid = $refuse;
                        return Err(refuse(text));
                    }
                };
                Ok(())
            }
            fn text(&self) -> String {
                self.as_str().to_owned()
            }
            fn expected(&self) -> String {
                [$($text,)+].join(" or ")
            }
            fn words(&self) -> Option<&'static [&'static str]> {
                Some(&[$($text,)+])
            }
        }
    };
}

choices! {
    /// `--initial-cluster-state`.
    ClusterState, |_| Invalid::Syntax("invalid value".to_owned());
    /// Creates a new cluster.
    New = "new",
    /// Joins an existing cluster.
    Existing = "existing",
    /// Joins the cluster of the other members if they have one, and creates it if none of them has data.
    Auto = "auto",
}

choices! {
    /// `--auto-compaction-mode`: the meaning of `--auto-compaction-retention`.
    AutoCompactionMode, |text| Invalid::Rule(match text {
        "" => "undefined auto-compaction-mode".to_owned(),
        text => format!("unknown auto-compaction-mode {text:?}"),
    });
    /// Keep the history of a period.
    Periodic = "periodic",
    /// Keep a number of revisions.
    Revision = "revision",
}

choices! {
    /// `--tls-min-version`.
    TlsVersion, |text| {
        Invalid::Rule(format!("unexpected TLS version {text:?} (must be one of: TLS1.2, TLS1.3)"))
    };
    /// TLS 1.2.
    Tls12 = "TLS1.2" | "",
    /// TLS 1.3.
    Tls13 = "TLS1.3",
}

impl Value for Option<TlsVersion> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        let mut version = TlsVersion::Tls12;
        version.set(text)?;
        *self = (!text.is_empty()).then_some(version);
        Ok(())
    }
    fn text(&self) -> String {
        self.map(|version| version.text()).unwrap_or_default()
    }
    fn expected(&self) -> String {
        "TLS1.2 or TLS1.3, or empty for the highest supported version".to_owned()
    }
    fn words(&self) -> Option<&'static [&'static str]> {
        TlsVersion::Tls12.words()
    }
}

choices! {
    /// `--metrics`.
    MetricsLevel, |text| Invalid::Rule(format!("unknown metrics level {text:?}"));
    /// The standard metrics.
    Basic = "basic" | "",
    /// Also histograms for every gRPC method.
    Extensive = "extensive",
}

choices! {
    /// `--log-level`. The levels above `error` log the same as `error`.
    LogLevel, |text| Invalid::Rule(format!("unrecognized level: {text:?}"));
    /// All messages.
    Debug = "debug" | "DEBUG",
    /// Normal operation.
    Info = "info" | "INFO" | "",
    /// Possible problems.
    Warn = "warn" | "WARN" | "warning" | "WARNING",
    /// Failures.
    Error = "error" | "ERROR",
    /// Same as `error`.
    DPanic = "dpanic" | "DPANIC",
    /// Same as `error`.
    Panic = "panic" | "PANIC",
    /// Same as `error`.
    Fatal = "fatal" | "FATAL",
}

choices! {
    /// `--log-format`.
    LogFormat, |text| Invalid::Rule(format!("unknown log format: {text}, supported values json, console"));
    /// One JSON object per line.
    Json = "json" | "",
    /// Tab-separated text for people.
    Console = "console",
}

/// One target of `--log-outputs`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogOutput {
    /// Standard error.
    Default,
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// Standard error, which systemd connects to its journal.
    Journal,
    /// Appends to a file.
    File(PathBuf),
}

impl LogOutput {
    fn text(&self) -> String {
        match self {
            LogOutput::Default => "default".to_owned(),
            LogOutput::Stderr => "stderr".to_owned(),
            LogOutput::Stdout => "stdout".to_owned(),
            LogOutput::Journal => "systemd/journal".to_owned(),
            LogOutput::File(path) => path.to_string_lossy().into_owned(),
        }
    }
}

impl Value for Vec<LogOutput> {
    fn set(&mut self, text: &str) -> Result<(), Invalid> {
        let mut outputs: Vec<LogOutput> = items(text)
            .map(|item| match item {
                "default" => LogOutput::Default,
                "stderr" => LogOutput::Stderr,
                "stdout" => LogOutput::Stdout,
                "systemd/journal" => LogOutput::Journal,
                path => LogOutput::File(PathBuf::from(path)),
            })
            .collect();
        outputs.sort();
        outputs.dedup();
        if outputs.is_empty() {
            outputs.push(LogOutput::Default);
        }
        *self = outputs;
        Ok(())
    }
    fn kind(&self) -> Kind {
        Kind::List
    }
    fn text(&self) -> String {
        self.iter().map(LogOutput::text).collect::<Vec<_>>().join(",")
    }
    fn expected(&self) -> String {
        "default, or stderr, stdout, systemd/journal and file paths separated by commas".to_owned()
    }
}
