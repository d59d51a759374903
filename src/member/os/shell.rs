//! Quoting for commands that a user can paste into a POSIX shell. The crate shlex would also quote each word with
//! `=` or a comma, and so most flags.

/// The text as one word, in quotes only if it needs them.
pub fn word(text: &str) -> String {
    let is_plain = |char: char| char.is_alphanumeric() || "-_./=:,+@".contains(char);
    if !text.is_empty() && text.chars().all(is_plain) { text.to_owned() } else { quoted(text) }
}

/// The text in single quotes.
pub fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}
