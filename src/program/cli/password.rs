//! Asks for a password on the terminal, without showing it, like etcdctl.
//!
//! The terminal passes each key on, also Ctrl-C, so that this module can restore the terminal before
//! the command ends. rpassword is not used, because it drops a tab from a password without a word.

use std::io::{self, BufRead, IsTerminal as _, Write as _};

use kvorum_member::os::input;
use rustix::termios::LocalModes;

use super::Failure;
use super::raw::Raw;

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_U: u8 = 21;
const BACKSPACE: [u8; 2] = [8, 127];

/// Asks for the password of `--user`. Without a terminal, it is the first line of standard input.
pub(super) fn ask() -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        let message = "--user has no password: use --user name:password, add --password or set \
                       ETCDCTL_PASSWORD";
        return piped()?.ok_or_else(|| Failure::new(message));
    }
    answer_to("Password: ")
}

/// Asks for the new password of a user, and again to detect typing errors. A script may leave out the
/// second answer.
pub(crate) fn ask_twice(user: &str) -> Result<String, Failure> {
    if !io::stdin().is_terminal() {
        let password = piped_new()?;
        return match piped()? {
            Some(again) if again != password => {
                Err(Failure::usage("given passwords are different"))
            }
            _ => Ok(password),
        };
    }
    let password = answer_to(&format!("Password of {user}: "))?;
    if password.is_empty() {
        return Err(Failure::usage("empty password"));
    }
    if answer_to(&format!("Type password of {user} again for confirmation: "))? != password {
        return Err(Failure::usage("given passwords are different"));
    }
    Ok(password)
}

/// Asks on standard error, and reads a line from the terminal.
fn answer_to(question: &str) -> Result<String, Failure> {
    let unreadable = |error| Failure::new(format!("cannot read the password: {error}"));
    let raw = Raw::begin(LocalModes::ISIG).map_err(unreadable)?;
    // Without the question, the terminal still waits for the password.
    let _ = write!(io::stderr(), "{question}");
    let read = read_line(io::stdin().lock());
    drop(raw);
    let _ = writeln!(io::stderr());
    read.map_err(unreadable)
}

/// Reads a new password from standard input. An empty one may come from a failed command before a pipe.
pub(crate) fn piped_new() -> Result<String, Failure> {
    piped()?.ok_or_else(|| Failure::usage("empty password: write the password to standard input"))
}

/// Reads a password from the first line of standard input. `None` if that line is empty.
fn piped() -> Result<Option<String>, Failure> {
    first_line(io::stdin().lock()).map_err(|error| {
        Failure::new(format!(
            "cannot read the password: {error}; write it to standard input as one line of UTF-8"
        ))
    })
}

/// The first line, without a byte-order mark and a line end. `None` if it is empty.
fn first_line(lines: impl BufRead) -> io::Result<Option<String>> {
    let line = input::read_line(lines, input::SETTINGS_BYTES_MAX)?;
    let line = line.trim_start_matches('\u{feff}').trim_end_matches(['\r', '\n']);
    Ok((!line.is_empty()).then(|| line.to_owned()))
}

/// Reads the keys up to Enter.
fn read_line(keys: impl BufRead) -> io::Result<String> {
    let mut line = Vec::new();
    for key in keys.bytes() {
        match key? {
            b'\r' | b'\n' => {
                return String::from_utf8(line).map_err(|_| {
                    io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8")
                });
            }
            CTRL_C => return Err(io::Error::new(io::ErrorKind::Interrupted, "interrupted")),
            CTRL_D => break,
            CTRL_U => line.clear(),
            key if BACKSPACE.contains(&key) => {
                // Removes a whole character.
                while line.pop().is_some_and(|byte| (0x80..0xc0).contains(&byte)) {}
            }
            key => line.push(key),
        }
    }
    Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the input ended before Enter"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_piped_password_is_not_edited() {
        let first = |input: &str| first_line(input.as_bytes()).unwrap();
        assert_eq!(first("\u{feff}a\u{8}b\r\nc\n").unwrap(), "a\u{8}b");
        assert_eq!(first("secret").unwrap(), "secret");
        assert_eq!((first(""), first("\n")), (None, None));
        assert_eq!(first_line(&b"\xff\n"[..]).unwrap_err().kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn keys_edit_the_password() {
        for (keys, password) in [
            ("secret\n", "secret"),
            ("\r", ""),
            ("a\tb\r", "a\tb"),
            ("wrong\u{15}right\r", "right"),
            ("pässé\u{7f}\u{8}\u{8}x\n", "päx"),
            ("\u{7f}a\n", "a"),
        ] {
            assert_eq!(read_line(keys.as_bytes()).unwrap(), password);
        }
        for (keys, error) in [
            ("sec\u{3}ret\n", io::ErrorKind::Interrupted),
            ("sec\u{4}", io::ErrorKind::UnexpectedEof),
            ("sec", io::ErrorKind::UnexpectedEof),
        ] {
            assert_eq!(read_line(keys.as_bytes()).unwrap_err().kind(), error);
        }
    }
}
