//! Generates a CA and a certificate for a test cluster and its clients.

use std::io;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyUsagePurpose,
};

use super::generated_key::generate_key;

/// Returns the CA, a certificate for servers and clients on this machine, and its key, in PEM. The
/// certificate has no common name, so it stands for no user.
pub fn test_certificates(more_hosts: &[String]) -> io::Result<[String; 3]> {
    let params = |organization: &str, hosts: &[&str]| {
        let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(hosts)?;
        params.distinguished_name = DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, organization);
        Ok::<_, rcgen::Error>(params)
    };
    let generate = || {
        let (ca_key, key) = (generate_key()?, generate_key()?);
        let mut ca = params("kvorum test CA", &[])?;
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let hosts =
            ["127.0.0.1", "localhost"].into_iter().chain(more_hosts.iter().map(String::as_str));
        let mut leaf = params("kvorum test cluster", &Vec::from_iter(hosts))?;
        leaf.use_authority_key_identifier_extension = true;
        leaf.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let ca_pem = ca.self_signed(&ca_key)?.pem();
        let leaf = leaf.signed_by(&key, &Issuer::new(ca, ca_key))?;
        Ok::<_, rcgen::Error>([ca_pem, leaf.pem(), key.serialize_pem()])
    };
    generate().map_err(io::Error::other)
}
