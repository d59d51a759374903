//! kvorum's own service for `kvorum top`.

use super::call::{Method, forward};

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Measure" => forward!(measure),
        _ => return None,
    })
}
