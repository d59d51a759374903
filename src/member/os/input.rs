//! Reads a user's files and standard input up to a limit. A wrong path or an endless pipe must not exhaust the memory.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::path::Path;

/// Limit of a file with settings, such as a configuration, a schedule or the key of a token, in bytes.
pub const SETTINGS_BYTES_MAX: u64 = 4 << 20;
/// Limit of an input with data, such as a value, a manifest or a revocation list, in bytes. No write can be larger.
pub const DATA_BYTES_MAX: u64 = 128 << 20;

/// Reads a file, which may be a pipe.
///
/// # Errors
/// Those of [`read_all`], or the file cannot be opened.
pub fn read_file(path: impl AsRef<Path>, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?, bytes_max)
}

/// Reads an input to its end.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] if it has more than `bytes_max`, or an error of the input.
pub fn read_all(input: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut input = input.take(bytes_max + 1);
    input.read_to_end(&mut bytes)?;
    if input.limit() == 0 {
        return Err(too_large("it", bytes_max));
    }
    Ok(bytes)
}

/// Reads a line with its end. The result is empty at the end of the input.
///
/// # Errors
/// [`io::ErrorKind::FileTooLarge`] if the line has more than `bytes_max`, or an error of the input or its encoding.
pub fn read_line(input: impl BufRead, bytes_max: u64) -> io::Result<String> {
    let mut line = String::new();
    let mut input = input.take(bytes_max + 1);
    let read = input.read_line(&mut line);
    // The limit may have cut a character in two.
    if input.limit() == 0 {
        return Err(too_large("a line", bytes_max));
    }
    read.map(|_| line)
}

fn too_large(subject: &str, bytes_max: u64) -> io::Error {
    let message = format!("{subject} has more than {bytes_max} bytes");
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_may_reach_its_limit_but_not_exceed_it() {
        assert_eq!(read_all(&b"abc"[..], 3).unwrap(), b"abc");
        assert_eq!(read_all(&b"abc"[..], 2).unwrap_err().to_string(), "it has more than 2 bytes");
        assert_eq!(read_line(&b"ab\ncd"[..], 3).unwrap(), "ab\n");
        let cut = read_line("äöü\n".as_bytes(), 2).unwrap_err();
        assert_eq!(cut.kind(), io::ErrorKind::FileTooLarge);
    }
}
