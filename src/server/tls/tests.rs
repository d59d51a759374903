use std::os::unix::fs::PermissionsExt as _;

use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
};

use std::fs;
use std::path::Path;

use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;

use super::client::ClientTls;
use super::x509::Certificate;
use super::*;

/// The common name of a certificate in DER.
pub(crate) fn common_name(certificate: &[u8]) -> Option<String> {
    Certificate::parse(certificate).ok()?.common_name().map(str::to_owned)
}

/// A certificate authority and a directory for the certificates that it signs.
pub(crate) struct TestCa {
    pub(crate) dir: tempfile::TempDir,
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl TestCa {
    pub(crate) fn new() -> TestCa {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "test CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), &pem).unwrap();
        TestCa { dir, issuer: Issuer::new(params, key), pem }
    }

    /// A CA that this one has signed.
    fn intermediate(&self, name: &str) -> TestCa {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.signed_by(&key, &self.issuer).unwrap().pem();
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("ca.pem"), &pem).unwrap();
        TestCa { dir, issuer: Issuer::new(params, key), pem }
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// The CA's certificate in PEM.
    pub(crate) fn pem(&self) -> &str {
        &self.pem
    }

    /// Writes `name.pem` and `name.key`, for servers and clients and valid for localhost.
    pub(crate) fn issue(&self, name: &str, common_name: &str) {
        self.issue_for(name, common_name, &["localhost", "127.0.0.1"]);
    }

    /// Like [`TestCa::issue`], but valid for these hosts.
    pub(crate) fn issue_for(&self, name: &str, common_name: &str, hosts: &[&str]) {
        let sans: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
        let mut params = CertificateParams::new(sans).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "tests");
        params.distinguished_name.push(DnType::CommonName, common_name);
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        fs::write(self.path(&format!("{name}.pem")), cert.pem()).unwrap();
        fs::write(self.path(&format!("{name}.key")), key.serialize_pem()).unwrap();
    }

    /// Settings of a server with the certificate `name`.
    pub(crate) fn settings(&self, name: &str) -> TlsSettings {
        TlsSettings {
            cert_file: Some(self.path(&format!("{name}.pem"))),
            key_file: Some(self.path(&format!("{name}.key"))),
            ..TlsSettings::default()
        }
    }
}

fn error(settings: TlsSettings) -> String {
    Tls::load(settings).expect_err("these settings are wrong").to_string()
}

#[test]
fn each_mistake_names_the_flag_or_the_file() {
    let ca = TestCa::new();
    ca.issue("a", "a");
    ca.issue("b", "b");
    let good = ca.settings("a");
    Tls::load(good.clone()).expect("the settings to break");

    let no_key = TlsSettings { key_file: None, ..good.clone() };
    assert!(error(no_key).contains("set --key-file"));
    let no_cert = TlsSettings { cert_file: None, side: Side::Peer, ..good.clone() };
    assert!(error(no_cert).contains("set --peer-cert-file"));
    assert!(error(TlsSettings::default()).contains("--cert-file"));

    let absent = TlsSettings { cert_file: Some(ca.path("none.pem")), ..good.clone() };
    let text = error(absent);
    assert!(text.contains("--cert-file") && text.contains("none.pem"), "{text}");

    let other_key = TlsSettings { key_file: Some(ca.path("b.key")), ..good.clone() };
    let text = error(other_key);
    assert!(text.contains("b.key") && text.contains("is not the key of"), "{text}");

    let swapped = TlsSettings { key_file: Some(ca.path("a.pem")), ..good.clone() };
    assert!(error(swapped).contains("no PEM private key"));
    let swapped = TlsSettings { cert_file: Some(ca.path("a.key")), ..good.clone() };
    assert!(error(swapped).contains("no PEM certificate"));

    fs::write(ca.path("junk"), "-----BEGIN CERTIFICATE-----\n!!!\n").unwrap();
    let junk = TlsSettings { trusted_ca_file: Some(ca.path("junk")), ..good.clone() };
    assert!(error(junk).contains("--trusted-ca-file"));

    let names = vec!["a".to_owned()];
    let no_ca = TlsSettings { allowed_hostnames: names, ..good.clone() };
    assert!(error(no_ca).contains("--client-cert-allowed-hostname needs the CA"));
    let no_ca = TlsSettings { client_cert_auth: true, ..good };
    let text = error(no_ca);
    assert!(text.contains("--client-cert-auth") && text.contains("--trusted-ca-file"), "{text}");
}

