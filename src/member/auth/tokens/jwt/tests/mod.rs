//! `golang_*` are tokens that golang-jwt, etcd's library, signed without `exp`, and the public
//! keys. The RSA key is in a certificate.

use std::fs;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Instant;

use aws_lc_rs::encoding::{AsDer, EcPrivateKeyRfc5915Der, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{self, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair};
use base64::engine::general_purpose::STANDARD;

use super::super::tests::{clock, mutated, parse_seconds, tampered};
use super::*;

const NOW: u64 = 1_800_000_000;
/// How long a test waits for what must happen.
const WAIT_TIMEOUT: Duration = Duration::from_secs(30);
const METHODS: [&str; 13] = [
    "HS256", "HS384", "HS512", "RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256",
    "ES384", "ES512", "EdDSA",
];

fn load(options: &str, clock: Clock) -> Result<JwtTokens, TokenOptionError> {
    JwtTokens::load(&mut Options::parse(&format!("jwt,{options}"))?, parse_seconds, clock)
}

fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines: Vec<&str> =
        text.as_bytes().chunks(64).map(|line| std::str::from_utf8(line).unwrap()).collect();
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", lines.join("\n"))
}

/// A new key in all formats: private ones, then public ones.
fn new_key(method: &str) -> (Vec<String>, Vec<String>) {
    let ecdsa = |algorithm| {
        let pair = EcdsaKeyPair::generate(algorithm).unwrap();
        let sec1: EcPrivateKeyRfc5915Der = pair.private_key().as_der().unwrap();
        // As `openssl ecparam -genkey` writes it.
        let sec1 = pem("EC PARAMETERS", b"any") + &pem("EC PRIVATE KEY", sec1.as_ref());
        let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
        (
            vec![pem("PRIVATE KEY", pair.to_pkcs8v1().unwrap().as_ref()), sec1],
            vec![pem("PUBLIC KEY", public.as_ref())],
        )
    };
    match method {
        "ES256" => ecdsa(&signature::ECDSA_P256_SHA256_FIXED_SIGNING),
        "ES384" => ecdsa(&signature::ECDSA_P384_SHA384_FIXED_SIGNING),
        "ES512" => ecdsa(&signature::ECDSA_P521_SHA512_FIXED_SIGNING),
        "EdDSA" => {
            let pair = Ed25519KeyPair::generate().unwrap();
            let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
            (
                vec![pem("PRIVATE KEY", pair.to_pkcs8v1().unwrap().as_ref())],
                vec![pem("PUBLIC KEY", public.as_ref())],
            )
        }
        _ if method.starts_with("HS") => (vec!["secret\n".to_owned()], Vec::new()),
        _ => {
            let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
            let pkcs8: Pkcs8V1Der = pair.as_der().unwrap();
            // The PKCS#1 key follows a header of this length.
            let pkcs1 = pem("RSA PRIVATE KEY", &pkcs8.as_ref()[26..]);
            let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
            let public_pkcs1 = pem("RSA PUBLIC KEY", pair.public_key().as_ref());
            (
                vec![pem("PRIVATE KEY", pkcs8.as_ref()), pkcs1],
                vec![pem("PUBLIC KEY", public.as_ref()), public_pkcs1],
            )
        }
    }
}

/// Writes a file and returns its path.
fn write(dir: &Path, name: &str, content: &str) -> String {
    fs::write(dir.join(name), content).unwrap();
    dir.join(name).to_str().unwrap().to_owned()
}

fn of_etcd(user: &str, revision: u64) -> Claims {
    Claims { user: user.to_owned(), revision, password_id: None }
}

#[test]
fn tokens_of_golang_jwt_are_valid() {
    let dir = tempfile::tempdir().unwrap();
    // As an editor on Windows saves it.
    let keys = format!("\u{feff}{}", include_str!("golang_keys.pem"));
    let public = write(dir.path(), "public", &keys);
    let secret = write(dir.path(), "secret", "a secret of golang-jwt");
    for (method, token) in METHODS.iter().zip(include_str!("golang_tokens.txt").lines()) {
        let key =
            if method.starts_with("HS") { ("priv-key", &secret) } else { ("pub-key", &public) };
        let options = format!("sign-method={method},{}={}", key.0, key.1);
        let tokens = load(&options, clock(NOW).1).unwrap();
        assert_eq!(tokens.verify(token), Some(of_etcd("alice", 7)), "{method}");
    }
}

#[test]
fn a_key_that_is_commented_out_is_not_used() {
    let dir = tempfile::tempdir().unwrap();
    let ((_, old), (private, new)) = (new_key("EdDSA"), new_key("EdDSA"));
    let private = write(dir.path(), "private", &private[0]);
    for unused in [format!("#{}", old[0]), format!("# {}\n", old[0].replace('\n', "\n# "))] {
        let public = write(dir.path(), "public", &format!("{unused}{}", new[0]));
        // The two keys must be a pair.
        let options = format!("sign-method=EdDSA,priv-key={private},pub-key={public}");
        load(&options, clock(NOW).1).unwrap();
    }
}

