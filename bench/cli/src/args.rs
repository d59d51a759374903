//! Words and flags: `--name value`, `--name=value`, and switches without a value.

use std::collections::BTreeMap;
use std::time::Duration;

/// The largest number of seconds that a flag accepts: a day.
const SECONDS_MAX: f64 = 86_400.0;

/// The arguments that have not been read yet.
pub struct Args {
    words: Vec<String>,
    flags: BTreeMap<String, String>,
}

impl Args {
    /// Reads `arguments`; `switches` take no value.
    pub fn parse(arguments: &[String], switches: &[&str]) -> Result<Args, String> {
        let mut args = Args { words: Vec::new(), flags: BTreeMap::new() };
        let mut arguments = arguments.iter().peekable();
        while let Some(argument) = arguments.next() {
            let argument = if argument == "-h" { "--help" } else { argument };
            let Some(flag) = argument.strip_prefix("--") else {
                args.words.push(argument.to_owned());
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, _)) if switches.contains(&name) => {
                    return Err(format!("--{name} takes no value"));
                }
                Some(pair) => pair,
                None if switches.contains(&flag) => (flag, ""),
                None => match arguments.next_if(|value| !value.starts_with("--")) {
                    Some(value) => (flag, value.as_str()),
                    None => {
                        return Err(format!("--{flag} is unknown or needs a value; see --help"));
                    }
                },
            };
            if args.flags.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(format!("--{name} is given twice; give it once"));
            }
        }
        Ok(args)
    }

    /// The arguments that are not flags. Commas separate them too.
    pub fn words(&mut self) -> Vec<String> {
        split(&std::mem::take(&mut self.words).join(","))
    }

    /// Whether a switch is on.
    pub fn switch(&mut self, name: &str) -> bool {
        self.flags.remove(name).is_some()
    }

    /// A flag's text.
    pub fn text(&mut self, name: &str) -> Option<String> {
        self.flags.remove(name)
    }

    /// A flag's texts, which commas separate.
    pub fn list(&mut self, name: &str) -> Vec<String> {
        split(&self.text(name).unwrap_or_default())
    }

    /// A flag's whole number.
    pub fn number(&mut self, name: &str) -> Result<Option<usize>, String> {
        let Some(text) = self.text(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| format!("--{name} is {text:?}; give a whole number"))
    }

    /// A flag's whole number, which must not be 0.
    pub fn count(&mut self, name: &str) -> Result<Option<usize>, String> {
        match self.number(name)? {
            Some(0) => Err(format!("--{name} is 0, and must be at least 1")),
            count => Ok(count),
        }
    }

    /// A flag's number, which can have a fraction. It must be above 0 and at most `max`.
    pub fn positive(&mut self, name: &str, max: f64) -> Result<Option<f64>, String> {
        let Some(text) = self.text(name) else { return Ok(None) };
        match text.parse() {
            Ok(number) if number > 0.0 && number <= max => Ok(Some(number)),
            _ => Err(format!("--{name} is {text:?}; give a number above 0 and at most {max}")),
        }
    }

    /// A flag's time, in seconds.
    pub fn duration(&mut self, name: &str) -> Result<Option<Duration>, String> {
        Ok(self.positive(name, SECONDS_MAX)?.map(Duration::from_secs_f64))
    }

    /// Returns an error if an argument was not read.
    pub fn finish(self) -> Result<(), String> {
        if let Some(flag) = self.flags.keys().next() {
            return Err(format!("there is no flag --{flag} here; see --help"));
        }
        if let Some(word) = self.words.first() {
            return Err(format!("unexpected argument {word:?}; see --help"));
        }
        Ok(())
    }
}

/// The parts of `text` between its commas.
fn split(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}
