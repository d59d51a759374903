//! Writes the results of commands. A result that is lost makes the command fail.

use std::io::{self, IsTerminal as _, Write as _};
use std::process::ExitCode;

use kvorum_testing::text::{Layout, Line, Tone};

use super::failure::Failure;
use super::terminal;

/// Writes at once. A reader that has closed the pipe is no error, and the command goes on.
pub(crate) fn write(bytes: impl AsRef<[u8]>) -> Result<(), Failure> {
    write_next(bytes.as_ref())
        .or_else(|failure| if failure.exit_code == 0 { Ok(()) } else { Err(failure) })
}

/// For a command that only prints, and may never end: `etcdctl watch key | head -1` ends with exit code 0.
pub(crate) fn write_next(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(|error| match error.kind() {
        io::ErrorKind::BrokenPipe => Failure::with_code("", 0),
        _ => Failure::new(format!(
            "cannot write to standard output: {error}. The output is incomplete, and changes that the \
             command has made remain; check the file and its disk"
        )),
    })
}

/// Prints the result of a command.
pub(crate) fn print(result: Result<String, Failure>) -> ExitCode {
    let Err(Failure { message, exit_code, .. }) = result.and_then(write) else {
        return ExitCode::SUCCESS;
    };
    // A command that reported the reason itself has no message.
    if !message.is_empty() {
        let mut rest = message.trim_end().lines();
        let first = Line::verdict(
            "",
            (Tone::Bad, "Error"),
            format!(": {}", rest.next().unwrap_or_default()),
        );
        let lines = Vec::from_iter(
            [first].into_iter().chain(rest.map(|line| Line::new(Layout::Fixed, line))),
        );
        // Programs compare the errors of etcdctl, so a pipe gets them unchanged.
        let text = match io::stderr().is_terminal() {
            true => terminal::shown(&lines, io::stderr()),
            false => format!("Error: {}\n", message.trim_end()),
        };
        let _ = io::stderr().write_all(text.as_bytes());
    }
    ExitCode::from(exit_code)
}
