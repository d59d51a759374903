//! Asks for a password on the terminal, without showing it, like etcdctl.

use std::io::{self, BufRead, IsTerminal as _};

use kvorum::internal::os::input;

use super::Failure;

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

fn answer_to(question: &str) -> Result<String, Failure> {
    rpassword::prompt_password(question).map_err(|error| {
        Failure::new(format!(
            "cannot read the password from the terminal: {error}; write it to standard input"
        ))
    })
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
}
