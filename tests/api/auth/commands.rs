//! The ways to say who one is, on a single member: passwords, certificates and signed tokens. etcd and
//! kvorum are asked the same. `tests/program/etcdctl/users.rs` compares etcdctl's commands.

use std::fs;
use std::path::Path;
use std::process::Command;

use aws_lc_rs::encoding::{AsDer as _, Pkcs8V1Der, PublicKeyX509Der};
use aws_lc_rs::rsa::KeySize;
use aws_lc_rs::signature::{
    ECDSA_P521_SHA512_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _, RsaKeyPair,
};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use test_common::ca::Ca;
use test_common::judge;
use test_support::member::TestServer;
use test_support::ports::free_port;
use test_support::{http, server};

use crate::auth::users::{CHEAP, etcdctl, set_up};

/// Asks the gateway. Returns the status and the answer without its header.
fn ask(server: &TestServer, path: &str, token: &str, body: &Value) -> (u16, Value) {
    let headers = [("authorization", token)];
    let headers = if token.is_empty() { &[][..] } else { &headers };
    let body = body.to_string();
    let answer = http::request(&server.client_address(), "POST", path, headers, body.as_bytes());
    let answer = answer.unwrap();
    let mut value: Value = serde_json::from_slice(&answer.body).unwrap();
    value.as_object_mut().unwrap().remove("header");
    (answer.status, value)
}

fn login(server: &TestServer) -> String {
    let body = json!({"name": "app", "password": "secret"});
    let (status, answer) = ask(server, "/v3/auth/authenticate", "", &body);
    assert_eq!(status, 200, "{answer}");
    answer["token"].as_str().unwrap().to_owned()
}

