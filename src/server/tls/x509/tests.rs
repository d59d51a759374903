use kvorum_member::random::Rng;
use rcgen::{
    BasicConstraints, CertificateParams, CustomExtension, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints,
};

use super::super::{pem, revoked::Revoked};
use super::*;

/// Damaged inputs for each seed.
const ROUNDS: usize = 2_000;

/// Changes, removes or inserts a few bytes, most of them like DER tags and lengths.
fn damage(random: &mut Rng, data: &mut Vec<u8>) {
    const LIKELY: [u8; 16] =
        [0, 1, 2, 3, 5, 6, 0x13, 0x17, 0x30, 0x31, 0x7f, 0x80, 0x82, 0x84, 0xa0, 0xff];
    for _ in 0..=random.below(4) {
        let at = random.below(data.len().max(1));
        let byte =
            if random.below(2) == 0 { LIKELY[random.below(16)] } else { random.below(256) as u8 };
        match random.below(8) {
            0 => data.truncate(at),
            1 => data.insert(at.min(data.len()), byte),
            2 if at < data.len() => drop(data.remove(at)),
            _ if at < data.len() => data[at] = byte,
            _ => {}
        }
    }
}

/// The seeds; `KVORUM_SEEDS=7` repeats one.
fn seeds() -> std::ops::Range<u64> {
    test_support::seeds::chosen().unwrap_or(0..4)
}

/// A CA with every extension that is read, and a certificate that it signed.
fn pair() -> [Vec<u8>; 2] {
    let mut params = CertificateParams::new(vec!["ca.example.com".to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, "CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(3));
    params.key_usages = vec![rcgen::KeyUsagePurpose::KeyCertSign];
    params.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![
            GeneralSubtree::DnsName("example.com".to_owned()),
            GeneralSubtree::IpAddress(rcgen::CidrSubnet::V4([10, 0, 0, 0], [255, 0, 0, 0])),
            GeneralSubtree::Rfc822Name("example.com".to_owned()),
        ],
        excluded_subtrees: vec![GeneralSubtree::DnsName("x.example.com".to_owned())],
    });
    let extension = |last: u64, content: &[u8]| {
        CustomExtension::from_oid_content(&[2, 5, 29, last], content.to_vec())
    };
    params.custom_extensions = vec![
        extension(32, &[0x30, 6, 0x30, 4, 6, 2, 0x2a, 3]),
        extension(33, &[0x30, 10, 0x30, 8, 6, 2, 0x2a, 3, 6, 2, 0x2a, 4]),
        extension(36, &[0x30, 6, 0x80, 1, 0, 0x81, 1, 0]),
        extension(54, &[2, 1, 0]),
    ];
    let key = KeyPair::generate().unwrap();
    let ca = params.self_signed(&key).unwrap().der().to_vec();
    let names = vec!["a.example.com".to_owned(), "10.0.0.1".to_owned()];
    let mut leaf = CertificateParams::new(names).unwrap();
    leaf.distinguished_name.push(DnType::CommonName, "leaf");
    leaf.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    leaf.use_authority_key_identifier_extension = true;
    leaf.custom_extensions = vec![extension(32, &[0x30, 6, 0x30, 4, 6, 2, 0x2a, 3])];
    let issuer = rcgen::Issuer::new(params, key);
    let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
    [ca, leaf.der().to_vec()]
}

fn now() -> i64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    now.as_secs() as i64
}

#[test]
fn damaged_certificates_are_refused_or_verified_but_never_panic() {
    let [ca, leaf] = pair();
    let parse = |der: &[u8]| Certificate::parse(der).unwrap();
    let roots = Roots(vec![parse(&ca)]);
    roots.verify(&parse(&leaf), &[], Usage::Client, now()).expect("the undamaged certificate");
    for seed in seeds() {
        println!("KVORUM_SEEDS={seed}");
        let mut random = Rng::new(seed);
        for _ in 0..ROUNDS {
            let [mut bad_ca, mut bad_leaf] = [ca.clone(), leaf.clone()];
            damage(&mut random, &mut bad_ca);
            damage(&mut random, &mut bad_leaf);
            let bad_ca = Certificate::parse(&bad_ca).ok();
            if let Ok(bad) = Certificate::parse(&bad_leaf) {
                let is_damaged = bad_leaf != leaf;
                let result = roots.verify(&bad, &[], Usage::Client, now());
                assert_eq!(result.is_err(), is_damaged, "a damaged certificate is accepted");
                bad.is_for("a.example.com");
            }
            // Without its signature, a trusted CA can contain anything.
            if let Some(bad) = bad_ca {
                let _ = Roots(vec![bad.clone()]).verify(&parse(&leaf), &[], Usage::Client, now());
                let _ = Roots(vec![bad.clone()]).verify(&bad, &[], Usage::Server, now());
            }
        }
    }
}

