//! The content of the file `CURRENT`, which names the current checkpoint.
//!
//! ```text
//! ckpt-3
//! format 3
//! crc32c 5a1b…
//! ```
//!
//! `CURRENT` is the first file that is read in a data directory, so it also contains the format
//! version of the whole directory: which files exist and what they mean. (The checkpoint and each
//! log segment have their own format versions for their content.) Its checksum detects a flipped
//! bit that would name another checkpoint; the right one would then be removed as unused. Versions
//! before 0.1.0 wrote only the first line.

/// The format version of the data directory that this code writes.
pub(super) const FORMAT: u32 = 3;
/// The same files, of versions that drop unknown fields of a checkpoint. They must not open a directory of a later
/// version, because the member could diverge.
const FORMAT_LENIENT: u32 = 2;
/// The same format, but the names of log segments end in `.log`. A start converts it.
const FORMAT_OLD_NAMES: u32 = 1;
const FORMAT_LINE: &str = "format ";
const CHECKSUM_LINE: &str = "crc32c ";

/// Why the content of `CURRENT` is not usable.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum BadCurrent {
    Damaged,
    /// The format of a newer version.
    Newer(u32),
}

/// The content of `CURRENT` that names the checkpoint with this number.
pub(super) fn encode(number: u64) -> String {
    encode_as(FORMAT, number)
}

/// Whether `text` names this checkpoint, in a format whose log segments have today's names.
pub(super) fn has_new_names(text: &[u8], number: u64) -> bool {
    [FORMAT, FORMAT_LENIENT].into_iter().any(|format| text == encode_as(format, number).as_bytes())
}

fn encode_as(format: u32, number: u64) -> String {
    let text = format!("ckpt-{number}\n{FORMAT_LINE}{format}\n");
    let checksum = crc32c::crc32c(text.as_bytes());
    format!("{text}{CHECKSUM_LINE}{checksum:08x}\n")
}

/// The number of the current checkpoint. A later version may add lines, but the file always starts
/// with these two and ends with the checksum.
pub(super) fn decode(text: &[u8]) -> Result<u64, BadCurrent> {
    let text = str::from_utf8(text).map_err(|_| BadCurrent::Damaged)?;
    let text = text.strip_suffix('\n').ok_or(BadCurrent::Damaged)?;
    let Some((body, last)) = text.rsplit_once('\n') else {
        return number_in(text).ok_or(BadCurrent::Damaged);
    };
    let checksum = last.strip_prefix(CHECKSUM_LINE).ok_or(BadCurrent::Damaged)?;
    if checksum != format!("{:08x}", crc32c::crc32c(format!("{body}\n").as_bytes())) {
        return Err(BadCurrent::Damaged);
    }
    let mut lines = body.lines();
    let (name, format) = (lines.next(), lines.next());
    let format = format.and_then(|line| line.strip_prefix(FORMAT_LINE)?.parse().ok());
    match format.ok_or(BadCurrent::Damaged)? {
        FORMAT | FORMAT_LENIENT | FORMAT_OLD_NAMES => {
            name.and_then(number_in).ok_or(BadCurrent::Damaged)
        }
        newer => Err(BadCurrent::Newer(newer)),
    }
}

/// The number in a checkpoint's name.
pub(super) fn number_in(name: &str) -> Option<u64> {
    let number = name.strip_prefix("ckpt-")?;
    // `+3` and `03` parse as numbers, but are not names of checkpoints.
    number.parse().ok().filter(|parsed: &u64| parsed.to_string() == number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_is_read_as_written_and_nothing_else_is() {
        assert_eq!(decode(encode(37).as_bytes()), Ok(37));
        assert_eq!(decode(b"ckpt-37\n"), Ok(37), "as before 0.1.0");
        for format in [1, 2] {
            let earlier = format!("ckpt-37\nformat {format}\n");
            let earlier = format!("{earlier}crc32c {:08x}\n", crc32c::crc32c(earlier.as_bytes()));
            assert_eq!(
                decode(earlier.as_bytes()),
                Ok(37),
                "a member with peers could not repair it"
            );
            assert_ne!(encode(37), earlier, "kvorum 0.2.0 opens this format");
        }
        let intact = encode(37).into_bytes();
        for at in 0..intact.len() {
            for bit in 0..8 {
                let mut flipped = intact.clone();
                flipped[at] ^= 1 << bit;
                assert_eq!(decode(&flipped), Err(BadCurrent::Damaged), "{at} {bit}");
            }
            let cut = decode(&intact[..at]);
            assert!(cut == Err(BadCurrent::Damaged) || cut == Ok(37), "cut at {at}");
        }
        for other in ["", "\n", "ckpt-37", "ckpt-\n", "ckpt-+37\n", "ckpt-037\n", "ckpt-1/..\n"] {
            assert_eq!(decode(other.as_bytes()), Err(BadCurrent::Damaged), "{other:?}");
        }
        let newer = "ckpt-1\nformat 4\nand more\n";
        let newer = format!("{newer}crc32c {:08x}\n", crc32c::crc32c(newer.as_bytes()));
        assert_eq!(decode(newer.as_bytes()), Err(BadCurrent::Newer(4)));
    }
}
