//! The output formats of `--write-out`.

use kvorum::pb::etcdserverpb::ResponseHeader;
use prost::Message;

use super::json::Json;
use super::text::Text;
use super::{Failure, fields};
use crate::program::cli::EXIT_BAD_FEATURE;
pub(super) use crate::program::cli::arguments::Format;
pub(super) use crate::program::stdout::{write, write_next};

/// A response that can be printed. etcdctl refuses some formats for some responses.
pub(super) trait Reply {
    /// `-w simple`.
    fn simple(&self, text: &mut Text);

    /// `-w fields`. Returns `None` if the format is refused.
    fn fields(&self, text: &mut Text) -> Option<()>;

    /// `-w json`: one line, without the line end.
    fn json(&self, json: &Json) -> String;

    /// `-w protobuf`. Returns `None` if the format is refused.
    fn protobuf(&self) -> Option<Vec<u8>>;

    /// `-w table`, see [`crate::program::cli::table`]. Returns `None` if the format is refused.
    fn table(&self) -> Option<String> {
        None
    }
}

/// A response that is one sentence in the simple format, and only its header in fields.
pub(super) struct Done<'a, M> {
    /// The name of the message, such as `AuthRoleAddResponse`.
    pub(super) name: &'static str,
    pub(super) response: &'a M,
    pub(super) header: Option<ResponseHeader>,
    pub(super) sentence: String,
}

impl<M: Message> Reply for Done<'_, M> {
    fn simple(&self, text: &mut Text) {
        text.line(&self.sentence);
    }

    fn fields(&self, text: &mut Text) -> Option<()> {
        fields::header(text, self.header.as_ref());
        Some(())
    }

    fn json(&self, json: &Json) -> String {
        json.message(self.name, self.response)
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        Some(self.response.encode_to_vec())
    }
}

/// The format of all that a command prints.
#[derive(Clone, Copy)]
pub(super) struct Output {
    pub(super) format: Format,
    pub(super) is_hex: bool,
    pub(super) is_value_only: bool,
}

impl Output {
    /// The text of a response.
    pub(super) fn render(&self, reply: &impl Reply) -> Result<Vec<u8>, Failure> {
        let Output { is_hex, is_value_only, .. } = *self;
        let mut text = Text { bytes: Vec::new(), is_hex, is_value_only };
        let shown = match self.format {
            Format::Simple => {
                reply.simple(&mut text);
                Some(())
            }
            Format::Fields => reply.fields(&mut text),
            Format::Json => {
                text.line(reply.json(&Json { is_hex: self.is_hex }));
                Some(())
            }
            Format::Protobuf => reply.protobuf().map(|bytes| text.bytes = bytes),
            Format::Table => reply.table().map(|table| text.bytes = table.into_bytes()),
        };
        let name = Format::NAMES.iter().find(|(_, format)| *format == self.format);
        let name = name.map_or("", |(name, _)| name);
        shown.ok_or_else(|| unsupported(&format!("{name} not supported as output format")))?;
        Ok(text.bytes)
    }
}

/// A flag has a value that is not supported.
pub(super) fn unsupported(message: &str) -> Failure {
    Failure::with_code(message, EXIT_BAD_FEATURE)
}
