//! Reads the arguments of a run of groups, and refuses those with which the run could not succeed.

#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::args::Args;
use crate::groups::{self, Baseline, COUNT_ROWS, Group, SLEEP_ROWS, Spec};
use crate::programs::{self, ETCD_OF_LIMITS, Product, Program};

/// The largest `--scale`. The data must fit into the quota of the servers.
const SCALE_MAX: f64 = 5.0;
const SWITCHES: [&str; 4] = ["assert", "help", "list", "no-etcd"];

/// The next step for a user who has no suitable etcd.
pub const HOW_TO_GET_ETCD: &str =
    "give --etcd PATH, or build etcd with `tests/judge/build.sh`, which needs Go";

/// What the arguments ask for.
pub enum Request {
    Help,
    List,
    Run(Box<Options>),
}

/// The groups and the flags of a run. The text of `--help` describes them.
pub struct Options {
    pub groups: Vec<&'static Spec>,
    pub assert: bool,
    pub etcd: Option<Program>,
    pub kvorum: Option<Program>,
    pub directory: Option<PathBuf>,
    pub rounds: Option<usize>,
    pub duration: Option<Duration>,
    pub scale: f64,
    pub before: Option<Program>,
    pub only: Vec<String>,
    pub seed: Option<usize>,
}

impl Request {
    /// Reads and checks `arguments`, and finds etcd.
    pub fn parse(arguments: &[String]) -> Result<Request, String> {
        let find_etcd = || programs::find_etcd(&std::env::var_os("PATH").unwrap_or_default());
        let request = Request::parse_with(arguments, find_etcd)?;
        if matches!(request, Request::Run(_)) && !cfg!(target_os = "linux") {
            return Err("the benchmarks read /proc; run them on Linux".to_owned());
        }
        Ok(request)
    }

    fn parse_with(
        arguments: &[String],
        find_etcd: impl FnOnce() -> Option<Program>,
    ) -> Result<Request, String> {
        let mut args = Args::parse(arguments, &SWITCHES)?;
        if args.switch("help") {
            return Ok(Request::Help);
        }
        if args.switch("list") {
            return Ok(Request::List);
        }
        let no_etcd = args.switch("no-etcd");
        let mut options = Options {
            groups: groups::select(&args.words(), &args.list("skip"))?,
            assert: args.switch("assert"),
            etcd: program(&mut args, "etcd")?,
            kvorum: kvorum(&mut args, "kvorum")?,
            directory: args.text("dir").map(PathBuf::from),
            rounds: args.count("rounds")?,
            duration: args.duration("seconds")?,
            scale: args.positive("scale", SCALE_MAX)?.unwrap_or(1.0),
            before: kvorum(&mut args, "before")?,
            only: args.list("only"),
            seed: args.number("seed")?,
        };
        args.finish()?;
        if no_etcd && options.etcd.is_some() {
            return Err("--etcd and --no-etcd exclude each other; give one".to_owned());
        }
        let needs_etcd = options.groups.iter().find(|spec| spec.baseline == Baseline::EtcdCompared);
        if let Some(spec) = needs_etcd
            && no_etcd
            && options.assert
        {
            return Err(format!("--assert compares {} with etcd; leave out --no-etcd", spec.name));
        }
        if !no_etcd && options.etcd.is_none() && options.wants_etcd() {
            options.etcd = find_etcd();
        }
        options.check_flags_of_groups()?;
        if options.assert {
            options.check_limits_apply()?;
        }
        Ok(Request::Run(Box::new(options)))
    }
}

impl Options {
    /// Whether a selected group measures etcd, if there is one.
    pub fn wants_etcd(&self) -> bool {
        let mut baselines = self.groups.iter().map(|spec| spec.baseline);
        baselines.any(|baseline| matches!(baseline, Baseline::EtcdShown | Baseline::EtcdCompared))
    }

    /// The program that a group measures beside kvorum.
    pub fn baseline(&self, spec: &Spec) -> Option<&Program> {
        match spec.baseline {
            Baseline::None => None,
            Baseline::EtcdShown | Baseline::EtcdCompared => self.etcd.as_ref(),
            Baseline::Before => self.before.as_ref(),
        }
    }

    /// Whether `--only` selects this row of [`Group::Count`].
    pub fn selects_row(&self, row: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|part| row.contains(part))
    }

    fn check_flags_of_groups(&self) -> Result<(), String> {
        let flags: [(&str, bool, &[Group]); 3] = [
            ("before", self.before.is_some(), &[Group::Count]),
            ("only", !self.only.is_empty(), &[Group::Count]),
            ("seed", self.seed.is_some(), &[Group::Failover]),
        ];
        for (flag, is_given, readers) in flags {
            if is_given && !self.groups.iter().any(|spec| readers.contains(&spec.group)) {
                let readers = groups::GROUPS.iter().filter(|spec| readers.contains(&spec.group));
                let names = groups::names(readers);
                return Err(format!("--{flag} applies only to {names}; name such a group"));
            }
        }
        let mut rows = COUNT_ROWS.to_vec();
        rows.extend(SLEEP_ROWS.iter().filter(|row| !COUNT_ROWS.contains(row)));
        for part in &self.only {
            if !rows.iter().any(|row| row.contains(part)) {
                return Err(format!("--only has {part:?}; choose from {}", rows.join("; ")));
            }
        }
        Ok(())
    }

    /// `--assert` must not pass for a limit that it cannot check, and should say so before the run.
    fn check_limits_apply(&self) -> Result<(), String> {
        if !self.groups.iter().any(|spec| spec.has_limits) {
            let names = groups::names(self.groups.iter().copied());
            return Err(format!("--assert has no limits to check in {names}; leave it out"));
        }
        for spec in &self.groups {
            let name = spec.name;
            match (spec.baseline, self.baseline(spec)) {
                (Baseline::Before, None) => {
                    return Err(format!(
                        "--assert compares {name} with another kvorum; give --before PATH, or \
                         --skip {name}"
                    ));
                }
                (Baseline::EtcdCompared, None) => {
                    return Err(format!("--assert compares {name} with etcd; {HOW_TO_GET_ETCD}"));
                }
                (Baseline::EtcdCompared, Some(etcd)) if !etcd.is_etcd_of_limits() => {
                    return Err(format!(
                        "--assert compares {name} with etcd {ETCD_OF_LIMITS}, not with {etcd}; \
                         {HOW_TO_GET_ETCD}"
                    ));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// The program that a flag names.
fn program(args: &mut Args, flag: &str) -> Result<Option<Program>, String> {
    let Some(path) = args.text(flag) else { return Ok(None) };
    match Program::at(Path::new(&path)) {
        Ok(program) => Ok(Some(program)),
        Err(error) => Err(format!("{error}; give --{flag} the path of a server's program")),
    }
}

/// As [`program`], for a flag that must name a kvorum.
fn kvorum(args: &mut Args, flag: &str) -> Result<Option<Program>, String> {
    match program(args, flag)? {
        Some(other) if other.product != Product::Kvorum => {
            Err(format!("--{flag} is {other}; give the path of a kvorum"))
        }
        kvorum => Ok(kvorum),
    }
}