#[test]
fn damaged_files_are_refused_or_read_but_never_panic() {
    let key = KeyPair::generate().unwrap().serialize_pem();
    let crl = "-----BEGIN X509 CRL-----\nMAAwAA==\n-----END X509 CRL-----\n";
    let file = format!("{key}text\n{crl}{key}").into_bytes();
    for seed in seeds() {
        println!("KVORUM_SEEDS={seed}");
        let mut random = Rng::new(seed);
        for _ in 0..ROUNDS {
            let mut damaged = file.clone();
            damage(&mut random, &mut damaged);
            let _ = pem::blocks(&damaged);
            let _ = Revoked::parse(&damaged);
        }
    }
}

#[test]
fn an_ipv4_address_in_ipv6_form_does_not_escape_constraints() {
    let subtrees = |subnets: &[&str]| {
        subnets.iter().map(|subnet| GeneralSubtree::IpAddress(subnet.parse().unwrap())).collect()
    };
    for (permitted, excluded, address, is_valid) in [
        (&["10.0.0.0/8", "::/0"][..], &[][..], "10.0.0.1", true),
        (&["10.0.0.0/8", "::/0"], &[], "fd00::1", true),
        (&["10.0.0.0/8", "::/0"], &[], "::ffff:192.168.1.1", false),
        (&["10.0.0.0/8"], &[], "::ffff:10.0.0.1", false),
        (&["::ffff:10.0.0.0/104"], &[], "::ffff:10.0.0.1", true),
        (&["::ffff:10.0.0.0/104"], &[], "::ffff:11.0.0.1", false),
        (&[], &["10.0.0.0/8"], "::ffff:10.0.0.1", false),
        (&[], &["10.0.0.0/8"], "::ffff:11.0.0.1", true),
        (&[], &["::ffff:10.0.0.0/104"], "10.0.0.1", false),
    ] {
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.distinguished_name.push(DnType::CommonName, "CA");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.name_constraints = Some(NameConstraints {
            permitted_subtrees: subtrees(permitted),
            excluded_subtrees: subtrees(excluded),
        });
        let key = KeyPair::generate().unwrap();
        let ca = Certificate::parse(params.self_signed(&key).unwrap().der()).unwrap();
        let leaf = CertificateParams::new(vec![address.to_owned()]).unwrap();
        let issuer = rcgen::Issuer::new(params, key);
        let leaf = leaf.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        let leaf = Certificate::parse(leaf.der()).unwrap();
        let result = Roots(vec![ca]).verify(&leaf, &[], Usage::Client, now());
        assert_eq!(result.is_ok(), is_valid, "{permitted:?} {excluded:?} {address}: {result:?}");
    }
}

#[test]
fn a_client_cannot_cause_many_signature_checks() {
    // CAs with equal names and different keys, which all could have signed each other.
    let mut params = CertificateParams::new(Vec::new()).unwrap();
    params.distinguished_name.push(DnType::CommonName, "CA");
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificates: Vec<Certificate> = (0..200)
        .map(|_| {
            let der = params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec();
            Certificate::parse(&der).unwrap()
        })
        .collect();
    let (leaf, others) = certificates.split_first().unwrap();
    let refused = Roots::default().verify(leaf, others, Usage::Client, now()).unwrap_err();
    assert!(refused.to_string().contains("too many possible chains"), "{refused}");
}

#[test]
fn the_user_is_the_last_common_name_as_in_go() {
    fn set(name: &str) -> Vec<u8> {
        let size = name.len() as u8;
        let head = [0x31, size + 9, 0x30, size + 7, 6, 3, 0x55, 4, 3, 12, size];
        [head.as_slice(), name.as_bytes()].concat()
    }
    fn read(sets: &[&[u8]]) -> Option<String> {
        let sets = sets.concat();
        let name = [[0x30, sets.len() as u8].as_slice(), sets.as_slice()].concat();
        common_name(attributes(&name)?)
    }
    let (root, mallory) = (set("root"), set("mallory"));
    assert_eq!(read(&[&root, &mallory]).as_deref(), Some("mallory"));
    // An empty set is allowed and does not end the name.
    assert_eq!(read(&[&root, &[0x31, 0], &mallory]).as_deref(), Some("mallory"));
    // Neither does something else that cannot be read: there is no user then.
    assert_eq!(read(&[&root, &[0x05, 0], &mallory]), None);
}

#[test]
fn a_certificate_that_go_cannot_read_is_refused() {
    let [ca, _] = pair();
    // The flag that basicConstraints is critical must be 0xff.
    let extension: &[u8] = &[0x55, 0x1d, 19, 1, 1, 0xff];
    let at = ca.windows(6).position(|bytes| bytes == extension).unwrap();
    let mut bad = ca.clone();
    bad[at + 5] = 1;
    assert!(Certificate::parse(&ca).is_ok() && Certificate::parse(&bad).is_err());
    for good in ["spiffe://a.example.com/x", "urn:a:b", "https://[::1]:1/%20", "/a:b"] {
        assert!(names::uri_host(good).is_some(), "{good}");
    }
    for bad in ["1a://example.com", "a_b:c", "a://b%", "a://b:c", "a://[x]", ":a"] {
        assert!(names::uri_host(bad).is_none(), "{bad}");
    }
}
