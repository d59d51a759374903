//! Results for people.

pub mod figures;
pub mod latencies;
pub mod numbers;
pub mod outcome;
pub mod svg;
pub mod tables;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::Failure;

/// The names of the two programs, and their positions in every pair.
pub const SIDES: [&str; 2] = ["etcd", "kvorum"];
pub const ETCD: usize = 0;
pub const KVORUM: usize = 1;

/// What every table begins with: the programs, the machine, how it was measured.
pub fn header(programs: &[PathBuf; 2], (rounds, seconds): (usize, f64)) -> String {
    format!(
        "{}; the generator shares the machine. Medians of {rounds} rounds of {seconds} s; in \
         parentheses the lowest and the highest.\n",
        contestants(programs)
    )
}

/// The programs and the machine.
pub fn contestants(programs: &[PathBuf; 2]) -> String {
    let processor = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = processor.lines().find_map(|line| line.strip_prefix("model name"));
    let model =
        model.map_or("unknown processor", |model| model.trim_start_matches([' ', '\t', ':']));
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    let [etcd, kvorum] = programs.each_ref().map(|program| version(program));
    format!("{kvorum} against {etcd} on {processors} x {model}")
}

fn version(program: &Path) -> String {
    let output = Command::new(program).arg("--version").output();
    let text = output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned());
    let text = text.unwrap_or_default();
    product(&text).unwrap_or_else(|| format!("{} (unknown version)", program.display()))
}

/// The name and the version in the output of `--version`. kvorum prints etcd's version too.
fn product(text: &str) -> Option<String> {
    if let Some((_, rest)) = text.split_once("(kvorum ") {
        return Some(format!("kvorum {}", rest.split_once(',')?.0));
    }
    Some(format!("etcd {}", text.lines().next()?.strip_prefix("etcd Version: ")?))
}

/// Says which promises were not kept, and with `assert` ends with an error if one was not.
pub fn verdict(assert: bool, broken: &[String]) -> Result<(), Failure> {
    for promise in broken {
        println!("not kept: {promise}");
    }
    if assert && !broken.is_empty() {
        return Err(format!("{} of the promises were not kept", broken.len()).into());
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kvorum_is_not_named_by_etcds_version() {
        let named = |go: &str| product(&format!("etcd Version: 3.7.5\nGo Version: {go}\n"));
        assert_eq!(named("go1.26").as_deref(), Some("etcd 3.7.5"));
        assert_eq!(named("none (kvorum 0.1.0, Rust)").as_deref(), Some("kvorum 0.1.0"));
        assert_eq!(product(""), None);
    }

    #[test]
    fn a_broken_promise_is_an_error_only_if_asked_for() {
        let broken = ["slower".to_owned()];
        assert!(verdict(true, &broken).is_err());
        assert!(verdict(false, &broken).is_ok());
        assert!(verdict(true, &[]).is_ok());
    }
}
