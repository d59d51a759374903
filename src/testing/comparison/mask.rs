//! Masks the words of keys that vary between clean runs: `jobs/8f3a/owner` becomes `jobs/*/owner`.

use std::collections::BTreeSet;

/// Longer keys are shortened in texts and in prefixes.
const TEXT_BYTES_MAX: usize = 200;
/// A word with more digits may be a time, even if it is the same in all clean runs.
const DIGITS_MAX: usize = 3;

/// The words that all clean runs have.
#[derive(Default)]
pub(crate) struct Mask(BTreeSet<Vec<u8>>);

fn is_separator(byte: &u8) -> bool {
    byte.is_ascii_punctuation() || *byte == b' '
}

/// Words and separators.
fn parts(text: &[u8]) -> impl Iterator<Item = &[u8]> {
    let chunks = text.chunk_by(|one, next| is_separator(one) == is_separator(next));
    chunks.flat_map(split_off_number).filter(|part| !part.is_empty())
}

/// Splits a word into the letters before its number, the number, and the letters after it. `job17` has two parts, and a
/// hexadecimal number has one. A binary number, which has a zero byte, can have letters on both sides.
fn split_off_number(word: &[u8]) -> [&[u8]; 3] {
    let letters = word.iter().take_while(|byte| byte.is_ascii_alphabetic()).count();
    let (name, rest) = word.split_at(letters);
    // The low byte of a binary number can be a letter.
    if rest.contains(&0) && [size_of::<u32>(), size_of::<u64>()].contains(&word.len()) {
        return [word, &[], &[]];
    }
    if rest.contains(&0) {
        let letters = rest.iter().rev().take_while(|byte| byte.is_ascii_alphabetic()).count();
        let (number, suffix) = rest.split_at(rest.len() - letters);
        return [name, number, suffix];
    }
    if digits(rest) == rest.len() && !name.iter().all(u8::is_ascii_hexdigit) {
        return [name, rest, &[]];
    }
    [word, &[], &[]]
}

fn has_number(word: &[u8]) -> bool {
    digits(word) > 0 || word.contains(&0)
}

fn digits(word: &[u8]) -> usize {
    word.iter().filter(|byte| byte.is_ascii_digit()).count()
}

/// Bytes as one line of text. A long one ends with a checksum.
pub(crate) fn shown(bytes: &[u8]) -> String {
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
    pub(crate) fn new<'a>(runs: impl Iterator<Item: Iterator<Item = &'a [u8]>>) -> Mask {
        let words = runs.map(|keys| keys.flat_map(parts).collect::<BTreeSet<_>>());
        let common = words.reduce(|common, more| &common & &more).unwrap_or_default();
        Mask(common.into_iter().map(<[u8]>::to_vec).collect())
    }

    /// The key without the words that vary.
    pub(crate) fn pattern(&self, key: &[u8]) -> String {
        masked(key, |word| self.0.contains(word))
    }

    /// The pattern without words that have a number. Similar keys have the same family.
    pub(crate) fn family(&self, key: &[u8]) -> String {
        masked(key, |word| !has_number(word) && self.0.contains(word))
    }

    /// The beginning of the key that each run has.
    pub(crate) fn prefix<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        let stable =
            parts(key).take_while(|part| digits(part) <= DIGITS_MAX && self.0.contains(*part));
        key.split_at(stable.map(<[u8]>::len).sum::<usize>().min(TEXT_BYTES_MAX)).0
    }
}

/// Words in a row, such as those of a UUID, become one `*`, unless a slash is between them.
fn masked(key: &[u8], is_kept: impl Fn(&[u8]) -> bool) -> String {
    // The length up to the last `*`, while only separators follow it.
    let mut star = None;
    let mut text = Vec::new();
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
            if is_word || part.contains(&b'/') {
                star = None;
            }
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
pub(crate) fn without_numbers(line: &str) -> String {
    masked(line.as_bytes(), |word| digits(word) == 0)
}

/// The numbers in a text, without their leading zeros.
pub(crate) fn numbers(text: &[u8]) -> impl Iterator<Item = u128> {
    parts(text).filter_map(|word| str::from_utf8(word).ok()?.parse().ok())
}

/// What can be small binary numbers in some bytes: each four bytes whose highest one is zero, in both byte orders. That also
/// finds the low half of a number of eight bytes.
pub(crate) fn binary_numbers(bytes: &[u8]) -> impl Iterator<Item = u128> {
    let windows = bytes.windows(4).filter_map(|window| <[u8; 4]>::try_from(window).ok());
    let all = windows.flat_map(|window| [u32::from_be_bytes(window), u32::from_le_bytes(window)]);
    all.filter(|number| (1..1 << 24).contains(number)).map(u128::from)
}
