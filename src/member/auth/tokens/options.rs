//! The syntax of `--auth-token`: a type, then `,name=value` for each option.

use std::collections::BTreeMap;

use super::TokenOptionError;

pub(super) struct Options<'a> {
    pub(super) kind: &'a str,
    values: BTreeMap<&'a str, &'a str>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(option: &'a str) -> Result<Options<'a>, TokenOptionError> {
        let mut parts = option.split(',');
        let kind = parts.next().unwrap_or_default();
        let mut values = BTreeMap::new();
        for (part, number) in parts.zip(1..) {
            // Like etcd, refuses a value that contains `=`.
            let pair = part.split_once('=').filter(|(_, value)| !value.contains('='));
            let (name, value) = pair.ok_or_else(|| {
                // The text is not shown, because it may be a key.
                TokenOptionError(format!("option {number} is invalid; write name=value"))
            })?;
            let (name, value) = (name.trim(), value.trim());
            if values.insert(name, value).is_some() {
                return Err(TokenOptionError(format!("{name} is given twice; remove one")));
            }
        }
        Ok(Options { kind, values })
    }

    /// Returns the names of all options that are not `known`.
    pub(super) fn unknown(&self, known: &[&str]) -> Vec<&'a str> {
        self.values.keys().copied().filter(|name| !known.contains(name)).collect()
    }

    /// Removes an option. One without a value counts as not given.
    #[cfg(feature = "tls")]
    pub(super) fn take(&mut self, name: &str) -> Option<&'a str> {
        self.values.remove(name).filter(|value| !value.is_empty())
    }

    /// To be called after all known options were taken.
    pub(super) fn warn_of_unused(&self) {
        if !self.values.is_empty() {
            let keys: Vec<&str> = self.values.keys().copied().collect();
            tracing::warn!(?keys, "unknown options in --auth-token; correct or remove them");
        }
    }
}