#[test]
fn versions_go_from_min_to_max() {
    let names = |min, max| -> Vec<u16> {
        versions(min, max).unwrap().iter().map(|version| u16::from(version.version)).collect()
    };
    let (v12, v13) = (0x0303, 0x0304);
    assert_eq!(names(None, None), [v13, v12]);
    assert_eq!(names(Some(TlsVersion::Tls13), None), [v13]);
    assert_eq!(names(None, Some(TlsVersion::Tls12)), [v12]);
    assert!(matches!(
        versions(Some(TlsVersion::Tls13), Some(TlsVersion::Tls12)),
        Err(TlsError::NoVersion)
    ));
}

#[test]
fn only_suites_of_tls_1_2_are_chosen() {
    let suites = |ids: &[u16]| {
        let suites = provider(ids).cipher_suites.into_iter();
        let (new, old): (Vec<_>, Vec<_>) = suites.partition(|suite| suite.tls13().is_some());
        let old = old.iter().map(|suite| u16::from(suite.suite())).collect::<Vec<_>>();
        (new.len(), old)
    };
    assert_eq!(suites(&[]).1.len(), 6);
    assert_eq!(suites(&[0xc02b]), (3, vec![0xc02b]));
}

#[test]
fn a_certificate_made_once_is_found_again() {
    let dir = tempfile::tempdir().unwrap();
    let auto = AutoTls {
        dir: dir.path().join("fixtures").join("client"),
        hosts: vec!["127.0.0.1".to_owned(), String::new(), "localhost".to_owned()],
        validity_years: 1,
    };
    let settings = TlsSettings { auto: Some(auto.clone()), ..TlsSettings::default() };
    Tls::load(settings.clone()).unwrap();
    let files = || ["cert.pem", "key.pem"].map(|name| fs::read(auto.dir.join(name)).unwrap());
    let first = files();
    Tls::load(settings.clone()).unwrap();
    assert_eq!(files(), first, "made again although it was there");

    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&auto.dir.join("key.pem")), 0o600);
    let left = fs::read_dir(&auto.dir).unwrap().count();
    assert_eq!(left, 2, "something else was left behind");

    // If one of the two files is missing, both are generated again.
    fs::remove_file(auto.dir.join("key.pem")).unwrap();
    Tls::load(settings.clone()).unwrap();
    assert_ne!(files(), first);

    let never = AutoTls { validity_years: 0, dir: dir.path().join("other"), ..auto };
    let text = error(TlsSettings { auto: Some(never), ..TlsSettings::default() });
    assert!(text.contains("--self-signed-cert-validity"), "{text}");
}

#[test]
fn generated_keys_are_on_the_curve_p256() {
    let dir = tempfile::tempdir().unwrap();
    let auto = AutoTls { dir: dir.path().to_owned(), hosts: Vec::new(), validity_years: 1 };
    let (_, self_signed_key) = self_signed(Side::Client, &auto).unwrap();
    let [_, _, test_cluster_key] = test_certificates(&[]).unwrap();
    let ca = authority::Authority::new("CA").unwrap();
    let issued = ca.issue(authority::Subject::Server(&["localhost"])).unwrap();
    let keys = [
        ("--auto-tls", fs::read_to_string(self_signed_key).unwrap()),
        ("a test cluster", test_cluster_key),
        ("a CA", ca.own.key),
        ("a certificate of that CA", issued.key),
    ];
    for (owner, key) in keys {
        let algorithm = KeyPair::from_pem(&key).unwrap().algorithm();
        assert_eq!(algorithm, &rcgen::PKCS_ECDSA_P256_SHA256, "the key of {owner}");
    }
}

/// etcd generates keys on the curve P-521.
#[test]
fn a_pair_that_etcd_made_is_used_again() {
    let dir = tempfile::tempdir().unwrap();
    let auto = AutoTls {
        dir: dir.path().to_owned(),
        hosts: vec!["127.0.0.1".to_owned()],
        validity_years: 1,
    };
    let mut params = CertificateParams::new(auto.hosts.clone()).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P521_SHA512).unwrap();
    let made = params.self_signed(&key).unwrap().pem();
    fs::write(auto.dir.join("cert.pem"), &made).unwrap();
    fs::write(auto.dir.join("key.pem"), key.serialize_pem()).unwrap();
    Tls::load(TlsSettings { auto: Some(auto.clone()), ..TlsSettings::default() }).unwrap();
    assert_eq!(fs::read_to_string(auto.dir.join("cert.pem")).unwrap(), made);
}

