//! Removes characters that editors, templates and shells add around a value by accident.
//!
//! ```text
//! data␍            the last argument in a script with Windows line endings
//! "http://a:1"     docker's --env-file keeps quotes, and templates add some
//! n1 ␣             a no-break space that was copied from a web page
//! ```
//!
//! etcd takes these characters as part of the value, and creates the directory `data␍`. This server
//! removes them and logs a warning. It still finds a directory that etcd has created this way: see
//! `config::derived`.

/// Opening and closing quotes.
const QUOTES: [(char, char); 8] = [
    ('"', '"'),
    ('\'', '\''),
    ('`', '`'),
    ('“', '”'),
    ('„', '“'),
    ('”', '”'),
    ('‘', '’'),
    ('«', '»'),
];

/// Returns whether a character is white space or invisible, such as a byte-order mark.
pub(super) fn is_blank(c: char) -> bool {
    c.is_whitespace()
        || matches!(c, '\0' | '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}' | '\u{ad}')
}

/// Removes these characters. Quotes are removed only if they enclose the whole value and do not
/// occur in it.
pub(super) fn strip(text: &str) -> &str {
    let text = text.trim_matches(is_blank);
    for (open, close) in QUOTES {
        let inner = text.strip_prefix(open).and_then(|text| text.strip_suffix(close));
        if let Some(inner) = inner.filter(|inner| !inner.contains([open, close])) {
            return strip(inner);
        }
    }
    text
}

/// Describes what [`strip`] removes, for messages.
pub(super) fn removed(text: &str) -> &'static str {
    let blanks_end = text.trim_end_matches(is_blank).len();
    if text.get(blanks_end..).is_some_and(|end| end.contains('\r')) {
        "a carriage return at the end: the script or file has Windows line endings"
    } else if text.trim_matches(is_blank) == strip(text) {
        "white space around it"
    } else {
        "quotes around it: the program that sets the value does not remove them"
    }
}

/// Returns whether a character is a dash that word processors write instead of `-` or `--`.
pub(super) fn is_typographic_dash(c: char) -> bool {
    matches!(c, '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{fe58}' | '\u{fe63}' | '\u{ff0d}')
}

/// Returns the items of a comma-separated list, without white space and quotes around them. Empty
/// items are skipped.
pub(super) fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split(',').map(strip).filter(|item| !item.is_empty())
}

pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "TRUE" | "true" | "True" => Some(true),
        "0" | "f" | "F" | "FALSE" | "false" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
