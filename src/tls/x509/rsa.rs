//! RSA signatures for keys of any size that Go accepts.
//!
//! `aws-lc-rs` verifies signatures of keys with 2048 to 8192 bits. Go accepts keys with 1024 bits or
//! more, and old CAs and clients still have them. Their signatures are verified here. This needs no
//! secrets, so the time that it takes does not matter.

use aws_lc_rs::digest::{self, digest};
use aws_lc_rs::signature::{self as algorithms, RsaParameters, UnparsedPublicKey};
use x509_parser::num_bigint::BigUint;

use super::hash::Hash;

/// Go's limits.
const MIN_BITS: u64 = 1024;
const MAX_EXPONENT_BITS: u64 = 31;

/// An RSA public key.
#[derive(Debug, Clone)]
pub(in crate::tls) struct RsaKey {
    /// The DER structure with both numbers.
    der: Vec<u8>,
    modulus: BigUint,
    exponent: BigUint,
}

impl RsaKey {
    /// `None` if Go cannot read such a key: a number is zero, or the exponent has 64 bits or more.
    pub(super) fn new(der: &[u8], modulus: &[u8], exponent: &[u8]) -> Option<RsaKey> {
        let (modulus, exponent) =
            (BigUint::from_bytes_be(modulus), BigUint::from_bytes_be(exponent));
        let is_valid = modulus.bits() > 0 && (1..64).contains(&exponent.bits());
        is_valid.then(|| RsaKey { der: der.to_owned(), modulus, exponent })
    }

    pub(in crate::tls) fn bits(&self) -> u64 {
        self.modulus.bits()
    }
}

/// The padding of the signed hash.
#[derive(Debug, Clone, Copy)]
pub(super) enum Padding {
    Pkcs1,
    Pss,
}

pub(super) fn verifies(
    key: &RsaKey,
    padding: Padding,
    hash: Hash,
    message: &[u8],
    signature: &[u8],
) -> bool {
    if key.bits() < MIN_BITS || key.exponent.bits() > MAX_EXPONENT_BITS {
        return false;
    }
    if (2048..=8192).contains(&key.bits()) {
        let algorithm = parameters(padding, hash);
        return UnparsedPublicKey::new(algorithm, &key.der).verify(message, signature).is_ok();
    }
    let is_odd = |number: &BigUint| number.bit(0);
    let number = BigUint::from_bytes_be(signature);
    let length = key.bits().div_ceil(8);
    if signature.len() as u64 != length
        || number >= key.modulus
        || !is_odd(&key.modulus)
        || !is_odd(&key.exponent)
        || key.exponent.bits() < 2
    {
        return false;
    }
    let signed = number.modpow(&key.exponent, &key.modulus).to_bytes_be();
    match padding {
        Padding::Pkcs1 => is_pkcs1(&signed, length, hash, message),
        Padding::Pss => is_pss(&signed, key.bits() - 1, hash, message).is_some(),
    }
}

fn parameters(padding: Padding, hash: Hash) -> &'static RsaParameters {
    match (padding, hash) {
        (Padding::Pkcs1, Hash::Sha256) => &algorithms::RSA_PKCS1_2048_8192_SHA256,
        (Padding::Pkcs1, Hash::Sha384) => &algorithms::RSA_PKCS1_2048_8192_SHA384,
        (Padding::Pkcs1, Hash::Sha512) => &algorithms::RSA_PKCS1_2048_8192_SHA512,
        (Padding::Pss, Hash::Sha256) => &algorithms::RSA_PSS_2048_8192_SHA256,
        (Padding::Pss, Hash::Sha384) => &algorithms::RSA_PSS_2048_8192_SHA384,
        (Padding::Pss, Hash::Sha512) => &algorithms::RSA_PSS_2048_8192_SHA512,
    }
}

fn function(hash: Hash) -> &'static digest::Algorithm {
    match hash {
        Hash::Sha256 => &digest::SHA256,
        Hash::Sha384 => &digest::SHA384,
        Hash::Sha512 => &digest::SHA512,
    }
}

/// EMSA-PKCS1-v1_5 of RFC 8017: there is one valid encoding, which is compared as a whole.
fn is_pkcs1(signed: &[u8], length: u64, hash: Hash, message: &[u8]) -> bool {
    let digest = digest(function(hash), message);
    let (id, size) = match hash {
        Hash::Sha256 => (1, 32),
        Hash::Sha384 => (2, 48),
        Hash::Sha512 => (3, 64),
    };
    // DigestInfo: the object identifier of the hash function, NULL, and the hash.
    let mut info = vec![0x30, size + 17, 0x30, 13, 0x06, 9];
    info.extend([0x60, 0x86, 0x48, 0x01, 0x65, 0x03, 0x04, 0x02, id, 0x05, 0, 0x04, size]);
    info.extend(digest.as_ref());
    // The first byte of the encoding is zero, so the number does not have it.
    let Some(padding) = usize::try_from(length).ok().and_then(|l| l.checked_sub(info.len() + 3))
    else {
        return false;
    };
    let expected = [&[1], vec![0xff; padding].as_slice(), &[0], &info].concat();
    padding >= 8 && signed == expected
}

/// EMSA-PSS-VERIFY of RFC 8017, with a salt that is as long as the hash.
fn is_pss(signed: &[u8], bits: u64, hash: Hash, message: &[u8]) -> Option<()> {
    let function = function(hash);
    let size = function.output_len();
    let length = usize::try_from(bits.div_ceil(8)).ok()?;
    let mut encoded = vec![0; length.checked_sub(signed.len())?];
    encoded.extend(signed);
    let (masked, rest) = encoded.split_at_checked(length.checked_sub(size + 1)?)?;
    let (seed, end) = rest.split_at_checked(size)?;
    let blocks = (0_u32..).flat_map(|counter| {
        let block = digest(function, &[seed, &counter.to_be_bytes()].concat());
        block.as_ref().to_owned()
    });
    let mut data: Vec<u8> = masked.iter().zip(blocks).map(|(byte, mask)| byte ^ mask).collect();
    // The first bits do not fit into the modulus.
    let unused = u32::try_from(8 * length as u64 - bits).ok()?;
    let keep = 0xff_u8.checked_shr(unused)?;
    let is_short = masked.first()? & !keep == 0;
    *data.first_mut()? &= keep;
    let (padding, salt) = data.split_at_checked(data.len().checked_sub(size)?)?;
    let (one, zeros) = padding.split_last()?;
    let is_padded = *one == 1 && zeros.iter().all(|byte| *byte == 0);
    let hashed = digest(function, message);
    let expected = digest(function, &[&[0; 8], hashed.as_ref(), salt].concat());
    (is_short && is_padded && end == [0xbc] && expected.as_ref() == seed).then_some(())
}
