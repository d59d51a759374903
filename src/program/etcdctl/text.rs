//! The text of a response, while it is written.

/// Text that is being written.
#[derive(Debug, Default)]
pub(super) struct Text {
    pub(super) bytes: Vec<u8>,
    /// `--hex`.
    pub(super) is_hex: bool,
    /// `--print-value-only`.
    pub(super) is_value_only: bool,
}

impl Text {
    /// Adds a line.
    pub(super) fn line(&mut self, line: impl AsRef<[u8]>) {
        self.bytes.extend_from_slice(line.as_ref());
        self.bytes.push(b'\n');
    }
}
