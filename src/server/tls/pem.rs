//! Reads PEM files as people save them: with a byte-order mark, in UTF-16, indented, with any line
//! breaks or with `\n` as text, and with other text around the blocks.
//!
//! A block begins a line, or follows another block directly. As in Go, everything else is ignored, so
//! `#` takes a block out of use. Go also ignores a damaged block. Here that is an error, because a file
//! that is only half written must not replace a complete one.

use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

const BEGIN: &str = "-----BEGIN ";
const DASHES: &str = "-----";
/// A longer label is the content of a block whose first line is incomplete. No error may show that.
const LABEL_BYTES_MAX: usize = 40;

/// A block of a PEM file.
pub(super) struct Block {
    /// For example `CERTIFICATE`.
    pub(super) label: String,
    /// The decoded content.
    pub(super) der: Vec<u8>,
    /// Whether the content is encrypted with a password.
    pub(super) is_encrypted: bool,
    /// Whether there is white space before its first or last line. Go ignores such a block.
    pub(super) is_indented: bool,
}

/// Reads all blocks. The error says what is wrong.
pub(super) fn blocks(file: &[u8]) -> Result<Vec<Block>, String> {
    let (text, ..) = encoding_rs::UTF_8.decode(file);
    let mut rest = &*text;
    let mut blocks = Vec::new();
    while let Some((before, block)) = rest.split_once(BEGIN) {
        let indentation = unescape(before.rsplit(['\n', '\r']).next().unwrap_or_default());
        if !indentation.chars().all(|c| c.is_whitespace() || c == '\u{feff}') {
            rest = block.split_once(['\n', '\r']).map_or("", |(_, next_line)| next_line);
            continue;
        }
        let line = block.split_once(DASHES).filter(|(label, _)| label.len() <= LABEL_BYTES_MAX);
        let (label, block) = line.ok_or("a line with BEGIN is incomplete")?;
        let end = format!("-----END {label}-----");
        let (body, after) =
            block.split_once(&end).ok_or_else(|| format!("the line {end} is missing"))?;
        rest = after;
        let body = unescape(body);
        let is_indented = [&indentation, &body].iter().any(|text| text.ends_with([' ', '\t']));
        // Old keys have headers, which say that they are encrypted.
        let (headers, lines): (Vec<&str>, Vec<&str>) =
            body.split(['\n', '\r']).partition(|line| line.contains(':'));
        let is_encrypted = label.contains("ENCRYPTED")
            || headers.iter().any(|header| header.contains("ENCRYPTED"));
        let der = decode(&lines.concat())
            .ok_or_else(|| format!("the text after {BEGIN}{label}{DASHES} is not valid base64"))?;
        blocks.push(Block { label: label.to_owned(), der, is_encrypted, is_indented });
    }
    Ok(blocks)
}

/// Converts line breaks that are written as text.
fn unescape(text: &str) -> String {
    text.replace("\\r", "\r").replace("\\n", "\n")
}

fn decode(base64: &str) -> Option<Vec<u8>> {
    let base64: String = base64.split_whitespace().collect();
    // The decoder of this type takes the same time for all keys.
    let block = format!("-----BEGIN PRIVATE KEY-----\n{base64}\n-----END PRIVATE KEY-----\n");
    let decoded = PrivatePkcs8KeyDer::from_pem_slice(block.as_bytes()).ok()?;
    Some(decoded.secret_pkcs8_der().to_owned())
}
