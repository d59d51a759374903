//! Signatures of JSON Web Tokens (RFC 7518 and RFC 8037), and the keys in PEM files.

use aws_lc_rs::error::{KeyRejected, Unspecified};
use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, ParsedPublicKey};
use aws_lc_rs::signature::{EcdsaSigningAlgorithm, EcdsaVerificationAlgorithm};
use aws_lc_rs::signature::{
    RsaKeyPair, RsaParameters, RsaSignatureEncoding, VerificationAlgorithm,
};
use x509_parser::pem::Pem;

use crate::error::Error;

/// Marks an encrypted key, in the label of a PEM block or in the headers of an old one.
const ENCRYPTED: &[u8] = b"ENCRYPTED";

/// A value of `sign-method`.
#[derive(Clone, Copy)]
pub(super) enum Method {
    Hmac(hmac::Algorithm),
    Rsa(&'static RsaSignatureEncoding, &'static RsaParameters),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static EcdsaVerificationAlgorithm),
    Ed25519,
}

impl Method {
    pub(super) fn named(name: &str) -> Option<Method> {
        use signature::*;
        Some(match name {
            "HS256" => Method::Hmac(hmac::HMAC_SHA256),
            "HS384" => Method::Hmac(hmac::HMAC_SHA384),
            "HS512" => Method::Hmac(hmac::HMAC_SHA512),
            "RS256" => Method::Rsa(&RSA_PKCS1_SHA256, &RSA_PKCS1_2048_8192_SHA256),
            "RS384" => Method::Rsa(&RSA_PKCS1_SHA384, &RSA_PKCS1_2048_8192_SHA384),
            "RS512" => Method::Rsa(&RSA_PKCS1_SHA512, &RSA_PKCS1_2048_8192_SHA512),
            "PS256" => Method::Rsa(&RSA_PSS_SHA256, &RSA_PSS_2048_8192_SHA256),
            "PS384" => Method::Rsa(&RSA_PSS_SHA384, &RSA_PSS_2048_8192_SHA384),
            "PS512" => Method::Rsa(&RSA_PSS_SHA512, &RSA_PSS_2048_8192_SHA512),
            "ES256" => Method::Ecdsa(&ECDSA_P256_SHA256_FIXED_SIGNING, &ECDSA_P256_SHA256_FIXED),
            "ES384" => Method::Ecdsa(&ECDSA_P384_SHA384_FIXED_SIGNING, &ECDSA_P384_SHA384_FIXED),
            "ES512" => Method::Ecdsa(&ECDSA_P521_SHA512_FIXED_SIGNING, &ECDSA_P521_SHA512_FIXED),
            "EdDSA" => Method::Ed25519,
            _ => return None,
        })
    }
}

/// A key that can verify tokens, and perhaps issue them.
pub(super) enum Key {
    Hmac(hmac::Key),
    Pair(ParsedPublicKey, Option<Signer>),
}

