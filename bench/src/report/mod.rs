//! Collects results, and prints them as tables. This file has the text before and after
//! the tables.

pub mod figures;
pub mod latencies;
pub mod numbers;
pub mod outcome;
pub mod tables;

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::error::Failure;

/// The names of the two programs, and their positions in every pair.
pub const SIDES: [&str; 2] = ["etcd", "kvorum"];
pub const ETCD: usize = 0;
pub const KVORUM: usize = 1;

/// The text before the tables: the programs, the machine and the rounds.
pub fn header(programs: &[PathBuf; 2], (rounds, seconds): (usize, f64)) -> String {
    format!(
        "{}; the generator shares the machine. Medians of {rounds} rounds of {seconds} s; in \
         parentheses the lowest and the highest.\n",
        programs_and_machine(programs)
    )
}

/// The programs and the machine.
pub fn programs_and_machine(programs: &[PathBuf; 2]) -> String {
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

/// Prints the missed targets. With `assert`, a missed target is an error.
pub fn verdict(assert: bool, missed: &[String]) -> Result<(), Failure> {
    for target in missed {
        println!("missed: {target}");
    }
    if assert && !missed.is_empty() {
        return Err(format!("{} of the targets were missed", missed.len()).into());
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
    fn a_missed_target_is_an_error_only_if_asked_for() {
        let missed = ["slower".to_owned()];
        assert!(verdict(true, &missed).is_err());
        assert!(verdict(false, &missed).is_ok());
        assert!(verdict(true, &[]).is_ok());
    }
}
