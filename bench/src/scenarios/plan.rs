//! The flags of `compare`: the programs, the time of a run, the sizes, and the parts to
//! run.

use std::path::Path;
use std::time::Duration;

use crate::args::Args;
use crate::error::Failure;
use crate::load::workload::{self, Kind, Load};
use crate::report::figures::Figures;
use crate::scenarios::options::Options;
use crate::servers::server::Server;

/// Idle time before the memory of a server is measured.
pub const SETTLING: Duration = Duration::from_secs(1);
/// The largest `--scale`. The data must fit into the quota of the servers.
const SCALE_MAX: f64 = 5.0;

/// The flags that all parts share.
pub struct Plan {
    pub options: Options,
    /// How long one run takes.
    pub duration: Duration,
    /// The factor for all sizes.
    scale: f64,
}

impl Plan {
    /// Reads its flags from `args`.
    pub fn from(args: &mut Args, default_seconds: f64) -> Result<Plan, Failure> {
        let duration = Duration::try_from_secs_f64(args.real("seconds", default_seconds)?).ok();
        let duration =
            duration.filter(|time| !time.is_zero()).ok_or("--seconds must be above 0")?;
        let scale = args.real("scale", 1.0)?;
        if !(scale > 0.0 && scale <= SCALE_MAX) {
            return Err(format!("--scale must be above 0 and at most {SCALE_MAX}").into());
        }
        Ok(Plan { options: Options::from(args)?, duration, scale })
    }

    /// A size, multiplied by `--scale`.
    pub fn scaled(&self, size: usize) -> usize {
        ((size as f64 * self.scale).round() as usize).max(1)
    }

    /// A warning for the results, unless the sizes are the usual ones.
    pub fn trial(&self) -> Option<String> {
        (self.scale != 1.0).then(|| format!("A trial with {} times the usual sizes.", self.scale))
    }

    /// The program of a side.
    pub fn program(&self, side: usize) -> &Path {
        &self.options.programs[side]
    }

    /// Starts an empty server.
    pub async fn server(&self, side: usize) -> Result<Server, Failure> {
        self.server_with(side, &[]).await
    }

    /// Starts an empty server with more flags.
    pub async fn server_with(&self, side: usize, flags: &[&str]) -> Result<Server, Failure> {
        Server::start_with(self.program(side), &self.options.directory, flags, None).await
    }

    /// The usual run, with ten clients on each connection.
    pub fn load(&self, endpoint: &str, kind: Kind, clients: usize) -> Load {
        Load::new(endpoint, kind, clients, self.duration)
    }
}

/// Those of `all` that `--only` names and `--skip` does not. Both are lists of names or parts of names.
pub fn select<T: Copy>(
    args: &mut Args,
    all: &[T],
    name: fn(T) -> &'static str,
) -> Result<Vec<T>, String> {
    let names: Vec<&str> = all.iter().copied().map(name).collect();
    let mut list = |flag| {
        let text = args.text(flag, "");
        let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
        let check = |word: &str| match names.iter().any(|name| name.contains(word)) {
            true => Ok(word.to_owned()),
            false => Err(format!("--{flag} has {word:?}; choose from {}", names.join(", "))),
        };
        words.map(check).collect::<Result<Vec<_>, _>>()
    };
    let (only, skip) = (list("only")?, list("skip")?);
    let has = |words: &[String], one: T| words.iter().any(|word| name(one).contains(word));
    let wanted = |one: &T| (only.is_empty() || has(&only, *one)) && !has(&skip, *one);
    let selected: Vec<T> = all.iter().copied().filter(wanted).collect();
    if selected.is_empty() {
        return Err("--skip leaves nothing to measure".to_owned());
    }
    Ok(selected)
}

/// Runs each load, and records its result.
pub async fn run_all(
    server: &Server,
    runs: &[(&'static str, Load)],
    figures: &mut Figures,
) -> Result<(), Failure> {
    for (name, load) in runs {
        let outcome = workload::run(load, &[server.pid()]).await;
        figures.run(name, outcome.map_err(|error| format!("{name}: {error}"))?)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parts_are_selected_by_lists_of_names() {
        let selected = |line: &str| {
            let mut args = Args::parse(line.split_whitespace().map(str::to_owned), &[])?;
            select(&mut args, &["put", "small", "large"], |name| name)
        };
        assert_eq!(selected(""), Ok(vec!["put", "small", "large"]));
        assert_eq!(selected("--only lar,put"), Ok(vec!["put", "large"]));
        assert_eq!(selected("--skip put"), Ok(vec!["small", "large"]));
        assert!(selected("--only put,huge").is_err());
        assert!(selected("--only put --skip put").is_err());
    }
}
