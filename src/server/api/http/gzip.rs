//! gzip compression for clients that ask for it. Prometheus does, and its text shrinks to a tenth.

use std::io::{self, Write as _};

use flate2::Compression;
use flate2::write::GzEncoder;
use http::HeaderMap;
use http::header::ACCEPT_ENCODING;

/// Whether the client prefers gzip to uncompressed text, by the rules of Prometheus' Go library. If
/// the client prefers neither, the text is not compressed.
pub(super) fn is_wanted(headers: &HeaderMap) -> bool {
    let mut best = ("identity", -1.0);
    for offer in ["identity", "gzip"] {
        let values =
            headers.get_all(ACCEPT_ENCODING).iter().filter_map(|value| value.to_str().ok());
        for accepted in values.flat_map(|value| value.split(',')) {
            let (name, parameters) = accepted.split_once(';').unwrap_or((accepted, ""));
            let quality = parameters.trim().strip_prefix("q=").map_or(1.0, |quality| {
                // An invalid number counts as 0.
                quality.trim().parse::<f32>().unwrap_or(0.0)
            });
            let name = name.trim();
            if quality > best.1 && (name == "*" || name.eq_ignore_ascii_case(offer)) {
                best = (offer, quality);
            }
        }
    }
    best.0 == "gzip" && best.1 > 0.0
}

/// Compresses `text`.
///
/// # Errors
/// Writing to memory does not fail in practice.
pub(super) fn compress(text: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(text.len() / 8), Compression::default());
    encoder.write_all(text)?;
    encoder.finish()
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use super::*;

    #[test]
    fn gzip_is_for_those_who_like_it_best() {
        let wanted = |accepted: &str| {
            is_wanted(&HeaderMap::from_iter([(ACCEPT_ENCODING, accepted.parse().unwrap())]))
        };
        assert!(!is_wanted(&HeaderMap::new()));
        // The same as etcd's responses.
        for accepted in ["gzip", "deflate, gzip;q=0.5, br", "zstd,gzip", "identity;q=0.5,gzip"] {
            assert!(wanted(accepted), "{accepted}");
        }
        for accepted in ["gzip;q=0", "identity", "*", "gzip, identity", "br", ""] {
            assert!(!wanted(accepted), "{accepted}");
        }
    }

    #[test]
    fn what_is_compressed_is_read_again() {
        let text = "etcd_server_has_leader 1\n".repeat(1000);
        let compressed = compress(text.as_bytes()).unwrap();
        assert!(compressed.len() < text.len() / 10);
        let mut read = String::new();
        flate2::read::GzDecoder::new(compressed.as_slice()).read_to_string(&mut read).unwrap();
        assert_eq!(read, text);
    }
}
