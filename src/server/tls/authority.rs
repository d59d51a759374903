//! A certificate authority for tests, whose key can be given to other programs.

use std::io;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_RSA_SHA256, RsaKeySize,
};

use super::generated_key::generate_key;

/// A new CA.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// Its own certificate and key.
    pub own: PemPair,
}

/// A certificate and its private key, in PEM.
#[derive(Debug)]
pub struct PemPair {
    /// The certificate.
    pub certificate: String,
    /// The key, as PKCS #8.
    pub key: String,
}

/// Whom a certificate identifies.
#[derive(Debug, Clone, Copy)]
pub enum Subject<'a> {
    /// A server with these host names and addresses.
    Server(&'a [&'a str]),
    /// A client.
    Client {
        /// Its common name.
        name: &'a str,
        /// Its organization.
        group: Option<&'a str>,
    },
}

impl Authority {
    /// Generates a CA with this common name.
    ///
    /// # Errors
    /// The system has no random numbers.
    pub fn new(name: &str) -> io::Result<Authority> {
        let key = generate_key().map_err(io::Error::other)?;
        let mut params = params(name, &[])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::DigitalSignature];
        let certificate = params.self_signed(&key).map_err(io::Error::other)?.pem();
        let own = PemPair { certificate, key: key.serialize_pem() };
        Ok(Authority { issuer: Issuer::new(params, key), own })
    }

    /// Generates an ECDSA key, and signs its certificate.
    ///
    /// # Errors
    /// A host name is invalid, or the system has no random numbers.
    pub fn issue(&self, subject: Subject<'_>) -> io::Result<PemPair> {
        self.sign(subject, &generate_key().map_err(io::Error::other)?)
    }

    /// Like [`Authority::issue`], with an RSA key. Generating it can take a few tenths of a second.
    ///
    /// # Errors
    /// A host name is invalid, or the system has no random numbers.
    pub fn issue_rsa(&self, subject: Subject<'_>) -> io::Result<PemPair> {
        let key = KeyPair::generate_rsa_for(&PKCS_RSA_SHA256, RsaKeySize::_2048);
        self.sign(subject, &key.map_err(io::Error::other)?)
    }

    fn sign(&self, subject: Subject<'_>, key: &KeyPair) -> io::Result<PemPair> {
        let mut params = match subject {
            Subject::Server(hosts) => {
                let mut params = params("server", hosts)?;
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
                params
            }
            Subject::Client { name, group } => {
                let mut params = params(name, &[])?;
                if let Some(group) = group {
                    params.distinguished_name.push(DnType::OrganizationName, group);
                }
                params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
                params
            }
        };
        // Python 3.13 refuses a certificate without it.
        params.use_authority_key_identifier_extension = true;
        let certificate = params.signed_by(key, &self.issuer).map_err(io::Error::other)?.pem();
        Ok(PemPair { certificate, key: key.serialize_pem() })
    }
}

fn params(common_name: &str, hosts: &[&str]) -> io::Result<CertificateParams> {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut params = CertificateParams::new(hosts).map_err(io::Error::other)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    Ok(params)
}