/// etcd uses an expired certificate again (etcd-io/etcd#12427).
#[test]
fn an_expired_certificate_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let auto = AutoTls {
        dir: dir.path().to_owned(),
        hosts: vec!["localhost".to_owned()],
        validity_years: 1,
    };
    let mut params = CertificateParams::new(auto.hosts.clone()).unwrap();
    params.not_after = rcgen::date_time_ymd(2020, 1, 1);
    let key = KeyPair::generate().unwrap();
    let expired = params.self_signed(&key).unwrap().pem();
    let file = |name: &str| fs::read_to_string(auto.dir.join(name)).unwrap();
    fs::write(auto.dir.join("cert.pem"), &expired).unwrap();
    fs::write(auto.dir.join("key.pem"), key.serialize_pem()).unwrap();
    Tls::load(TlsSettings { auto: Some(auto.clone()), ..TlsSettings::default() }).unwrap();
    assert_ne!(file("cert.pem"), expired);
    assert_ne!(file("key.pem"), key.serialize_pem());
    assert_eq!(file("cert.pem.unusable"), expired);
}

#[test]
fn the_common_name_is_found_in_a_certificate() {
    let ca = TestCa::new();
    let der = |name: &str| {
        let pem = fs::read(ca.path(&format!("{name}.pem"))).unwrap();
        CertificateDer::from_pem_slice(&pem).unwrap()
    };
    // Long names need the long form of a length.
    let long = "n".repeat(300);
    for (name, common_name) in [("plain", "kube-apiserver"), ("utf8", "Grüße"), ("long", &long)] {
        ca.issue(name, common_name);
        assert_eq!(super::common_name(&der(name)).as_deref(), Some(common_name));
    }
    ca.issue("none", "");
    assert_eq!(super::common_name(&der("none")).unwrap_or_default(), "");
}