#[test]
fn each_method_accepts_its_tokens_and_no_others() {
    let dir = tempfile::tempdir().unwrap();
    // It takes long to make one.
    let rsa = new_key("RS256");
    for method in METHODS {
        let is_rsa = method.starts_with("RS") || method.starts_with("PS");
        let (private, public) = if is_rsa { rsa.clone() } else { new_key(method) };
        let mut issuers = Vec::new();
        for key in &private {
            let private = write(dir.path(), "private", key);
            issuers.push(format!("priv-key={private}"));
            for (number, key) in public.iter().enumerate() {
                let public = write(dir.path(), &format!("public{number}"), key);
                issuers.push(format!("priv-key={private},pub-key={public}"));
            }
            let load = |key: &String| load(&format!("sign-method={method},{key}"), clock(NOW).1);
            for issuer in issuers.drain(..) {
                let issuer = load(&issuer).unwrap();
                let token = issuer.issue(&Claims::new("jörg", 1 << 60, b"hash")).unwrap();
                let valid = Some(Claims::new("jörg", 1 << 60, b"hash"));
                assert_eq!(issuer.verify(&token), valid, "{method}");
                for number in 0..public.len() {
                    let verifier = format!("pub-key={}/public{number}", dir.path().display());
                    let verifier = load(&verifier).unwrap();
                    assert_eq!(verifier.verify(&token), valid, "{method}");
                    assert_eq!(
                        verifier.issue(&Claims::new("jörg", 1, b"hash")),
                        Err(Error::VerifyOnlyKey)
                    );
                }
            }
        }
        let options = format!("sign-method={method},priv-key={}/private", dir.path().display());
        let issuer = load(&options, clock(NOW).1).unwrap();
        for changed in tampered(&issuer.issue(&Claims::new("jörg", 1, b"hash")).unwrap()) {
            assert_eq!(issuer.verify(&changed), None, "{method}: {changed}");
        }
    }
}

/// A token with the given parts and a correct HS256 signature.
fn signed(secret: &[u8], header: &str, claims: &str) -> String {
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    let key = aws_lc_rs::hmac::Key::new(aws_lc_rs::hmac::HMAC_SHA256, secret);
    let tag = aws_lc_rs::hmac::sign(&key, message.as_bytes());
    format!("{message}.{}", BASE64.encode(tag))
}

