//! Public keys and the signatures that they verify, with the algorithms and sizes that Go accepts.
//!
//! `aws-lc-rs` lacks the curve P-224, and RSA keys above 8192 bits. Below 2048 bits, it lacks PSS and SHA-384.

use aws_lc_rs::signature::{self as algorithms, UnparsedPublicKey, VerificationAlgorithm};
use x509_parser::num_bigint::BigUint;

use super::der::{
    BIT_STRING, Der, INTEGER, OBJECT_IDENTIFIER, SEQUENCE, constructed, number, octets, unsigned,
};
use super::hash::Hash;

/// How a message is signed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::tls) enum Algorithm {
    RsaPkcs1(Hash),
    /// The salt is as long as the hash.
    RsaPss(Hash),
    Ecdsa(Hash),
    Ed25519,
    /// SHA-1 or MD5. Go refuses such signatures.
    Insecure,
    Unknown,
}

/// An elliptic curve.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::tls) enum Curve {
    P256,
    P384,
    P521,
}

/// A public key.
#[derive(Debug, Clone)]
pub(in crate::tls) enum PublicKey {
    /// The length of the modulus in bits, and the DER structure with both numbers.
    Rsa(u64, Vec<u8>),
    /// The curve and the uncompressed point.
    Ecdsa(Curve, Vec<u8>),
    Ed25519(Vec<u8>),
    /// A key that cannot verify signatures here.
    Other,
}

const RSA: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01];
const RSA_PSS: u8 = 10;
const MGF1: u8 = 8;
const ECDSA_SHA2: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03];
const ECDSA_SHA1: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x01];
const ED25519: &[u8] = &[0x2b, 0x65, 0x70];
const SHA2: &[u8] = &[0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02];
const EC_KEY: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01];
const P224: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x21];
const P256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07];
const P384: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x22];
const P521: &[u8] = &[0x2b, 0x81, 0x04, 0x00, 0x23];

impl Algorithm {
    /// `None` if Go refuses a certificate with such an identifier.
    pub(super) fn parse(identifier: &[u8]) -> Option<Algorithm> {
        let (oid, parameters) = parts(Der(identifier))?;
        let (family, last) = oid.split_at(oid.len().saturating_sub(1));
        Some(match (family, last) {
            _ if oid == ED25519 && parameters.is_empty() => Algorithm::Ed25519,
            _ if oid == ECDSA_SHA1 => Algorithm::Insecure,
            (RSA, [4 | 5]) => Algorithm::Insecure,
            (RSA, [11]) => Algorithm::RsaPkcs1(Hash::Sha256),
            (RSA, [12]) => Algorithm::RsaPkcs1(Hash::Sha384),
            (RSA, [13]) => Algorithm::RsaPkcs1(Hash::Sha512),
            (RSA, [RSA_PSS]) => pss_hash(parameters).map_or(Algorithm::Unknown, Algorithm::RsaPss),
            (ECDSA_SHA2, [2]) => Algorithm::Ecdsa(Hash::Sha256),
            (ECDSA_SHA2, [3]) => Algorithm::Ecdsa(Hash::Sha384),
            (ECDSA_SHA2, [4]) => Algorithm::Ecdsa(Hash::Sha512),
            _ => Algorithm::Unknown,
        })
    }
}

/// The object identifier and the parameters in an algorithm identifier.
fn parts(mut identifier: Der<'_>) -> Option<(&[u8], Der<'_>)> {
    let oid = identifier.oid()?;
    let is_valid = identifier.is_empty() || Der(identifier.0).any().is_some();
    is_valid.then_some((oid, identifier))
}

/// As in Go, the hash functions must be the same, and the salt must be as long as the hash.
fn pss_hash(mut parameters: Der<'_>) -> Option<Hash> {
    let mut fields = parameters.enter(SEQUENCE)?;
    let hash = hash_function(fields.enter(constructed(0))?.enter(SEQUENCE)?)?;
    let mut generator = fields.enter(constructed(1))?.enter(SEQUENCE)?;
    let name = generator.expect(OBJECT_IDENTIFIER)?;
    let is_mgf1 = name.split_last() == Some((&MGF1, RSA));
    let is_same = hash_function(generator.enter(SEQUENCE)?)? == hash;
    let salt = number(fields.enter(constructed(2))?.expect(INTEGER)?)?;
    let trailer = match fields.optional(constructed(3))? {
        Some(content) => number(Der(content).expect(INTEGER)?)?,
        None => 1,
    };
    (is_mgf1 && is_same && salt == hash.length() && trailer == 1).then_some(hash)
}

/// The hash function in an algorithm identifier without parameters.
fn hash_function(mut identifier: Der<'_>) -> Option<Hash> {
    let (last, family) = identifier.expect(OBJECT_IDENTIFIER)?.split_last()?;
    let has_parameters = !matches!(identifier.0, [] | [0x05, 0x00]);
    match last {
        _ if family != SHA2 || has_parameters => None,
        1 => Some(Hash::Sha256),
        2 => Some(Hash::Sha384),
        3 => Some(Hash::Sha512),
        _ => None,
    }
}