pub(super) enum Signer {
    Rsa(RsaKeyPair, &'static RsaSignatureEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

impl Key {
    /// Reads the content of the files. The error says what to do.
    pub(super) fn read(
        method: Method,
        private: Option<&[u8]>,
        public: Option<&[u8]>,
    ) -> Result<Key, String> {
        let verification: &'static dyn VerificationAlgorithm = match method {
            Method::Hmac(algorithm) => {
                let secret = private.filter(|secret| !secret.is_empty());
                let secret =
                    secret.ok_or("this sign-method needs a secret in the file priv-key")?;
                return Ok(Key::Hmac(hmac::Key::new(algorithm, secret)));
            }
            Method::Rsa(_, verification) => verification,
            Method::Ecdsa(_, verification) => verification,
            Method::Ed25519 => &signature::ED25519,
        };
        let refused = |name| {
            let is_encrypted = [private, public]
                .into_iter()
                .flatten()
                .any(|pem| pem.windows(ENCRYPTED.len()).any(|part| part == ENCRYPTED));
            move |why| {
                if is_encrypted {
                    return format!(
                        "the key in {name} is encrypted, and a server cannot ask for its password. \
                         Decrypt it with `openssl pkey -in KEY -out PLAIN-KEY`"
                    );
                }
                format!(
                    "{name} has no suitable key ({why}); use an unencrypted PEM file with a key for \
                     sign-method. RSA keys need 2048 to 8192 bits; ES256, ES384 and ES512 need the \
                     curves P-256, P-384 and P-521"
                )
            }
        };
        let public = public
            .map(|pem| first_key(pem, |der| public_key(verification, der)))
            .transpose()
            .map_err(refused("pub-key"))?;
        let signer = private
            .map(|pem| first_key(pem, |der| Signer::new(method, der)))
            .transpose()
            .map_err(refused("priv-key"))?;
        let public = match (public, &signer) {
            (None, None) => {
                return Err(
                    "a key is missing; add priv-key=FILE, or pub-key=FILE on members that \
                            only verify tokens"
                        .to_owned(),
                );
            }
            (Some(public), None) => public,
            (None, Some(signer)) => signer
                .public_key(verification)
                .map_err(|why| refused("priv-key")(why.to_string()))?,
            (Some(public), Some(signer)) => {
                let is_pair = signer
                    .sign(b"pair")
                    .is_ok_and(|signature| public.verify_sig(b"pair", &signature).is_ok());
                if !is_pair {
                    return Err(
                        "pub-key does not belong to priv-key; correct one, or remove pub-key"
                            .to_owned(),
                    );
                }
                public
            }
        };
        Ok(Key::Pair(public, signer))
    }

    pub(super) fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        match self {
            Key::Hmac(key) => Ok(hmac::sign(key, message).as_ref().to_vec()),
            Key::Pair(_, None) => Err(Error::VerifyOnlyKey),
            // It fails only if the system has no random numbers.
            Key::Pair(_, Some(signer)) => signer.sign(message).map_err(|_| Error::Stopped),
        }
    }

    pub(super) fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match self {
            Key::Hmac(key) => hmac::verify(key, message, signature).is_ok(),
            Key::Pair(public, _) => public.verify_sig(message, signature).is_ok(),
        }
    }
}

impl Signer {
    fn new(method: Method, der: &[u8]) -> Result<Signer, KeyRejected> {
        Ok(match method {
            Method::Rsa(encoding, _) => {
                let pair = RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der))?;
                Signer::Rsa(pair, encoding)
            }
            Method::Ecdsa(algorithm, _) => {
                Signer::Ecdsa(EcdsaKeyPair::from_private_key_der(algorithm, der)?)
            }
            Method::Ed25519 | Method::Hmac(_) => Signer::Ed25519(Ed25519KeyPair::from_pkcs8(der)?),
        })
    }

    fn public_key(
        &self,
        verification: &'static dyn VerificationAlgorithm,
    ) -> Result<ParsedPublicKey, KeyRejected> {
        let bytes = match self {
            Signer::Rsa(pair, _) => pair.public_key().as_ref(),
            Signer::Ecdsa(pair) => pair.public_key().as_ref(),
            Signer::Ed25519(pair) => pair.public_key().as_ref(),
        };
        ParsedPublicKey::new(verification, bytes)
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Unspecified> {
        let random = SystemRandom::new();
        Ok(match self {
            Signer::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message, &mut signature)?;
                signature
            }
            Signer::Ecdsa(pair) => pair.sign(&random, message)?.as_ref().to_vec(),
            Signer::Ed25519(pair) => pair.try_sign(message)?.as_ref().to_vec(),
        })
    }
}

/// The key may be in a certificate.
fn public_key(
    verification: &'static dyn VerificationAlgorithm,
    der: &[u8],
) -> Result<ParsedPublicKey, KeyRejected> {
    match x509_parser::parse_x509_certificate(der) {
        Ok((_, certificate)) => ParsedPublicKey::new(verification, certificate.public_key().raw),
        Err(_) => ParsedPublicKey::new(verification, der),
    }
}

/// Returns the first key of a PEM file. `openssl ecparam -genkey` writes parameters before it.
fn first_key<T>(pem: &[u8], parse: impl Fn(&[u8]) -> Result<T, KeyRejected>) -> Result<T, String> {
    let mut refused = "no PEM block".to_owned();
    // Editors on Windows save a byte-order mark.
    let pem = pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem);
    for block in Pem::iter_from_buffer(pem) {
        let parsed = block.map_err(|error| error.to_string());
        match parsed.and_then(|block| parse(&block.contents).map_err(|error| error.to_string())) {
            Ok(key) => return Ok(key),
            Err(error) => refused = error,
        }
    }
    Err(refused)
}
