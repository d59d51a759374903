//! Masks the words of keys that vary between clean runs: `jobs/8f3a/owner` becomes `jobs/*/owner`.

use std::collections::BTreeSet;

/// Longer keys are shortened in texts and in prefixes.
const TEXT_BYTES_MAX: usize = 200;
/// A word with more digits may be a time, even if it is the same in all clean runs.
const DIGITS_MAX: usize = 3;

/// The words that all clean runs have.
#[derive(Default)]
pub(super) struct Mask(BTreeSet<Vec<u8>>);

fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_punctuation() || *byte == b' '
}

/// Words and separators. `job17` has two words, but a hexadecimal number is one.
fn parts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let parts =
        text.chunk_by(|one, next| is_separator(one) == is_separator(next)).flat_map(|part| {
            let (name, number) =
                part.split_at(part.iter().take_while(|byte| byte.is_ascii_alphabetic()).count());
            let is_numbered =
                digits(number) == number.len() && !name.iter().all(u8::is_ascii_hexdigit);
            if is_numbered { [name, number] } else { [part, &[]] }
        });
    parts.filter(|part| !part.is_empty())
}

fn digits(word: &[u8]) -> usize {
    word.iter().filter(|byte| byte.is_ascii_digit()).count()
}

/// Bytes as one line of text. A long one ends with a checksum.
pub(super) fn shown(bytes: &[u8]) -> String {
    let (head, rest) = bytes.split_at(bytes.len().min(TEXT_BYTES_MAX));
    let mut text = String::new();
    for chunk in head.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char.is_control() { text.extend(char.escape_default()) } else { text.push(char) }
        }
        text.push_str(&chunk.invalid().escape_ascii().to_string());
    }
    if rest.is_empty() {
        text
    } else {
        format!("{text}… (checksum {:08x})", crc32c::crc32c(bytes))
    }
}

impl Mask {
    /// Each item has the keys of one run.
    pub(super) fn new<'a>(runs: impl Iterator<Item: Iterator<Item = &'a [u8]>>) -> Mask {
        let words = runs.map(|keys| keys.flat_map(parts).collect::<BTreeSet<_>>());
        let common = words.reduce(|common, more| &common & &more).unwrap_or_default();
        Mask(common.into_iter().map(<[u8]>::to_vec).collect())
    }

    /// The key without the words that vary.
    pub(super) fn pattern(&self, key: &[u8]) -> String {
        masked(key, |word| self.0.contains(word))
    }

    /// The pattern without words that have digits. Similar keys have the same family.
    pub(super) fn family(&self, key: &[u8]) -> String {
        masked(key, |word| digits(word) == 0 && self.0.contains(word))
    }

    /// The beginning of the key that each run has.
    pub(super) fn prefix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let stable =
            parts(key).take_while(|part| digits(part) <= DIGITS_MAX && self.0.contains(*part));
        key.split_at(stable.map(<[u8]>::len).sum::<usize>().min(TEXT_BYTES_MAX)).0
    }
}

/// Words in a row, such as those of a UUID, become one `*`, unless a slash is between them.
fn masked(key: &[u8], is_kept: impl Fn(&[u8]) -> bool) -> String {
    // The length up to the last `*`, while only separators follow it.
    let (mut text, mut star) = (Vec::new(), None);
    for part in parts(key) {
        let is_word = !part.iter().all(is_separator);
        if is_word && !is_kept(part) {
            match star {
                Some(len) => text.truncate(len),
                None => text.push(b'*'),
            }
            star = Some(text.len());
        } else {
            text.extend(part);
            star.take_if(|_| is_word || part.contains(&b'/'));
        }
    }
    // A random name can begin or end with a separator.
    let is_random = |name: &&[u8]| name.contains(&b'*') && name.iter().all(is_separator);
    let names = text
        .split(|byte| *byte == b'/')
        .map(|name| if is_random(&name) { &b"*"[..] } else { name });
    shown(&names.collect::<Vec<_>>().join(&b'/'))
}

/// A line without the words that have digits.
pub(super) fn without_numbers(line: &str) -> String {
    masked(line.as_bytes(), |word| digits(word) == 0)
}

/// The numbers in a text, without their leading zeros.
pub(super) fn numbers(text: &[u8]) -> impl Iterator<Item = u128> {
    parts(text).filter_map(|word| str::from_utf8(word).ok()?.parse().ok())
}
