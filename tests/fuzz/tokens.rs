//! The key files that `--auth-token` names. Tokens themselves are damaged by the tests beside their
//! code.

use std::fs;
use std::time::Duration;

use kvorum_member::auth::tokens::Tokens;
use test_support::damage;

use super::{run, scratch};

/// An RSA key in a certificate, and public keys for ECDSA and Ed25519.
const KEYS: &str = include_str!("../../src/member/auth/tokens/jwt/tests/golang_keys.pem");

#[test]
fn token_keys() {
    let dir = scratch();
    let path = dir.path().join("keys");
    let load = |method: &str| {
        let option = format!("jwt,sign-method={method},pub-key={}", path.display());
        Tokens::load(&option, Duration::ZERO, |_| Ok(Duration::from_secs(60)))
    };
    fs::write(&path, KEYS).unwrap();
    let methods = ["RS256", "PS512", "ES256", "ES384", "ES512", "EdDSA"];
    for method in methods {
        load(method).unwrap_or_else(|error| panic!("{method}: {error}"));
    }
    run("token_keys", 500, |rng| {
        let mut damaged = KEYS.as_bytes().to_vec();
        damage::bytes(&mut damaged, rng.next());
        fs::write(&path, damaged).unwrap();
        if let Ok(Tokens::Jwt(tokens)) = load(rng.pick(&methods)) {
            assert_eq!(tokens.verify("e30.e30.e30"), None);
        }
    });
}
