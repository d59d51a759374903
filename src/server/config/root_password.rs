//! Reads the password with which a store without authentication enables it. The variables are those of Bitnami's image.

use std::io;
use std::path::Path;

use super::builder::Builder;
use super::encoding;
use super::environment::{Environment, ROOT_PASSWORD, ROOT_PASSWORD_FILE};
use super::report::{Origin, Problem};

impl Builder {
    /// Sets `root_password`, also beside a configuration file. Call it after all other settings are applied.
    pub(super) fn apply_root_password(
        &mut self,
        env: &Environment,
        read_file: impl FnOnce(&Path) -> io::Result<Vec<u8>>,
    ) {
        // The image's script enables authentication itself. It does so without a login, and fails if it is too late.
        if env.is_in_bitnami_image {
            return;
        }
        let (variable, password) = match (env.value(ROOT_PASSWORD_FILE), env.value(ROOT_PASSWORD)) {
            (Some(path), _) => (ROOT_PASSWORD_FILE, read_password(read_file(Path::new(path)))),
            (None, Some(password)) => (ROOT_PASSWORD, Ok(password.to_owned())),
            (None, None) => return,
        };
        // These servers serve clients before they are ready.
        let is_for_tests =
            self.config.test_members > 0 || !self.config.listen_control_url.is_empty();
        match password {
            Ok(_) if is_for_tests => self.problems.push(problem(
                variable,
                format!("{variable} cannot be used with --test-members or --listen-control-url"),
                format!("unset {variable}, and let the test enable authentication"),
            )),
            Ok(password) => self.config.root_password = password,
            // The path is not shown, because it may be the password.
            Err(reason) => self.problems.push(problem(
                variable,
                format!("cannot read the password from the file that {variable} names: {reason}"),
                format!("write root's password into that file, or unset {variable}"),
            )),
        }
    }
}

/// Like a shell's `$(< file)`, removes the line breaks at the end.
fn read_password(content: io::Result<Vec<u8>>) -> Result<String, String> {
    let bytes = content.map_err(|error| error.to_string())?;
    let text = encoding::decode(&bytes)?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err("it is empty".to_owned()),
        password => Ok(password.to_owned()),
    }
}

fn problem(variable: &str, message: String, fix: String) -> Problem {
    let origin = Origin::Environment(variable.to_owned());
    Problem { flag: String::new(), value: String::new(), origin, message, fix }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_was_saved_on_windows_has_the_same_password() {
        for content in [&b"p w\n"[..], b"p w\r\n", b"\xef\xbb\xbfp w\r\n", b"\xff\xfep\0 \0w\0"] {
            assert_eq!(read_password(Ok(content.to_vec())).unwrap(), "p w");
        }
    }
}