#[test]
fn certificates_are_read_as_editors_save_them() {
    let ca = TestCa::new();
    ca.issue("a", "a");
    let good = ca.settings("a");
    let files = ["a.pem", "a.key"].map(|name| fs::read_to_string(ca.path(name)).unwrap());
    let utf16 = |text: &str| -> Vec<u8> {
        let marked = format!("\u{feff}{text}");
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    type Change<'a> = &'a dyn Fn(&str) -> Vec<u8>;
    let ways: [(&str, Change<'_>); 9] = [
        ("a byte-order mark", &|text| format!("\u{feff}{text}").into_bytes()),
        ("UTF-16", &utf16),
        ("indentation", &|text| text.replace('\n', "\n    ").into_bytes()),
        ("CRLF", &|text| text.replace('\n', "\r\n").into_bytes()),
        ("CR", &|text| text.replace('\n', "\r").into_bytes()),
        ("no line breaks", &|text| text.replace('\n', "").into_bytes()),
        ("escaped line breaks", &|text| text.replace('\n', "\\n").into_bytes()),
        ("spaces at the ends", &|text| text.replace('\n', " \t\n\n").into_bytes()),
        ("text around", &|text| format!("subject: a\n{text}the end\n").into_bytes()),
    ];
    for (name, change) in ways {
        for (file, content) in ["a.pem", "a.key"].into_iter().zip(&files) {
            fs::write(ca.path(file), change(content)).unwrap();
        }
        let settings = TlsSettings { trusted_ca_file: Some(ca.path("a.pem")), ..good.clone() };
        Tls::load(settings).unwrap_or_else(|error| panic!("{name}: {error}"));
    }
}

#[test]
fn a_ca_that_is_commented_out_is_not_trusted() {
    let (new, old) = (TestCa::new(), TestCa::new());
    let path = new.path("bundle.pem");
    let trusted = |text: String| {
        fs::write(&path, text).unwrap();
        files::roots("--trusted-ca-file", &path).map(|roots| roots.len()).ok()
    };
    let (new, old) = (new.pem(), old.pem());
    let each_line = |mark: &str| old.lines().map(|line| format!("{mark}{line}\n")).collect();
    let one_line = format!("# {}\n", old.repeat(2).replace('\n', "\\n"));
    for unused in [format!("#{old}"), each_line("# "), each_line("; "), one_line] {
        assert_eq!(trusted(format!("{new}{unused}")), Some(1), "{unused}");
        assert_eq!(trusted(format!("{unused}{new}")), Some(1), "{unused}");
        assert_eq!(trusted(unused), None);
    }
    assert_eq!(trusted(format!("{new}{}", each_line("  "))), Some(1));
    assert_eq!(trusted(each_line("  ").repeat(2)), Some(2));
    assert_eq!(trusted(format!("{}{old}", new.trim_end())), Some(2));
    assert_eq!(trusted(format!("\u{feff}{new}\u{feff}{old}")), Some(2));
}

#[test]
fn no_error_shows_a_key() {
    let ca = TestCa::new();
    ca.issue("a", "a");
    let key = fs::read_to_string(ca.path("a.key")).unwrap();
    fs::write(ca.path("a.key"), key.replacen("KEY-----", "KEY", 1)).unwrap();
    let as_path = TlsSettings { key_file: Some(key.clone().into()), ..ca.settings("a") };
    for text in [error(ca.settings("a")), error(as_path)] {
        assert!(
            text.contains("--key-file") && !text.contains(key.lines().nth(1).unwrap()),
            "{text}"
        );
    }
}

#[test]
fn an_encrypted_key_is_called_that() {
    let ca = TestCa::new();
    ca.issue("a", "a");
    let headers = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,00\n\n";
    for block in [
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAAAA\n-----END ENCRYPTED PRIVATE KEY-----\n"
            .to_owned(),
        format!("-----BEGIN RSA PRIVATE KEY-----\n{headers}AAAA\n-----END RSA PRIVATE KEY-----\n"),
    ] {
        fs::write(ca.path("a.key"), block).unwrap();
        let text = error(ca.settings("a"));
        assert!(text.contains("the key is encrypted") && text.contains("openssl pkey"), "{text}");
    }
}

/// Connects a client with the certificate `name`. Returns its user name, or why it is refused.
async fn meet(server: &Tls, ca: &TestCa, name: &str) -> Result<Option<String>, String> {
    let settings = TlsSettings { trusted_ca_file: Some(ca.path("ca.pem")), ..ca.settings(name) };
    let client = ClientTls::load(settings).unwrap();
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (config, outcome) = server.handshake().await;
    let accepting = TlsAcceptor::from(config).accept(far);
    let (accepted, _connected) = tokio::join!(accepting, client.connect("localhost", near));
    match outcome.refusal() {
        Some(refusal) => Err(refusal.to_string()),
        None => accepted.map(|_| outcome.common_name()).map_err(|error| error.to_string()),
    }
}

#[tokio::test]
async fn a_user_name_comes_only_from_a_verified_certificate() {
    let ca = TestCa::new();
    ca.issue("server", "server");
    ca.issue("client", "root");
    let open = Tls::load(ca.settings("server")).unwrap();
    assert_eq!(meet(&open, &ca, "client").await, Ok(None));
    let settings =
        TlsSettings { trusted_ca_file: Some(ca.path("ca.pem")), ..ca.settings("server") };
    let strict = Tls::load(settings.clone()).unwrap();
    assert_eq!(meet(&strict, &ca, "client").await, Ok(Some("root".to_owned())));
    let names = vec!["localhost".to_owned()];
    let picky = Tls::load(TlsSettings { allowed_hostnames: names, ..settings.clone() }).unwrap();
    assert_eq!(meet(&picky, &ca, "client").await, Ok(Some("root".to_owned())));
    let names = vec!["other".to_owned()];
    let picky = Tls::load(TlsSettings { allowed_common_names: names, ..settings }).unwrap();
    let refused = meet(&picky, &ca, "client").await.unwrap_err();
    assert!(refused.contains("the flags do not allow its name"), "{refused}");
}

/// A listener for peers that trusts `peers`, beside a client port that trusts `clients`.
fn peer_listener(peers: &TestCa, clients: Option<&TestCa>) -> Tls {
    peers.issue("server", "server");
    let trusted_ca_file = Some(peers.path("ca.pem"));
    let settings = TlsSettings { side: Side::Peer, trusted_ca_file, ..peers.settings("server") };
    let tls = Tls::load(settings).unwrap();
    match clients {
        Some(clients) => tls.with_client_cas(clients.path("ca.pem")).unwrap(),
        None => tls,
    }
}

/// Whether the listener takes a caller for a member. The caller has a certificate of `issuer`, and also sends `chain`.
async fn is_member(listener: &Tls, issuer: &TestCa, chain: &[&TestCa]) -> bool {
    issuer.issue("caller", "caller");
    let mut pem = fs::read_to_string(issuer.path("caller.pem")).unwrap();
    pem.extend(chain.iter().map(|ca| ca.pem()));
    fs::write(issuer.path("caller.pem"), pem).unwrap();
    let client = ClientTls::load(TlsSettings { skip_verify: true, ..issuer.settings("caller") });
    let client = client.unwrap();
    let (near, far) = tokio::io::duplex(64 * 1024);
    let (config, outcome) = listener.handshake().await;
    let accepting = TlsAcceptor::from(config).accept(far);
    let (accepted, _connected) = tokio::join!(accepting, client.connect("localhost", near));
    accepted.unwrap();
    listener.is_member(&outcome).await
}

#[tokio::test]
async fn only_a_certificate_from_the_peers_own_ca_shows_a_member() {
    // Both roots have the same name.
    let (root, other) = (TestCa::new(), TestCa::new());
    let (left, right) = (root.intermediate("left"), root.intermediate("right"));
    let below = left.intermediate("below");
    for (case, peers, clients, issuer, chain, expected) in [
        ("two CAs", &root, Some(&other), &root, vec![], true),
        ("clients have no CA", &root, None, &root, vec![], true),
        ("two CAs below one root", &left, Some(&right), &left, vec![], true),
        ("one CA", &root, Some(&root), &root, vec![], false),
        ("the peers' CA is below the clients'", &left, Some(&root), &left, vec![], false),
        ("a client's CA is below the peers'", &root, Some(&left), &left, vec![&left], false),
        ("it is further below", &root, Some(&below), &below, vec![&below, &left], false),
        ("a member beside that CA", &root, Some(&left), &right, vec![&right], true),
    ] {
        let listener = peer_listener(peers, clients);
        assert_eq!(is_member(&listener, issuer, &chain).await, expected, "{case}");
    }
    let unverified = Tls::load(TlsSettings { side: Side::Peer, ..root.settings("server") });
    assert!(!is_member(&unverified.unwrap(), &root, &[]).await);
}

#[tokio::test]
async fn a_ca_that_is_added_for_clients_no_longer_shows_a_member() {
    let (peers, clients) = (TestCa::new(), TestCa::new());
    let listener = peer_listener(&peers, Some(&clients));
    assert!(is_member(&listener, &peers, &[]).await);
    fs::write(clients.path("ca.pem"), [clients.pem(), peers.pem()].concat()).unwrap();
    tokio::time::sleep(RELOAD_CHECK_INTERVAL).await;
    assert!(!is_member(&listener, &peers, &[]).await);
}

#[tokio::test]
async fn a_revocation_list_is_loaded_again_when_it_changes() {
    let ca = TestCa::new();
    for name in ["server", "one", "two"] {
        ca.issue(name, name);
    }
    let list = |revoked: &[&str]| {
        let entry = |name: &&str| {
            let der = CertificateDer::from_pem_file(ca.path(&format!("{name}.pem"))).unwrap();
            rcgen::RevokedCertParams {
                serial_number: Certificate::parse(&der).unwrap().serial().to_vec().into(),
                revocation_time: rcgen::date_time_ymd(2020, 1, 1),
                reason_code: None,
                invalidity_date: None,
            }
        };
        let params = rcgen::CertificateRevocationListParams {
            this_update: rcgen::date_time_ymd(2020, 1, 1),
            next_update: rcgen::date_time_ymd(2020, 2, 1),
            crl_number: 1_u64.into(),
            issuing_distribution_point: None,
            revoked_certs: revoked.iter().map(entry).collect(),
            key_identifier_method: rcgen::KeyIdMethod::Sha256,
        };
        params.signed_by(&ca.issuer).unwrap()
    };
    let (path, next) = (ca.path("crl"), ca.path("next"));
    fs::write(&path, list(&["one"]).der()).unwrap();
    let settings =
        TlsSettings { trusted_ca_file: Some(ca.path("ca.pem")), ..ca.settings("server") };
    let server = Tls::load_with_crl(settings.clone(), Some(path.clone())).unwrap();
    assert_eq!(meet(&server, &ca, "one").await, Err("the certificate is revoked".to_owned()));
    assert_eq!(meet(&server, &ca, "two").await, Ok(Some("two".to_owned())));

    // A key pair that cannot be loaded must not keep the new list from being used.
    fs::write(ca.path("server.key"), "no key").unwrap();
    fs::write(&next, list(&["two"]).pem().unwrap()).unwrap();
    fs::rename(&next, &path).unwrap();
    tokio::time::sleep(RELOAD_CHECK_INTERVAL).await;
    assert_eq!(meet(&server, &ca, "one").await, Ok(Some("one".to_owned())));
    assert_eq!(meet(&server, &ca, "two").await, Err("the certificate is revoked".to_owned()));

    ca.issue("server", "server");
    fs::write(&path, "no list").unwrap();
    let error = Tls::load_with_crl(settings, Some(path)).unwrap_err().to_string();
    assert!(error.contains("--client-crl-file"), "{error}");
}