#[test]
fn a_token_cannot_select_its_method() {
    let dir = tempfile::tempdir().unwrap();
    let public = &new_key("RS256").1[0];
    let path = write(dir.path(), "public", public);
    let tokens = load(&format!("sign-method=RS256,pub-key={path}"), clock(NOW).1).unwrap();
    for method in ["HS256", "RS256", "none", "rs256"] {
        let header = format!(r#"{{"alg":"{method}"}}"#);
        let token = signed(public.as_bytes(), &header, r#"{"username":"root","revision":1}"#);
        assert_eq!(tokens.verify(&token), None, "{method}");
        let (message, _) = token.rsplit_once('.').unwrap();
        assert_eq!(tokens.verify(&format!("{message}.")), None, "{method}");
    }
}

#[test]
fn claims_are_judged_as_by_golang_jwt() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), "secret", "secret");
    let tokens = load(&format!("sign-method=HS256,priv-key={path}"), clock(NOW).1).unwrap();
    let verify = |claims: &str| tokens.verify(&signed(b"secret", r#"{"alg":"HS256"}"#, claims));
    for (more, is_valid) in [
        ("", true),
        (r#","exp":1800000001"#, true),
        (r#","exp":1800000000"#, false),
        (r#","exp":1800000000.9"#, false),
        (r#","exp":0"#, true),
        (r#","exp":-1"#, false),
        (r#","exp":"1900000000""#, false),
        (r#","exp":null"#, false),
        (r#","nbf":1800000000.9"#, true),
        (r#","nbf":1800000001"#, false),
        (r#","iat":1900000000"#, true),
    ] {
        let claims = format!(r#"{{"username":"alice","revision":3.0{more}}}"#);
        assert_eq!(verify(&claims), is_valid.then(|| of_etcd("alice", 3)), "{claims}");
    }
    for claims in [
        "",
        "null",
        "[]",
        "{}",
        r#"{"username":"a"}"#,
        r#"{"revision":1}"#,
        r#"{"username":1,"revision":1}"#,
        r#"{"username":"a","revision":"1"}"#,
    ] {
        assert_eq!(verify(claims), None, "{claims}");
    }
    let claims = r#"{"username":"alice","revision":3,"exp":1800000001,"nbf":1e9,"x":[{"y":null}]}"#;
    for seed in 0..20_000 {
        verify(&mutated(claims, seed));
        tokens.verify(&mutated(&signed(b"secret", r#"{"alg":"HS256"}"#, claims), seed));
    }
}

#[test]
fn a_token_expires_after_the_ttl() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), "secret", "secret");
    for (ttl, secs) in [("", 300), (",ttl=20s", 20)] {
        let (now, clock) = clock(NOW);
        let tokens = load(&format!("sign-method=HS256,priv-key={path}{ttl}"), clock).unwrap();
        let token = tokens.issue(&Claims::new("alice", 1, b"hash")).unwrap();
        now.fetch_add(secs - 1, Ordering::Relaxed);
        assert!(tokens.verify(&token).is_some());
        now.fetch_add(1, Ordering::Relaxed);
        assert_eq!(tokens.verify(&token), None);
    }
}

#[test]
fn unsuitable_keys_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let (private, public) = new_key("ES256");
    let private = write(dir.path(), "private", &private[0]);
    let public = write(dir.path(), "public", &public[0]);
    let other = write(dir.path(), "other", &new_key("ES256").1[0]);
    let text = write(dir.path(), "text", "no key");
    let label = "ENCRYPTED PRIVATE KEY";
    let pem = format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n");
    let encrypted = write(dir.path(), "encrypted", &pem);
    for (options, named) in [
        (
            format!("ES256,priv-key={private},pub-key={other}"),
            "pub-key does not belong to priv-key",
        ),
        (format!("ES384,priv-key={private}"), "priv-key has no suitable key"),
        (format!("RS256,pub-key={public}"), "pub-key has no suitable key"),
        (format!("ES256,priv-key={public}"), "priv-key has no suitable key"),
        (format!("EdDSA,priv-key={encrypted}"), "the key in priv-key is encrypted"),
        (format!("EdDSA,priv-key={text}"), "priv-key has no suitable key (no PEM block)"),
    ] {
        let error = load(&format!("sign-method={options}"), clock(NOW).1).err().unwrap();
        assert!(error.to_string().contains(named), "{options}: {error}");
    }
}

#[test]
fn changed_key_files_are_read_again() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), "private", &new_key("ES256").0[0]);
    let (_, clock) = clock(NOW);
    let tokens = load(&format!("sign-method=ES256,priv-key={path}"), clock).unwrap();
    let old = tokens.issue(&Claims::new("alice", 1, b"hash")).unwrap();
    let is_valid_later = |token: &str| {
        tokens.keys.refresh();
        tokens.verify(token).is_some()
    };

    fs::write(&path, "damaged").unwrap();
    assert!(is_valid_later(&old), "an invalid file leaves the old key");
    fs::remove_file(&path).unwrap();
    assert!(is_valid_later(&old), "a missing file leaves the old key");
    // The kernel's clock for files can stand still for milliseconds, so each key is in a new file.
    let replace = || {
        let new = write(dir.path(), "new", &new_key("ES256").0[0]);
        fs::rename(new, &path).unwrap();
    };
    replace();
    assert!(!is_valid_later(&old));
    let new = tokens.issue(&Claims::new("alice", 1, b"hash")).unwrap();
    assert!(is_valid_later(&new));

    // The check needs no request, so the first one after a quiet time already finds the new key.
    let replaced = tokens.keys.current();
    replace();
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Arc::ptr_eq(&replaced, &tokens.keys.current()) {
        assert!(Instant::now() < deadline, "the changed key is not in use");
        thread::sleep(Duration::from_millis(10));
    }
    assert_eq!(tokens.verify(&new), None);

    let keys = Arc::downgrade(&tokens.keys);
    drop(tokens);
    while keys.strong_count() > 0 {
        assert!(Instant::now() < deadline, "the thread does not end");
        thread::yield_now();
    }
}

#[test]
fn a_file_system_that_hangs_delays_nobody() {
    let dir = tempfile::tempdir().unwrap();
    let path = write(dir.path(), "private", &new_key("ES256").0[0]);
    let (_, clock) = clock(NOW);
    let tokens = load(&format!("sign-method=ES256,priv-key={path}"), clock).unwrap();
    let old = tokens.issue(&Claims::new("alice", 1, b"hash")).unwrap();
    // Whoever opens a pipe waits until another process writes to it.
    fs::remove_file(&path).unwrap();
    let made = std::process::Command::new("mkfifo").arg(&path).status().unwrap();
    assert!(made.success());

    // This returns when the check has opened the pipe. The check then waits for its content.
    let _writer = fs::File::options().write(true).open(&path).unwrap();
    let (answer, answers) = std::sync::mpsc::channel();
    thread::spawn(move || answer.send(tokens.verify(&old).is_some()));
    assert_eq!(answers.recv_timeout(WAIT_TIMEOUT), Ok(true));
}
