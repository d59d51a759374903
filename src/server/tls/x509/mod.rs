//! Verifies certificates with the same result as Go's `crypto/x509`.
//!
//! ```text
//! Certificate::parse ──▶ Roots::verify ── chain ──▶ signatures, dates, usages, constraints, policies
//! ```
//!
//! The library that rustls uses by default refuses certificates of X.509 version 1, which the usual
//! `openssl x509 -req` creates, and ignores the dates of a CA.
//!
//! Unlike Go, this module refuses the signatures that `aws-lc-rs` lacks, and dates with another time zone than UTC,
//! which RFC 5280 forbids. If a CA has name constraints, it also refuses e-mail addresses with a quoted part, and chains that need
//! more than 250,000 comparisons of names.

mod chain;
mod constraints;
mod der;
mod extensions;
mod fields;
mod hash;
mod names;
mod policies;
mod signature;
#[cfg(test)]
mod tests;

use std::net::IpAddr;

use x509_parser::asn1_rs::Tag;
use x509_parser::prelude::FromDer as _;
use x509_parser::x509::X509Name;

use self::der::{Der, SEQUENCE, SET};
use self::extensions::Extensions;
use self::fields::Fields;

pub(super) use chain::{Roots, Usage};
pub(super) use hash::Hash;
pub(super) use signature::{Algorithm, Curve, PublicKey};

/// What errors call the certificate that is verified.
pub(super) const LEAF: &str = "the certificate";

/// Why a certificate is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum Invalid {
    /// It cannot be read.
    #[error("the certificate is damaged: {0}")]
    Malformed(&'static str),
    /// The certificate or a CA is not valid now.
    #[error("{0} has expired")]
    Expired(String),
    #[error("{0} is not valid yet: compare the clocks of both machines")]
    NotYetValid(String),
    /// No trusted CA signed it, directly or through intermediate CAs.
    #[error("no trusted CA signed the certificate{0}")]
    UnknownIssuer(String),
    #[error("the certificate is revoked")]
    Revoked,
    /// Any other rule.
    #[error("{0}")]
    Refused(String),
}

/// A certificate, as far as it matters for its verification.
#[derive(Debug, Clone)]
pub(super) struct Certificate {
    der: Vec<u8>,
    /// The part that is signed.
    signed: Vec<u8>,
    algorithm: Algorithm,
    signature: Vec<u8>,
    version: u8,
    /// Without leading zeros.
    serial: Vec<u8>,
    issuer: Vec<u8>,
    subject: Vec<u8>,
    subject_text: String,
    common_name: Option<String>,
    /// Unix times in seconds, both inclusive.
    not_before: i64,
    not_after: i64,
    key_info: Vec<u8>,
    key: PublicKey,
    extensions: Extensions,
}

impl Certificate {
    /// Reads a certificate in DER. It is refused if Go refuses to read it.
    pub(super) fn parse(der: &[u8]) -> Result<Certificate, Invalid> {
        let fail = Invalid::Malformed;
        let fields = Fields::read(der).ok_or(fail("it is no X.509 certificate"))?;
        let algorithm =
            Algorithm::parse(fields.algorithm).ok_or(fail("its signature algorithm is invalid"))?;
        let key = PublicKey::parse(fields.key_info).ok_or(fail("its public key is invalid"))?;
        let mut extensions = Extensions::default();
        for (index, (oid, is_critical, value)) in fields.extensions.iter().enumerate() {
            if fields.extensions.iter().take(index).any(|(other, ..)| other == oid) {
                return Err(fail("it has an extension twice"));
            }
            extensions.read(oid, *is_critical, value).ok_or(fail("an extension is invalid"))?;
        }
        let invalid_name = fail("a name in it is invalid");
        attributes(fields.issuer).ok_or(invalid_name.clone())?;
        let subject = attributes(fields.subject).ok_or(invalid_name)?;
        let subject_text = X509Name::from_der(fields.subject).map(|(_, name)| name.to_string());
        Ok(Certificate {
            der: der.to_owned(),
            signed: fields.signed.to_owned(),
            algorithm,
            signature: fields.signature.to_owned(),
            version: fields.version,
            serial: fields.serial.to_owned(),
            issuer: fields.issuer.to_owned(),
            subject: fields.subject.to_owned(),
            subject_text: subject_text
                .unwrap_or_default()
                .chars()
                .take(MAX_SUBJECT_CHARS)
                .collect(),
            common_name: common_name(subject),
            not_before: fields.not_before,
            not_after: fields.not_after,
            key_info: fields.key_info.to_owned(),
            key,
            extensions,
        })
    }

