//! Certificate revocation lists: `--client-crl-file` and `--peer-crl-file`.
//!
//! As in etcd, a list revokes serial numbers, whoever issued the certificates, and its signature and
//! dates are not checked. All certificates that a client sends are compared with it.

use std::collections::HashSet;

use x509_parser::prelude::FromDer as _;
use x509_parser::revocation_list::CertificateRevocationList;

use super::pem;
use super::x509::Certificate;

/// The serial numbers of revoked certificates, without leading zeros.
#[derive(Debug, Default)]
pub(super) struct Revoked(HashSet<Vec<u8>>);

impl Revoked {
    /// Reads a file with one list in DER, as in etcd, or with any number of lists in PEM.
    /// Unlike etcd, this also accepts lists of version 1.
    pub(super) fn parse(file: &[u8]) -> Result<Revoked, String> {
        let mut lists = vec![file.to_owned()];
        if file.first() != Some(&0x30) {
            let blocks = pem::blocks(file)?.into_iter().filter(|block| block.label == "X509 CRL");
            lists = blocks.map(|block| block.der).collect();
        }
        if lists.is_empty() {
            return Err("it contains no certificate revocation list".to_owned());
        }
        let mut revoked = HashSet::new();
        for list in &lists {
            let (rest, list) = CertificateRevocationList::from_der(list)
                .map_err(|_| "it contains a damaged certificate revocation list")?;
            if !rest.is_empty() {
                return Err("there is other data after the certificate revocation list".to_owned());
            }
            revoked
                .extend(list.iter_revoked_certificates().map(|entry| trimmed(entry.raw_serial())));
        }
        Ok(Revoked(revoked))
    }

    pub(super) fn contains(&self, certificate: &Certificate) -> bool {
        self.0.contains(certificate.serial())
    }
}

fn trimmed(serial: &[u8]) -> Vec<u8> {
    serial.iter().copied().skip_while(|byte| *byte == 0).collect()
}
