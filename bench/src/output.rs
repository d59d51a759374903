//! Replaces the printing macros of the standard library, which panic if nobody reads the output.

use std::fmt::Arguments;
use std::io::{ErrorKind, Write};

use tokio::sync::Notify;

/// Notified when an output is a closed pipe. `main` then stops the servers, and ends.
pub static CLOSED: Notify = Notify::const_new();

pub fn write(mut output: impl Write, text: Arguments) {
    match output.write_fmt(text) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => CLOSED.notify_one(),
        written => written.expect("the output can be written"),
    }
}

macro_rules! print {
    ($($text:tt)+) => { $crate::output::write(std::io::stdout(), format_args!($($text)+)) };
}

macro_rules! println {
    ($($text:tt)+) => { print!("{}\n", format_args!($($text)+)) };
}

macro_rules! eprintln {
    ($($text:tt)+) => {
        $crate::output::write(std::io::stderr(), format_args!("{}\n", format_args!($($text)+)))
    };
}