    /// The last common name of the subject.
    pub(super) fn common_name(&self) -> Option<&str> {
        self.common_name.as_deref()
    }

    /// The subject, for messages.
    pub(super) fn subject(&self) -> &str {
        &self.subject_text
    }

    /// The attributes of the subject in DER, without the enclosing sequence.
    pub(super) fn subject_attributes(&self) -> &[u8] {
        Der(&self.subject).expect(SEQUENCE).unwrap_or_default()
    }

    /// The serial number without leading zeros.
    pub(super) fn serial(&self) -> &[u8] {
        &self.serial
    }

    pub(super) fn key(&self) -> &PublicKey {
        &self.key
    }

    /// The public key and its algorithm in DER.
    pub(super) fn key_info(&self) -> &[u8] {
        &self.key_info
    }

    /// Whether it is valid at this Unix time in seconds. Errors call it `name`.
    pub(super) fn check_dates(&self, name: &str, now: i64) -> Result<(), Invalid> {
        if now < self.not_before {
            Err(Invalid::NotYetValid(name.to_owned()))
        } else if now > self.not_after {
            Err(Invalid::Expired(name.to_owned()))
        } else {
            Ok(())
        }
    }

    /// The IP addresses in the subject alternative names.
    pub(super) fn ip_addresses(&self) -> Vec<IpAddr> {
        self.extensions.names.ip_addresses()
    }

    /// The DNS names in the subject alternative names.
    pub(super) fn dns_names(&self) -> &[String] {
        &self.extensions.names.dns
    }

    /// Whether it is for this host name or IP address. As in Go, the common name does not count.
    pub(super) fn is_for(&self, host: &str) -> bool {
        self.extensions.names.is_for(host)
    }
}

/// The object identifier 2.5.4.3.
const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// Limit for the subject in a message.
const MAX_SUBJECT_CHARS: usize = 256;

/// The object identifiers and texts in a name in DER. `None` if Go cannot read one of them.
fn attributes(name: &[u8]) -> Option<Vec<(&[u8], String)>> {
    let mut sets = Der(name).enter(SEQUENCE)?;
    let mut attributes = Vec::new();
    while !sets.is_empty() {
        let mut set = sets.enter(SET)?;
        while !set.is_empty() {
            let mut attribute = set.enter(SEQUENCE)?;
            let oid = attribute.oid()?;
            let (tag, value) = attribute.any()?;
            attributes.push((oid, text(Tag(tag.into()), value)?));
        }
    }
    Some(attributes)
}

/// If there are several common names, the last one counts in Go.
fn common_name(attributes: Vec<(&[u8], String)>) -> Option<String> {
    let last = attributes.into_iter().rfind(|(oid, _)| *oid == COMMON_NAME);
    last.map(|(_, name)| name).filter(|name| !name.is_empty())
}

/// The text in an ASN.1 string. Go reads these types.
fn text(tag: Tag, bytes: &[u8]) -> Option<String> {
    let text = || std::str::from_utf8(bytes).ok().map(str::to_owned);
    let only = |is_allowed: fn(&u8) -> bool| bytes.iter().all(is_allowed).then(text)?;
    match tag {
        Tag::Utf8String => text(),
        Tag::PrintableString => {
            only(|b| b.is_ascii_alphanumeric() || b" '()*&+,-./:=?".contains(b))
        }
        Tag::Ia5String => only(u8::is_ascii),
        Tag::NumericString => only(|b| b.is_ascii_digit() || *b == b' '),
        // As in Go, this is taken for Latin-1.
        Tag::TeletexString => Some(bytes.iter().copied().map(char::from).collect()),
        // UTF-16 without surrogates and characters that are reserved forever.
        Tag::BmpString => {
            let (pairs, rest) = bytes.as_chunks::<2>();
            let pairs = pairs.strip_suffix(&[[0, 0]]).unwrap_or(pairs);
            let chars = pairs.iter().map(|pair| match u16::from_be_bytes(*pair) {
                0xfdd0..=0xfdef | 0xfffe..=0xffff => None,
                unit => char::from_u32(unit.into()),
            });
            if rest.is_empty() { chars.collect() } else { None }
        }
        _ => None,
    }
}
