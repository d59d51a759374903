//! Looks up a name from the command line, the environment or a file: a current flag, a removed one,
//! or an ignored one.

use super::deprecated::{DEPRECATED, Deprecated, IGNORED, Meaning};
use super::flag::{Config, Flag};
use super::value::Kind;

/// A known name from the command line, the environment or a file.
#[derive(Clone, Copy)]
pub(super) enum Known {
    Flag(&'static Flag),
    Old(&'static Deprecated),
    Ignored(&'static str),
}

impl Known {
    pub(super) fn named(name: &str) -> Option<Known> {
        Flag::named(name)
            .map(Known::Flag)
            .or_else(|| DEPRECATED.iter().find(|old| old.name == name).map(Known::Old))
            .or_else(|| IGNORED.iter().find(|old| **old == name).map(|old| Known::Ignored(old)))
    }

    /// Returns the current name, or the old one if there is none.
    pub(super) fn name(self) -> &'static str {
        match self {
            Known::Flag(flag) => flag.name,
            Known::Old(Deprecated { meaning: Meaning::Flag(now), .. }) => now,
            Known::Old(old) => old.name,
            Known::Ignored(name) => name,
        }
    }

    /// Returns the type of its value.
    pub(super) fn kind(self) -> Kind {
        match self {
            Known::Flag(flag) => flag.kind(),
            Known::Old(old) => old.kind(),
            Known::Ignored(_) => Kind::Bool,
        }
    }

    /// Describes the allowed values, for error messages.
    pub(super) fn expected(self) -> String {
        match self {
            Known::Flag(flag @ Flag { field: Some(field), .. }) => {
                flag.expected(field(&mut Config::default()))
            }
            Known::Old(Deprecated { meaning: Meaning::Flag(now), .. }) => {
                Flag::named(now).map(|flag| Known::Flag(flag).expected()).unwrap_or_default()
            }
            _ => "a single value".to_owned(),
        }
    }
}
