//! Checks a [`Config`].
//!
//! If etcd refuses a configuration, the error has etcd's text. All checks run, even after an error.

mod cluster;
mod ignored;
mod tls;

use std::collections::BTreeMap;

use super::duration;
use super::effective::MIN_WATCH_PROGRESS_INTERVAL;
use super::features::Gate;
use super::flag::{self, Config, Effect, Flag};
use super::report::{ConfigErrors, Notice, Origin, Problem, Warnings};
use super::secrets::shown;
use super::value::{AutoCompactionMode, LogOutput};

/// A quota above this size causes a warning.
const LARGE_QUOTA_BYTES: i64 = 8 << 30;
/// A request limit above this size causes a warning.
const LARGE_REQUEST_BYTES: u64 = 10 << 20;
const MAX_ELECTION_TIMEOUT_MS: u64 = 50_000;
/// All spans.
const MAX_SAMPLING_RATE: u64 = 1_000_000;

impl Config {
    /// Runs all checks that do not need access to the machine.
    ///
    /// The warnings are for the log. The errors are complete, not only the first.
    pub fn validate(&self) -> Result<Warnings, ConfigErrors> {
        self.validate_from(&BTreeMap::new(), false)
    }

    /// Like [`Config::validate`], with the origin of each value. Includes
    /// [`Config::validate_new_member`] if the member is new.
    pub(super) fn validate_from(
        &self,
        origins: &BTreeMap<&'static str, Origin>,
        is_new: bool,
    ) -> Result<Warnings, ConfigErrors> {
        let mut check = Check::new(self, origins);
        check.effects();
        check.listeners();
        check.advertised();
        check.cluster();
        check.timing();
        check.limits();
        check.compaction();
        check.tls();
        check.logging();
        check.distributed_tracing();
        check.features();
        check.ignored();
        if is_new {
            check.new_member();
        }
        check.conclude()
    }

    /// Checks `--initial-cluster` and `--initial-cluster-state`, which only matter if the data
    /// directory has no member yet. [`parse`](super::parse()) has already done this for the
    /// configurations that it returns.
    pub fn validate_new_member(&self) -> Result<(), ConfigErrors> {
        let origins = BTreeMap::new();
        let mut check = Check::new(self, &origins);
        check.new_member();
        check.conclude().map(drop)
    }
}

struct Check<'a> {
    config: &'a Config,
    /// A second copy, because the table accesses fields by `&mut`.
    scratch: Config,
    defaults: Config,
    origins: &'a BTreeMap<&'static str, Origin>,
    problems: Vec<Problem>,
    notices: Vec<Notice>,
}

