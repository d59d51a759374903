//! The extensions of a certificate that Go evaluates.

use x509_parser::asn1_rs::Oid;

use super::constraints::Constraints;
use super::der::{
    BIT_STRING, BOOLEAN, Der, INTEGER, OCTET_STRING, SEQUENCE, bits, boolean, constructed, context,
    number,
};
use super::names::{Names, URI};
use super::policies::Policies;

/// The values of the extensions; empty if there are none.
#[derive(Debug, Clone, Default)]
pub(super) struct Extensions {
    /// Whether it is a CA, and how many intermediate CAs may be below it.
    pub(super) basic_constraints: Option<(bool, Option<u64>)>,
    /// The first bit of this byte is `digitalSignature`.
    pub(super) key_usage: u8,
    /// Whether any usage is set. The extension can be present without one.
    pub(super) has_key_usage: bool,
    /// Object identifiers of extended key usages.
    pub(super) extended_usages: Vec<Vec<u8>>,
    /// The value of the extension with the names.
    pub(super) raw_names: Option<Vec<u8>>,
    pub(super) names: Names,
    pub(super) constraints: Option<Constraints>,
    pub(super) policies: Policies,
    pub(super) subject_key_id: Vec<u8>,
    pub(super) authority_key_id: Vec<u8>,
    /// A critical extension that is unknown.
    pub(super) unknown_critical: Option<String>,
}

/// The object identifier 1.3.6.1.5.5.7.1.1.
const AUTHORITY_INFO: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x01, 0x01];

impl Extensions {
    /// Reads an extension. Returns `None` if Go refuses its value.
    pub(super) fn read(&mut self, oid: &[u8], is_critical: bool, value: &[u8]) -> Option<()> {
        let mut is_known = true;
        match oid {
            // These must not be critical.
            [0x55, 0x1d, 14 | 35] | AUTHORITY_INFO if is_critical => return None,
            // Go reads these addresses, but does not use them.
            AUTHORITY_INFO => {
                let mut list = Der(value).enter(SEQUENCE)?;
                while !list.is_empty() {
                    let mut access = list.enter(SEQUENCE)?;
                    access.oid()?;
                    access.optional(URI)?;
                }
            }
            [0x55, 0x1d, 14] => self.subject_key_id = Der(value).expect(OCTET_STRING)?.to_owned(),
            [0x55, 0x1d, 35] => {
                let id = Der(value).enter(SEQUENCE)?.optional(context(0))?;
                self.authority_key_id = id.unwrap_or_default().to_owned();
            }
            [0x55, 0x1d, 15] => {
                let bits = bits(Der(value).expect(BIT_STRING)?)?;
                self.key_usage = bits.first().copied().unwrap_or_default();
                // There are nine usages.
                self.has_key_usage =
                    self.key_usage != 0 || bits.get(1).is_some_and(|b| b & 0x80 != 0);
            }
            [0x55, 0x1d, 17] => {
                self.names = Names::parse(value)?;
                self.raw_names = Some(value.to_owned());
                is_known = self.names.len() > 0;
            }
            [0x55, 0x1d, 19] => {
                let mut fields = Der(value).enter(SEQUENCE)?;
                let is_ca = fields.optional(BOOLEAN)?.map_or(Some(false), boolean)?;
                let length = fields.optional(INTEGER)?;
                let length = length.map(|length| number(length).ok_or(())).transpose().ok()?;
                self.basic_constraints = Some((is_ca, length));
            }
            [0x55, 0x1d, 30] => {
                let constraints = Constraints::parse(value)?;
                is_known = !constraints.has_unknown;
                self.constraints = Some(constraints);
            }
            // The same for the addresses of revocation lists.
            [0x55, 0x1d, 31] => {
                let mut list = Der(value).enter(SEQUENCE)?;
                while !list.is_empty() {
                    let name = list.enter(SEQUENCE)?.optional(constructed(0))?;
                    let Some(name) = name else { continue };
                    let mut addresses = Der(name).enter(constructed(0))?;
                    while addresses.optional(URI)?.is_some() {}
                }
            }
            [0x55, 0x1d, 32] => self.policies.read_list(value)?,
            [0x55, 0x1d, 33] => self.policies.read_mappings(value)?,
            [0x55, 0x1d, 36] => self.policies.read_constraints(value)?,
            [0x55, 0x1d, 37] => {
                let mut usages = Der(value).enter(SEQUENCE)?;
                while !usages.is_empty() {
                    self.extended_usages.push(usages.oid()?.to_owned());
                }
            }
            [0x55, 0x1d, 54] => self.policies.read_inhibit_any(value)?,
            _ => is_known = false,
        }
        if is_critical && !is_known {
            self.unknown_critical = Some(Oid::new(oid.into()).to_id_string());
        }
        Some(())
    }

    /// `keyCertSign`: without any usage, all are allowed.
    pub(super) fn may_sign_certificates(&self) -> bool {
        !self.has_key_usage || self.key_usage & 0x04 != 0
    }
}