/// Puts and reads a key, and reads another.
fn use_token(server: &TestServer, token: &str) -> [(u16, Value); 3] {
    let key = |key: &str| STANDARD.encode(key);
    [
        ask(server, "/v3/kv/put", token, &json!({"key": key("app/k"), "value": key("v")})),
        ask(server, "/v3/kv/range", token, &json!({"key": key("app/k"), "keys_only": true})),
        ask(server, "/v3/kv/range", token, &json!({"key": key("other")})),
    ]
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn a_simple_token_outlives_a_restart_and_ends_with_authentication() {
    let judges = judge::find();
    let mut server = TestServer::start(&server::kvorum(), &[CHEAP]);
    set_up(&judges.etcdctl, &server);
    let token = login(&server);
    let statuses =
        |server: &TestServer, token: &str| use_token(server, token).map(|(status, _)| status);
    assert_eq!(statuses(&server, &token), [200, 200, 403]);
    server.restart();
    assert_eq!(statuses(&server, &token), [200, 200, 403]);
    assert_eq!(statuses(&server, &format!("Bearer {token}")), [200, 200, 403]);
    for line in ["--user=root:secret auth disable", "auth enable"] {
        etcdctl(&judges.etcdctl, &server, line).unwrap();
    }
    assert_eq!(statuses(&server, &token), [401; 3]);
    assert_eq!(statuses(&server, &login(&server)), [200, 200, 403]);
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", STANDARD.encode(der))
}

/// Writes a new key for the method to `private` and, if there is one, `public`.
fn write_key(method: &str, directory: &Path) -> String {
    let (private, public) = match method {
        "RS256" => {
            let pair = RsaKeyPair::generate(KeySize::Rsa2048).unwrap();
            let private: Pkcs8V1Der = pair.as_der().unwrap();
            let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
            (private.as_ref().to_vec(), public.as_ref().to_vec())
        }
        "ES512" => {
            let pair = EcdsaKeyPair::generate(&ECDSA_P521_SHA512_FIXED_SIGNING).unwrap();
            let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
            (pair.to_pkcs8v1().unwrap().as_ref().to_vec(), public.as_ref().to_vec())
        }
        "EdDSA" => {
            let pair = Ed25519KeyPair::generate().unwrap();
            let public: PublicKeyX509Der = pair.public_key().as_der().unwrap();
            (pair.to_pkcs8v1().unwrap().as_ref().to_vec(), public.as_ref().to_vec())
        }
        _ => {
            fs::write(directory.join("private"), "a secret\n").unwrap();
            return format!("--auth-token=jwt,sign-method={method},priv-key=private");
        }
    };
    fs::write(directory.join("private"), pem("PRIVATE KEY", &private)).unwrap();
    fs::write(directory.join("public"), pem("PUBLIC KEY", &public)).unwrap();
    format!("--auth-token=jwt,sign-method={method},priv-key=private,pub-key=public,ttl=1h")
}

#[test]
#[ignore = "needs etcd: just test-etcd"]
fn etcd_and_kvorum_accept_each_others_signed_tokens() {
    let judges = judge::find();
    for method in ["RS256", "ES512", "EdDSA", "HS256"] {
        let directory = tempfile::tempdir().unwrap();
        let option = write_key(method, directory.path());
        let servers = [("etcd", judges.etcd.clone()), ("kvorum", server::kvorum())];
        let mut servers = servers.map(|(name, program)| {
            let mut server = TestServer::new(&program, directory.path(), name, &[CHEAP, &option]);
            server.serve();
            set_up(&judges.etcdctl, &server);
            server
        });
        let tokens = servers.each_ref().map(login);
        let uses = |servers: &[TestServer; 2]| {
            let uses = servers
                .each_ref()
                .map(|server| tokens.each_ref().map(|token| use_token(server, token)));
            assert_eq!(uses[0], uses[1], "{method}");
            uses[0].clone().map(|of_token| of_token.map(|(status, _)| status))
        };
        assert_eq!(uses(&servers), [[200, 200, 403]; 2], "{method}");
        servers.iter_mut().for_each(TestServer::restart);
        assert_eq!(uses(&servers), [[200, 200, 403]; 2], "{method}");
        // The revision in the tokens is old now.
        for server in &servers {
            let line = "--user=root:secret user add another:secret";
            etcdctl(&judges.etcdctl, server, line).unwrap();
        }
        assert_eq!(uses(&servers), [[400; 3]; 2], "{method}");
    }
}

/// What clients with certificates run, and who they are.
const WITH_CERTIFICATE: &[(&str, &str)] = &[
    ("alice", "put k 1"),
    ("alice", "user add root:secret"),
    ("alice", "user add alice --no-password"),
    ("alice", "role add reader"),
    ("alice", "role grant-permission reader read k"),
    ("alice", "user grant-role alice reader"),
    ("alice", "auth enable"),
    ("alice", "get k"),
    ("alice", "put k 2"),
    ("alice", "user get alice"),
    ("alice", "user list"),
    ("alice", "member list -w json"),
    ("root", "user list"),
    ("root", "put k 3"),
    ("nobody", "get k"),
    ("nobody", "put k 4"),
    ("", "get k"),
    ("", "--user=root:secret get k"),
    // A token counts more than the certificate.
    ("alice", "--user=root:secret put k 5"),
    ("alice", "--user=alice:secret get k"),
    ("root", "--user=root:wrong get k"),
];

/// Runs [`WITH_CERTIFICATE`], and asks the gateway before and after it. Returns all answers.
fn answers_to_certificates(program: &Path, client: &Path) -> Vec<String> {
    let directory = tempfile::tempdir().unwrap();
    let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
    let ca = Ca::new("ca");
    write("ca.pem", &ca.pem);
    for name in ["server", "alice", "root", "nobody", ""] {
        let (certificate, key) = ca.issue(name);
        write(&format!("{name}.pem"), &certificate);
        write(&format!("{name}.key"), &key);
    }
    let flags = [
        CHEAP,
        "--client-cert-auth",
        "--trusted-ca-file=ca.pem",
        "--cert-file=server.pem",
        "--key-file=server.key",
        "--peer-trusted-ca-file=ca.pem",
        "--peer-cert-file=server.pem",
        "--peer-key-file=server.key",
    ];
    let mut server = TestServer::new(program, directory.path(), "data", &flags);
    server.plain_port = Some(free_port());
    server.serve();
    let gateway = |name: &str, path: &str| {
        let files = [format!("{name}.pem"), format!("{name}.key")];
        let url = format!("{}{path}", server.client_url());
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--show-error", "--write-out", " %{http_code}"])
            .args(["--cacert", "ca.pem", "--cert", &files[0], "--key", &files[1], &url])
            .current_dir(directory.path());
        if path.starts_with("/v3") {
            curl.args(["--data", r#"{"key":"aw=="}"#]);
        }
        let answer = curl.output().unwrap();
        assert!(answer.status.success(), "{path}: {answer:?}");
        let answer = String::from_utf8(answer.stdout).unwrap();
        // etcd's JSON library adds spaces at random.
        let answer = answer.replace(", \"", ",\"");
        // A good one has the server's ids.
        let answer = answer.strip_suffix(" 200").map_or(answer.clone(), |_| "200".to_owned());
        format!("{name:?} {path}: {answer}")
    };
    let paths = ["/v3/kv/range", "/v3beta/kv/range", "/v3/unknown", "/version"];
    let all = || ["alice", ""].into_iter().flat_map(|name| paths.map(|path| gateway(name, path)));
    let mut answers: Vec<String> = all().collect();
    answers.extend(WITH_CERTIFICATE.iter().map(|(name, line)| {
        let files = format!("--cacert=ca.pem --cert={name}.pem --key={name}.key");
        let answer = etcdctl(client, &server, &format!("{files} {line}"));
        // For a certificate without a name, etcd has two errors, and kvorum one of them.
        let is_nobodys = name.is_empty() && !line.contains("--user");
        let answer = answer.map_err(|text| if is_nobodys { String::new() } else { text });
        // The list of members has the server's ids.
        let answer = answer.map(|text| if line.contains("json") { String::new() } else { text });
        format!("{name:?} {line}: {answer:?}")
    }));
    answers.extend(all());
    answers
}

#[test]
#[ignore = "needs other programs: just test-tools"]
fn a_certificate_names_the_user_and_the_gateway_refuses_it() {
    let judges = judge::find();
    let etcd = answers_to_certificates(&judges.etcd, &judges.etcdctl);
    let kvorum = answers_to_certificates(&server::kvorum(), &judges.etcdctl);
    for (etcd, kvorum) in etcd.iter().zip(&kvorum) {
        assert_eq!(kvorum, etcd);
    }
    let refused = r#""alice" /v3/kv/range: CommonName of client sending a request against gateway"#;
    assert_eq!(kvorum.iter().filter(|answer| answer.starts_with(refused)).count(), 1);
    assert!(kvorum.contains(&r#""alice" get k: Ok("k\n1\n")"#.to_owned()), "{kvorum:#?}");
}