impl<'a> Check<'a> {
    fn new(config: &'a Config, origins: &'a BTreeMap<&'static str, Origin>) -> Check<'a> {
        let (scratch, defaults) = (config.clone(), Config::default());
        Check { config, scratch, defaults, origins, problems: Vec::new(), notices: Vec::new() }
    }

    fn conclude(self) -> Result<Warnings, ConfigErrors> {
        if self.problems.is_empty() {
            Ok(self.notices)
        } else {
            Err(ConfigErrors { problems: self.problems })
        }
    }

    /// The value of a flag for a message, and whether it differs from the default.
    fn value(&mut self, name: &str) -> (String, bool) {
        let text = |config: &mut Config| {
            Flag::named(name).map(|flag| flag.text(config)).unwrap_or_default()
        };
        let (value, default) = (text(&mut self.scratch), text(&mut self.defaults));
        (shown(name, &value), value != default)
    }

    fn has_warning(&self, name: &str) -> bool {
        let is_about =
            |notice: &Notice| matches!(notice, Notice::Advice { flag, .. } if flag == name);
        self.notices.iter().any(is_about)
    }

    fn problem(&mut self, name: &'static str, message: impl Into<String>, fix: impl Into<String>) {
        let (value, is_set) = self.value(name);
        let origin = match self.origins.get(name) {
            Some(origin) => origin.clone(),
            None if is_set => Origin::Program,
            None => Origin::Default,
        };
        self.problems.push(Problem {
            flag: name.to_owned(),
            value,
            origin,
            message: message.into(),
            fix: fix.into(),
        });
    }

    fn warn(&mut self, name: &'static str, message: impl Into<String>) {
        self.notices.push(Notice::Advice {
            warning: true,
            flag: name.to_owned(),
            message: message.into(),
        });
    }

    /// Reports flags that differ from the default and have no effect.
    fn effects(&mut self) {
        for flag in flag::FLAGS {
            let value = flag.text(&mut self.scratch);
            if value == flag.text(&mut self.defaults) {
                continue;
            }
            match flag.effect {
                Effect::Works if flag.name == "feature-gates" => self.gates(),
                Effect::Works => {}
                Effect::Nothing(reason) => {
                    self.notices.push(Notice::NoEffect {
                        flag: flag.name.to_owned(),
                        value,
                        reason: reason.to_owned(),
                    });
                }
            }
        }
    }

    /// Reports gates that differ from the default and have no effect in this server.
    fn gates(&mut self) {
        let gates = &self.config.feature_gates;
        for gate in Gate::ALL {
            let enabled = gates.enabled(*gate);
            if let (Some(reason), true) = (gate.idle(), enabled != gate.default_state()) {
                self.notices.push(Notice::NoEffect {
                    flag: "feature-gates".to_owned(),
                    value: format!("{}={enabled}", gate.name()),
                    reason: reason.to_owned(),
                });
            }
        }
    }

    fn timing(&mut self) {
        let (heartbeat, election) = (self.config.heartbeat_interval, self.config.election_timeout);
        if heartbeat == 0 {
            self.problem(
                "heartbeat-interval",
                "--heartbeat-interval must be >0 (set to 0ms)",
                "use the default, 100",
            );
        }
        if election == 0 {
            self.problem(
                "election-timeout",
                "--election-timeout must be >0 (set to 0ms)",
                "use the default, 1000",
            );
        } else if heartbeat.saturating_mul(5) > election {
            self.problem(
                "election-timeout",
                format!("--election-timeout[{election}ms] should be at least as 5 times as --heartbeat-interval[{heartbeat}ms]"),
                format!("raise --election-timeout to {} or more, or lower --heartbeat-interval", heartbeat.saturating_mul(5)),
            );
        }
        if election > MAX_ELECTION_TIMEOUT_MS {
            self.problem(
                "election-timeout",
                format!("--election-timeout[{election}ms] is too long, and should be set less than {MAX_ELECTION_TIMEOUT_MS}ms"),
                format!("lower --election-timeout to {MAX_ELECTION_TIMEOUT_MS} or less; it is in milliseconds"),
            );
        }
        if self.config.compact_hash_check_time.is_zero() {
            self.problem(
                "compact-hash-check-time",
                "--compact-hash-check-time must be >0 (set to 0s)",
                "use the default, 1m",
            );
        }
        let progress = self.config.watch_progress_notify_interval;
        if !progress.is_zero() && progress < MIN_WATCH_PROGRESS_INTERVAL {
            self.warn(
                "watch-progress-notify-interval",
                format!(
                    "watch progress interval {} is too short, using 100ms",
                    duration::format(progress)
                ),
            );
        }
    }

    fn limits(&mut self) {
        if self.config.quota_backend_bytes > LARGE_QUOTA_BYTES {
            self.warn(
                "quota-backend-bytes",
                "quota exceeds the maximum value of 8 GiB that is recommended",
            );
        }
        if self.config.max_request_bytes > LARGE_REQUEST_BYTES {
            self.warn("max-request-bytes", "exceeded recommended request limit of 10 MiB");
        }
        if self.config.unsafe_no_fsync {
            self.warn(
                "unsafe-no-fsync",
                "fsync is disabled: a power failure or a crash of the machine can lose data; \
                 remove --unsafe-no-fsync in production",
            );
        }
    }

    fn compaction(&mut self) {
        if let Err(message) = self.config.auto_compaction() {
            let fix = match self.config.auto_compaction_mode {
                AutoCompactionMode::Periodic => {
                    "use a number of hours, or a duration such as 30m or 2h; 0 disables \
                     auto-compaction"
                }
                AutoCompactionMode::Revision => {
                    "use a number of revisions such as 10000, or set \
                     --auto-compaction-mode=periodic; 0 disables auto-compaction"
                }
            };
            self.problem("auto-compaction-retention", message, fix);
        }
        let gates = &self.config.feature_gates;
        let checkpoint = gates.enabled(Gate::LeaseCheckpoint);
        if gates.enabled(Gate::LeaseCheckpointPersist) && !checkpoint {
            self.problem(
                "feature-gates",
                "enabling feature gate LeaseCheckpointPersist requires enabling feature gate LeaseCheckpoint",
                "add LeaseCheckpoint=true",
            );
        }
    }

    fn logging(&mut self) {
        match self.config.logger.as_str() {
            "zap" => {}
            "capnslog" => {
                self.problem("logger", "--logger=capnslog is removed in v3.5", "remove --logger")
            }
            other => {
                let message = format!("unknown logger option {other:?}");
                self.problem("logger", message, "remove --logger");
            }
        }
        let outputs = &self.config.log_outputs;
        if outputs.len() > 1 && outputs.contains(&LogOutput::Default) {
            self.problem(
                "log-outputs",
                "multi logoutput for \"default\" is not supported yet",
                "write stderr instead of default",
            );
        }
        if outputs.len() > 1 && outputs.contains(&LogOutput::Journal) {
            self.problem(
                "log-outputs",
                "running with systemd/journal but other '--log-outputs' values are configured",
                "write stderr instead of systemd/journal; systemd connects it to the journal",
            );
        }
        if self.config.enable_log_rotation {
            self.log_rotation();
        }
    }

    fn distributed_tracing(&mut self) {
        let rate = self.config.distributed_tracing_sampling_rate;
        if self.config.enable_distributed_tracing && rate > MAX_SAMPLING_RATE {
            self.problem(
                "distributed-tracing-sampling-rate",
                "distributed tracing configurition is not valid: (tracing sampling rate must be less than 1000000)",
                "use 1000000 for all requests",
            );
        }
    }

    /// Refuses settings for parts of the server that are not compiled in. TLS is checked when its files
    /// are loaded.
    fn features(&mut self) {
        let config = self.config;
        let parts = [
            (
                "discovery-srv",
                !config.discovery_srv.is_empty(),
                "discovery",
                cfg!(feature = "discovery"),
            ),
            (
                "enable-distributed-tracing",
                config.enable_distributed_tracing,
                "distributed-tracing",
                cfg!(feature = "distributed-tracing"),
            ),
        ];
        for (flag, is_set, feature, is_built) in parts {
            if is_set && !is_built {
                self.problem(
                    flag,
                    format!("this program was built without kvorum's feature `{feature}`"),
                    "add the feature in Cargo.toml, or remove the setting",
                );
            }
        }
    }

    fn log_rotation(&mut self) {
        let outputs = &self.config.log_outputs;
        // etcd takes the journal for a file here, and two outputs without a file for correct.
        let is_file =
            |output: &&LogOutput| matches!(output, LogOutput::File(_) | LogOutput::Journal);
        let files = outputs.iter().filter(is_file).count();
        if files > 1 || (files == 0 && outputs.len() <= 1) {
            self.problem(
                "log-outputs",
                "--log-outputs requires a single file path when --log-rotate-config-json is defined",
                "name one file in --log-outputs, or remove --enable-log-rotation",
            );
        }
        if let Err(message) = self.config.log_rotation() {
            let fix = "write it like the default, which --help shows";
            self.problem("log-rotation-config-json", message, fix);
        }
    }
}
