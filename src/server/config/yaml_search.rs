//! Searches YAML of any structure, such as a manifest of Kubernetes. `yaml` reads only what a configuration needs.

use saphyr_parser::{Event, Parser, ScanError};

/// Whether `is_it` accepts a scalar. It gets the top-level keys of the document so far, in lower case, and the
/// scalar unless that is the last of these keys.
pub fn find_scalar(
    text: &str,
    mut is_it: impl FnMut(&[String], Option<&str>) -> bool,
) -> Result<bool, ScanError> {
    let (mut keys, mut depth, mut is_key) = (Vec::new(), 0, false);
    for event in Parser::new_from_str(text) {
        match event?.0 {
            Event::DocumentStart(_) => keys.clear(),
            Event::MappingStart(..) | Event::SequenceStart(..) => {
                (depth, is_key) = (depth + 1, depth == 0)
            }
            Event::MappingEnd | Event::SequenceEnd => (depth, is_key) = (depth - 1, depth == 2),
            Event::Alias(_) => is_key = depth == 1 && !is_key,
            Event::Scalar(scalar, ..) => {
                keys.extend(is_key.then(|| scalar.to_lowercase()));
                if is_it(&keys, (!is_key).then_some(&scalar)) {
                    return Ok(true);
                }
                is_key = depth == 1 && !is_key;
            }
            _ => {}
        }
    }
    Ok(false)
}
