//! Reads single keys from the terminal.

use std::io;

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcsetattr};

/// While this exists, the terminal passes on each key and shows none.
#[derive(Clone)]
pub(super) struct Raw {
    before: Termios,
    raw: Termios,
}

impl Raw {
    /// Also switches off the modes `off`.
    pub(super) fn begin(off: LocalModes) -> io::Result<Raw> {
        let before = tcgetattr(io::stdin())?;
        let mut raw = before.clone();
        raw.local_modes.remove(LocalModes::ECHO | LocalModes::ICANON | off);
        tcsetattr(io::stdin(), OptionalActions::Flush, &raw)?;
        Ok(Raw { before, raw })
    }

    /// Sets the modes again.
    pub(super) fn renew(&self) {
        // Without them, keys arrive after Enter.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.raw);
    }
}

impl Drop for Raw {
    fn drop(&mut self) {
        // Nothing else can be done if the terminal is gone.
        let _ = tcsetattr(io::stdin(), OptionalActions::Flush, &self.before);
    }
}
