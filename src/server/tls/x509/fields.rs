//! Splits a certificate into its fields, with the steps of `parseCertificate` in Go.
//!
//! `x509-parser` ignores the rest of a name or a field after something that it cannot read. So a
//! certificate could be for another user than in Go, or be accepted although Go refuses it.

use x509_parser::prelude::FromDer as _;
use x509_parser::time::ASN1Time;

use super::der::{
    BIT_STRING, BOOLEAN, Der, GENERALIZED_TIME, INTEGER, OCTET_STRING, SEQUENCE, UTC_TIME, boolean,
    constructed, context, octets, unsigned,
};

/// The object identifier, whether the extension is critical, and the value.
type Extension<'a> = (&'a [u8], bool, &'a [u8]);

/// The fields of a certificate. The names and the key are whole elements.
pub(super) struct Fields<'a> {
    /// The part that is signed.
    pub(super) signed: &'a [u8],
    /// From 1 to 3.
    pub(super) version: u8,
    /// Without leading zeros.
    pub(super) serial: &'a [u8],
    /// The object identifier and the parameters.
    pub(super) algorithm: &'a [u8],
    pub(super) issuer: &'a [u8],
    /// Unix times in seconds, both inclusive.
    pub(super) not_before: i64,
    pub(super) not_after: i64,
    pub(super) subject: &'a [u8],
    pub(super) key_info: &'a [u8],
    pub(super) extensions: Vec<Extension<'a>>,
    pub(super) signature: &'a [u8],
}

impl<'a> Fields<'a> {
    pub(super) fn read(der: &'a [u8]) -> Option<Fields<'a>> {
        let mut file = Der(der);
        let mut certificate = file.enter(SEQUENCE)?;
        let signed = certificate.element(SEQUENCE)?;
        let algorithm = certificate.expect(SEQUENCE)?;
        let signature = octets(certificate.expect(BIT_STRING)?)?;
        let mut fields = Der(signed).enter(SEQUENCE)?;
        let version = match fields.optional(constructed(0))? {
            None => 1,
            Some([INTEGER, 1, version @ 0..=2]) => *version + 1,
            Some(_) => return None,
        };
        let serial = unsigned(fields.expect(INTEGER)?)?;
        // The algorithm is also outside of the signed part, where anybody could change it.
        let is_same_algorithm = fields.expect(SEQUENCE)? == algorithm;
        let issuer = fields.element(SEQUENCE)?;
        let mut dates = fields.enter(SEQUENCE)?;
        let (not_before, not_after) = (time(&mut dates)?, time(&mut dates)?);
        let subject = fields.element(SEQUENCE)?;
        let key_info = fields.element(SEQUENCE)?;
        // Go ignores extensions in older versions.
        let extensions = if version == 3 { extensions(fields)? } else { Vec::new() };
        (file.is_empty() && is_same_algorithm).then_some(Fields {
            signed,
            version,
            serial,
            algorithm,
            issuer,
            not_before,
            not_after,
            subject,
            key_info,
            extensions,
            signature,
        })
    }
}

/// Reads the fields after the key.
fn extensions(mut fields: Der<'_>) -> Option<Vec<Extension<'_>>> {
    // Unique identifiers of the issuer and the subject, which nobody uses.
    fields.optional(context(1))?;
    fields.optional(context(2))?;
    let mut extensions = Vec::new();
    let Some(content) = fields.optional(constructed(3))? else { return Some(extensions) };
    let mut list = Der(content).enter(SEQUENCE)?;
    while !list.is_empty() {
        let mut extension = list.enter(SEQUENCE)?;
        let oid = extension.oid()?;
        let is_critical = extension.optional(BOOLEAN)?.map_or(Some(false), boolean)?;
        extensions.push((oid, is_critical, extension.expect(OCTET_STRING)?));
    }
    Some(extensions)
}

/// Reads a time that ends with `Z`. Go also reads other time zones, which RFC 5280 forbids.
fn time(dates: &mut Der<'_>) -> Option<i64> {
    let element = dates.0;
    let is_valid = match dates.any()? {
        (UTC_TIME, text) => text.ends_with(b"Z"),
        // Seconds are required, and parts of them are not allowed.
        (GENERALIZED_TIME, text) => text.ends_with(b"Z") && text.len() == 15,
        _ => false,
    };
    let (_, time) = ASN1Time::from_der(element).ok()?;
    is_valid.then(|| time.timestamp())
}