impl PublicKey {
    /// `None` if Go refuses a certificate with such a key.
    pub(super) fn parse(info: &[u8]) -> Option<PublicKey> {
        let mut info = Der(info).enter(SEQUENCE)?;
        let (oid, mut parameters) = parts(info.enter(SEQUENCE)?)?;
        let data = octets(info.expect(BIT_STRING)?)?;
        if oid.split_last() == Some((&1, RSA)) {
            // The parameters must be NULL.
            (parameters.0 == [0x05, 0x00]).then_some(())?;
            let mut fields = Der(data).enter(SEQUENCE)?;
            let modulus = unsigned(fields.expect(INTEGER)?)?;
            let exponent = unsigned(fields.expect(INTEGER)?)?;
            let is_valid = bits(modulus) > 0 && (1..64).contains(&bits(exponent));
            return is_valid.then(|| PublicKey::Rsa(bits(modulus), data.to_owned()));
        }
        if oid == EC_KEY {
            let curve = match parameters.oid()? {
                P224 => return Some(PublicKey::Other),
                P256 => Curve::P256,
                P384 => Curve::P384,
                P521 => Curve::P521,
                _ => return None,
            };
            let length = match curve {
                Curve::P256 => 65,
                Curve::P384 => 97,
                Curve::P521 => 133,
            };
            let is_uncompressed = data.len() == length && data.first() == Some(&4);
            return is_uncompressed.then(|| PublicKey::Ecdsa(curve, data.to_owned()));
        }
        if oid == ED25519 {
            let is_valid = parameters.is_empty() && data.len() == 32;
            return is_valid.then(|| PublicKey::Ed25519(data.to_owned()));
        }
        Some(PublicKey::Other)
    }

    /// Whether it is an RSA key whose size `aws-lc-rs` does not support with this algorithm.
    pub(super) fn has_unsupported_size(&self, algorithm: Algorithm) -> bool {
        let is_rsa = matches!(algorithm, Algorithm::RsaPkcs1(_) | Algorithm::RsaPss(_));
        matches!(self, PublicKey::Rsa(bits, _) if is_rsa && rsa(*bits, algorithm).is_none())
    }

    /// Whether the owner of the key signed the message.
    pub(in crate::tls) fn verifies(
        &self,
        algorithm: Algorithm,
        message: &[u8],
        signature: &[u8],
    ) -> bool {
        let check = |algorithm: &'static dyn VerificationAlgorithm, key: &[u8]| {
            UnparsedPublicKey::new(algorithm, key).verify(message, signature).is_ok()
        };
        match (self, algorithm) {
            (PublicKey::Rsa(bits, key), _) => {
                rsa(*bits, algorithm).is_some_and(|algorithm| check(algorithm, key))
            }
            (PublicKey::Ecdsa(curve, point), Algorithm::Ecdsa(hash)) => {
                check(ecdsa(*curve, hash), point)
            }
            (PublicKey::Ed25519(key), Algorithm::Ed25519) => check(&algorithms::ED25519, key),
            _ => false,
        }
    }
}

fn bits(number: &[u8]) -> u64 {
    BigUint::from_bytes_be(number).bits()
}

fn rsa(bits: u64, algorithm: Algorithm) -> Option<&'static dyn VerificationAlgorithm> {
    Some(match (bits, algorithm) {
        (1024..=8192, Algorithm::RsaPkcs1(Hash::Sha256)) => {
            &algorithms::RSA_PKCS1_1024_8192_SHA256_FOR_LEGACY_USE_ONLY
        }
        (1024..=8192, Algorithm::RsaPkcs1(Hash::Sha512)) => {
            &algorithms::RSA_PKCS1_1024_8192_SHA512_FOR_LEGACY_USE_ONLY
        }
        (2048..=8192, Algorithm::RsaPkcs1(Hash::Sha384)) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        (2048..=8192, Algorithm::RsaPss(Hash::Sha256)) => &algorithms::RSA_PSS_2048_8192_SHA256,
        (2048..=8192, Algorithm::RsaPss(Hash::Sha384)) => &algorithms::RSA_PSS_2048_8192_SHA384,
        (2048..=8192, Algorithm::RsaPss(Hash::Sha512)) => &algorithms::RSA_PSS_2048_8192_SHA512,
        _ => return None,
    })
}

fn ecdsa(curve: Curve, hash: Hash) -> &'static dyn VerificationAlgorithm {
    match (curve, hash) {
        (Curve::P256, Hash::Sha256) => &algorithms::ECDSA_P256_SHA256_ASN1,
        (Curve::P256, Hash::Sha384) => &algorithms::ECDSA_P256_SHA384_ASN1,
        (Curve::P256, Hash::Sha512) => &algorithms::ECDSA_P256_SHA512_ASN1,
        (Curve::P384, Hash::Sha256) => &algorithms::ECDSA_P384_SHA256_ASN1,
        (Curve::P384, Hash::Sha384) => &algorithms::ECDSA_P384_SHA384_ASN1,
        (Curve::P384, Hash::Sha512) => &algorithms::ECDSA_P384_SHA512_ASN1,
        (Curve::P521, Hash::Sha256) => &algorithms::ECDSA_P521_SHA256_ASN1,
        (Curve::P521, Hash::Sha384) => &algorithms::ECDSA_P521_SHA384_ASN1,
        (Curve::P521, Hash::Sha512) => &algorithms::ECDSA_P521_SHA512_ASN1,
    }
}
