//! Reads DER as strictly as Go's `cryptobyte`. Every method returns `None` for malformed data.

pub(super) const BOOLEAN: u8 = 0x01;
pub(super) const INTEGER: u8 = 0x02;
pub(super) const BIT_STRING: u8 = 0x03;
pub(super) const OCTET_STRING: u8 = 0x04;
pub(super) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(super) const UTC_TIME: u8 = 0x17;
pub(super) const GENERALIZED_TIME: u8 = 0x18;
pub(super) const SEQUENCE: u8 = 0x30;
pub(super) const SET: u8 = 0x31;

/// The tag `[number]` of a primitive element, as `GeneralName` uses it.
pub(super) const fn context(number: u8) -> u8 {
    0x80 | number
}

/// The tag `[number]` of an element that contains others.
pub(super) const fn constructed(number: u8) -> u8 {
    0xa0 | number
}

/// The elements that are not yet read.
#[derive(Debug, Clone, Copy)]
pub(super) struct Der<'a>(pub(super) &'a [u8]);

impl<'a> Der<'a> {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The tag and the content of the next element.
    pub(super) fn any(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.0.split_first()?;
        // Tags above 30 have a long form, which certificates do not use.
        if tag & 0x1f == 0x1f {
            return None;
        }
        let (&first, rest) = rest.split_first()?;
        let (length, rest) = if first < 0x80 {
            (usize::from(first), rest)
        } else {
            let (digits, rest) = rest.split_at_checked(usize::from(first & 0x7f))?;
            // The length must have its shortest form, and at most four bytes.
            let is_shortest = matches!(digits, [0x80..=0xff] | [1..=0xff, _, ..]);
            if !is_shortest || digits.len() > 4 {
                return None;
            }
            (digits.iter().fold(0, |sum, &digit| (sum << 8) | usize::from(digit)), rest)
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((tag, content))
    }

    /// The content of the next element, which must have this tag.
    pub(super) fn expect(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.any().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }

    /// The next element with its tag and length. It must have this tag.
    pub(super) fn element(&mut self, tag: u8) -> Option<&'a [u8]> {
        let all = self.0;
        self.expect(tag)?;
        all.get(..all.len() - self.0.len())
    }

    /// The next element, an `OBJECT IDENTIFIER`. As in Go, its numbers have at most 31 bits.
    pub(super) fn oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.expect(OBJECT_IDENTIFIER)?;
        // The last byte of a number is below 0x80, and the first one is not 0x80.
        let is_number = |number: &[u8]| match number {
            [0x80, ..] => false,
            [first, _, _, _, _] => *first < 0x88,
            _ => number.len() < 5,
        };
        let is_complete = oid.last().is_some_and(|byte| *byte < 0x80);
        let is_valid = is_complete && oid.split_inclusive(|byte| *byte < 0x80).all(is_number);
        is_valid.then_some(oid)
    }

    /// The elements in the next element, which must have this tag.
    pub(super) fn enter(&mut self, tag: u8) -> Option<Der<'a>> {
        self.expect(tag).map(Der)
    }

    /// The content of the next element if it has this tag, or else `Some(None)`.
    pub(super) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) { self.expect(tag).map(Some) } else { Some(None) }
    }
}

/// The value of a `BOOLEAN`.
pub(super) fn boolean(content: &[u8]) -> Option<bool> {
    match content {
        [0] => Some(false),
        [0xff] => Some(true),
        _ => None,
    }
}

/// The digits of an `INTEGER` that is not negative, without leading zeros.
pub(super) fn unsigned(content: &[u8]) -> Option<&[u8]> {
    match content {
        [] | [0x80..=0xff, ..] | [0, 0..=0x7f, ..] => None,
        [0, digits @ ..] | digits => Some(digits),
    }
}

/// The value of a small `INTEGER` that is not negative.
pub(super) fn number(content: &[u8]) -> Option<u64> {
    let digits = unsigned(content)?;
    let value = digits.iter().fold(0, |sum, &digit| (sum << 8) | u64::from(digit));
    (digits.len() < 8).then_some(value)
}

/// The bytes of a `BIT_STRING` without unused bits.
pub(super) fn octets(content: &[u8]) -> Option<&[u8]> {
    content.strip_prefix(&[0])
}

/// The bytes of a `BIT_STRING`. Unused bits at the end are zero.
pub(super) fn bits(content: &[u8]) -> Option<&[u8]> {
    let (&unused, bytes) = content.split_first()?;
    let mask = (1_u8.checked_shl(u32::from(unused))?).wrapping_sub(1);
    match bytes.last() {
        None => (unused == 0).then_some(bytes),
        Some(last) => (last & mask == 0).then_some(bytes),
    }
}
