//! Flags: `--name value`, `--name=value`, and switches without a value.

use std::collections::BTreeMap;

/// The arguments that have not been read yet.
pub struct Args {
    words: Vec<String>,
    flags: BTreeMap<String, String>,
}

impl Args {
    /// Reads `arguments`; `switches` take no value.
    pub fn parse(
        arguments: impl Iterator<Item = String>,
        switches: &[&str],
    ) -> Result<Args, String> {
        let mut args = Args { words: Vec::new(), flags: BTreeMap::new() };
        let mut arguments = arguments;
        while let Some(argument) = arguments.next() {
            let Some(flag) = argument.strip_prefix("--") else {
                args.words.push(argument);
                continue;
            };
            let (name, value) = match flag.split_once('=') {
                Some((name, value)) => (name.to_owned(), value.to_owned()),
                None if switches.contains(&flag) => (flag.to_owned(), "true".to_owned()),
                None => {
                    let value = arguments.next();
                    (
                        flag.to_owned(),
                        value.ok_or_else(|| format!("--{flag} is unknown or needs a value"))?,
                    )
                }
            };
            args.flags.insert(name, value);
        }
        Ok(args)
    }

    /// The first word.
    pub fn command(&mut self) -> Option<String> {
        (!self.words.is_empty()).then(|| self.words.remove(0))
    }

    /// Whether a switch is on.
    pub fn flag(&mut self, name: &str) -> bool {
        self.flags.remove(name).is_some_and(|value| value == "true")
    }

    /// A flag's text.
    pub fn text(&mut self, name: &str, default: &str) -> String {
        self.flags.remove(name).unwrap_or_else(|| default.to_owned())
    }

    /// A flag's number.
    pub fn number(&mut self, name: &str, default: usize) -> Result<usize, String> {
        Ok(self.optional(name)?.map_or(default, |number| number as usize))
    }

    /// A flag's number, which must not be 0.
    pub fn count(&mut self, name: &str, default: usize) -> Result<usize, String> {
        match self.number(name, default)? {
            0 => Err(format!("--{name} is 0, and must be at least 1")),
            count => Ok(count),
        }
    }

    /// A flag's number, if it is given.
    pub fn optional(&mut self, name: &str) -> Result<Option<u64>, String> {
        let Some(text) = self.flags.remove(name) else { return Ok(None) };
        text.parse().map(Some).map_err(|_| format!("--{name} is {text:?}, not a number"))
    }

    /// A flag's number, perhaps with a fraction.
    pub fn real(&mut self, name: &str, default: f64) -> Result<f64, String> {
        let Some(text) = self.flags.remove(name) else { return Ok(default) };
        text.parse().map_err(|_| format!("--{name} is {text:?}, not a number"))
    }

    /// Returns an error if an argument was not read.
    pub fn finish(self) -> Result<(), String> {
        match (self.words.first(), self.flags.keys().next()) {
            (Some(word), _) => Err(format!("unexpected argument {word:?}")),
            (None, Some(flag)) => Err(format!("there is no flag --{flag} here")),
            (None, None) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_of_zero_is_refused() {
        let count =
            |flag: &str| Args::parse([flag.to_owned()].into_iter(), &[])?.count("rounds", 3);
        assert_eq!(count("--rounds=0"), Err("--rounds is 0, and must be at least 1".into()));
        assert_eq!(count("--rounds=1"), Ok(1));
        assert_eq!(count("compare"), Ok(3));
    }
}
