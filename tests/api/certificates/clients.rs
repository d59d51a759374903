//! Client certificates to offer: good ones, and one for each rule that refuses some.

use crate::certificates::pki::{Content, PLAIN, Pki};

const CA: &str = "basicConstraints=critical,CA:TRUE\nkeyUsage=critical,keyCertSign\n\
                  subjectKeyIdentifier=hash\n";
const LEAF: &str = "basicConstraints=CA:FALSE\nsubjectAltName=DNS:a.example.com,IP:127.0.0.1\n";

/// The first and the last year.
type Years = (u16, u16);

/// CAs that the servers trust: name, key, extensions, years and options.
const ROOTS: [(&str, &str, &str, Years, &[&str]); 22] = [
    ("root", "P-256", CA, (2020, 2090), &[]),
    ("root-v1", "P-256", "", (2020, 2090), &[]),
    ("root-p384", "P-384", CA, (2020, 2090), &["-md", "sha512"]),
    ("root-p521", "P-521", CA, (2020, 2090), &["-md", "sha256"]),
    ("root-ed25519", "ed25519", CA, (2020, 2090), &[]),
    ("root-rsa", "rsa:2048", CA, (2020, 2090), &[]),
    ("root-rsa1024", "rsa:1024", CA, (2020, 2090), &[]),
    ("root-expired", "P-256", CA, (2020, 2021), &[]),
    ("root-future", "P-256", CA, (2080, 2090), &[]),
    ("root-no-constraints", "P-256", "subjectKeyIdentifier=hash\n", (2020, 2090), &[]),
    ("root-no-ca", "P-256", "basicConstraints=CA:FALSE\n", (2020, 2090), &[]),
    (
        "root-no-sign",
        "P-256",
        "basicConstraints=CA:TRUE\nkeyUsage=digitalSignature\n",
        (2020, 2090),
        &[],
    ),
    ("root-length-0", "P-256", "basicConstraints=CA:TRUE,pathlen:0\n", (2020, 2090), &[]),
    (
        "root-for-servers",
        "P-256",
        "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth\n",
        (2020, 2090),
        &[],
    ),
    (
        "root-names",
        "P-256",
        "basicConstraints=CA:TRUE\nnameConstraints=critical,permitted;DNS:example.com,\
         permitted;IP:10.0.0.0/255.0.0.0,excluded;DNS:secret.example.com\n",
        (2020, 2090),
        &[],
    ),
    (
        "root-mail",
        "P-256",
        "basicConstraints=CA:TRUE\nnameConstraints=permitted;email:example.com,\
         permitted;URI:.example.com\n",
        (2020, 2090),
        &[],
    ),
    (
        "root-directory",
        "P-256",
        "basicConstraints=CA:TRUE\nnameConstraints=critical,permitted;dirName:d\n[d]\nO=x\n",
        (2020, 2090),
        &[],
    ),
    (
        "root-critical",
        "P-256",
        "basicConstraints=CA:TRUE\n1.2.3=critical,DER:0500\n",
        (2020, 2090),
        &[],
    ),
    // Certificates that are trusted themselves.
    ("own", "P-256", LEAF, (2020, 2090), &[]),
    ("own-ca", "P-256", CA, (2020, 2090), &[]),
    ("own-v1", "P-256", "", (2020, 2090), &[]),
    ("own-expired", "P-256", LEAF, (2020, 2021), &[]),
];

/// Intermediate CAs: name, issuer, extensions and years.
const INTERMEDIATES: [(&str, &str, &str, Years); 12] = [
    ("middle", "root", CA, (2020, 2090)),
    ("middle-2", "middle", CA, (2020, 2090)),
    ("middle-v1", "root", "", (2020, 2090)),
    ("middle-no-ca", "root", "basicConstraints=CA:FALSE\n", (2020, 2090)),
    (
        "middle-no-sign",
        "root",
        "basicConstraints=CA:TRUE\nkeyUsage=digitalSignature\n",
        (2020, 2090),
    ),
    ("middle-expired", "root", CA, (2020, 2021)),
    (
        "middle-for-servers",
        "root",
        "basicConstraints=CA:TRUE\nextendedKeyUsage=serverAuth\n",
        (2020, 2090),
    ),
    (
        "middle-for-any",
        "root",
        "basicConstraints=CA:TRUE\nextendedKeyUsage=anyExtendedKeyUsage\n",
        (2020, 2090),
    ),
    ("middle-length-0", "root", "basicConstraints=CA:TRUE,pathlen:0\n", (2020, 2090)),
    ("middle-below-0", "middle-length-0", CA, (2020, 2090)),
    ("middle-too-deep", "root-length-0", CA, (2020, 2090)),
    (
        "middle-policy",
        "root",
        "basicConstraints=CA:TRUE\ncertificatePolicies=1.2.3.4\n\
         policyConstraints=requireExplicitPolicy:0\n",
        (2020, 2090),
    ),
];

/// Clients: name, issuer, key, extensions, and options. If the issuer is an intermediate CA, the
/// client sends the chain.
const CLIENTS: [(&str, &str, &str, &str, &[&str]); 73] = [
    ("v1", "root", "P-256", "", &[]),
    ("leaf", "root", "P-256", LEAF, &[]),
    ("for-clients", "root", "P-256", "extendedKeyUsage=clientAuth\n", &[]),
    ("for-servers", "root", "P-256", "extendedKeyUsage=serverAuth\n", &[]),
    ("for-both", "root", "P-256", "extendedKeyUsage=serverAuth,clientAuth\n", &[]),
    ("for-any", "root", "P-256", "extendedKeyUsage=anyExtendedKeyUsage\n", &[]),
    ("for-mail", "root", "P-256", "extendedKeyUsage=emailProtection\n", &[]),
    ("for-unknown", "root", "P-256", "extendedKeyUsage=1.2.3.4\n", &[]),
    ("no-signature-usage", "root", "P-256", "keyUsage=critical,keyEncipherment\n", &[]),
    ("is-ca", "root", "P-256", CA, &[]),
    // Keys.
    ("p384", "root", "P-384", LEAF, &[]),
    ("p521", "root", "P-521", LEAF, &[]),
    ("ed25519", "root", "ed25519", LEAF, &[]),
    ("ed448", "root", "ed448", LEAF, &[]),
    ("secp256k1", "root", "secp256k1", LEAF, &[]),
    ("p224", "root", "P-224", LEAF, &[]),
    ("rsa768", "root", "rsa:768", LEAF, &[]),
    ("rsa1024", "root", "rsa:1024", LEAF, &[]),
    ("rsa1025", "root", "rsa:1025", LEAF, &[]),
    ("rsa2047", "root", "rsa:2047", LEAF, &[]),
    ("rsa2048", "root", "rsa:2048", LEAF, &[]),
    ("rsa3072", "root", "rsa:3072", LEAF, &[]),
    // Signatures.
    ("sha1", "root", "P-256", LEAF, &["-md", "sha1"]),
    ("sha224", "root", "P-256", LEAF, &["-md", "sha224"]),
    ("sha384", "root", "P-256", LEAF, &["-md", "sha384"]),
    ("sha512", "root", "P-256", LEAF, &["-md", "sha512"]),
    ("sha3", "root", "P-256", LEAF, &["-md", "sha3-256"]),
    ("of-p384", "root-p384", "P-256", LEAF, &["-md", "sha512"]),
    ("of-p384-sha256", "root-p384", "P-256", LEAF, &["-md", "sha256"]),
    ("of-p521", "root-p521", "P-256", LEAF, &["-md", "sha512"]),
    ("of-p521-sha256", "root-p521", "P-256", LEAF, &["-md", "sha256"]),
    ("of-ed25519", "root-ed25519", "P-256", LEAF, &[]),
    ("of-rsa", "root-rsa", "P-256", LEAF, &["-md", "sha256"]),
    ("of-rsa-sha512", "root-rsa", "P-256", LEAF, &["-md", "sha512"]),
    ("of-rsa-md5", "root-rsa", "P-256", LEAF, &["-md", "md5"]),
    ("of-rsa-sha1", "root-rsa", "P-256", LEAF, &["-md", "sha1"]),
    ("of-rsa-pss", "root-rsa", "P-256", LEAF, PSS_32),
    ("of-rsa-pss-salt", "root-rsa", "P-256", LEAF, PSS_20),
    ("of-rsa1024", "root-rsa1024", "P-256", LEAF, &["-md", "sha256"]),
    ("of-rsa1024-sha384", "root-rsa1024", "P-256", LEAF, &["-md", "sha384"]),
    ("of-rsa1024-pss", "root-rsa1024", "P-256", LEAF, PSS_32),
    // Extensions.
    ("unknown", "root", "P-256", "1.2.3=DER:0500\n", &[]),
    ("unknown-critical", "root", "P-256", "1.2.3=critical,DER:0500\n", &[]),
    ("other-names", "root", "P-256", "subjectAltName=critical,RID:1.2.3\n", &[]),
    ("bad-names", "root", "P-256", "subjectAltName=DER:300387010a\n", &[]),
    ("bad-key-id", "root", "P-256", "subjectKeyIdentifier=critical,DER:040101\n", &[]),
    ("netscape", "root", "P-256", "nsCertType=client\nnsComment=x\n", &[]),
    // Roots.
    ("of-v1", "root-v1", "P-256", LEAF, &[]),
    ("of-expired", "root-expired", "P-256", LEAF, &[]),
    ("of-future", "root-future", "P-256", LEAF, &[]),
    ("of-no-constraints", "root-no-constraints", "P-256", LEAF, &[]),
    ("of-no-ca", "root-no-ca", "P-256", LEAF, &[]),
    ("of-no-sign", "root-no-sign", "P-256", LEAF, &[]),
    ("of-length-0", "root-length-0", "P-256", LEAF, &[]),
    ("of-for-servers", "root-for-servers", "P-256", LEAF, &[]),
    ("of-critical", "root-critical", "P-256", LEAF, &[]),
    ("of-directory", "root-directory", "P-256", LEAF, &[]),
    ("of-own", "own", "P-256", LEAF, &[]),
    // Name constraints.
    ("named", "root-names", "P-256", "subjectAltName=DNS:a.example.com,IP:10.1.2.3\n", &[]),
    ("named-not", "root-names", "P-256", "", &[]),
    ("named-wrong", "root-names", "P-256", "subjectAltName=DNS:anexample.com\n", &[]),
    ("named-secret", "root-names", "P-256", "subjectAltName=DNS:b.SECRET.example.com\n", &[]),
    ("named-wildcard", "root-names", "P-256", "subjectAltName=DNS:*.example.com\n", &[]),
    ("named-ip", "root-names", "P-256", "subjectAltName=IP:11.1.2.3\n", &[]),
    ("named-mail", "root-mail", "P-256", "subjectAltName=email:a@example.com\n", &[]),
    ("named-mail-wrong", "root-mail", "P-256", "subjectAltName=email:a@b.test\n", &[]),
    ("named-uri", "root-mail", "P-256", "subjectAltName=URI:spiffe://a.example.com/x\n", &[]),
    ("named-uri-wrong", "root-mail", "P-256", "subjectAltName=URI:spiffe://example.com/x\n", &[]),
    ("named-uri-none", "root-names", "P-256", "subjectAltName=URI:urn:a:b\n", &[]),
    // Subjects.
    ("stranger", "stranger-ca", "P-256", LEAF, &[]),
    ("impostor", "impostor-ca", "P-256", LEAF, &[]),
    ("policy", "middle-policy", "P-256", "certificatePolicies=1.2.3.4\n", &[]),
    ("no-policy", "middle-policy", "P-256", LEAF, &[]),
];

const PSS_32: &[&str] =
    &["-md", "sha256", "-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:32"];
const PSS_20: &[&str] =
    &["-md", "sha256", "-sigopt", "rsa_padding_mode:pss", "-sigopt", "rsa_pss_saltlen:20"];

/// Creates all certificates, and `roots.crt` with the trusted ones. Returns the names of the clients.
pub(crate) fn create(pki: &Pki) -> Vec<String> {
    for (name, key, extensions, years, options) in ROOTS {
        pki.issue(name, name, Content { key, extensions, years, options, ..PLAIN });
    }
    pki.join("roots", &ROOTS.map(|(name, ..)| name));
    pki.issue("stranger-ca", "stranger-ca", Content { extensions: CA, ..PLAIN });
    let impostor = Content { extensions: CA, subject: "/CN=root", ..PLAIN };
    pki.issue("impostor-ca", "impostor-ca", impostor);
    for (name, issuer, extensions, years) in INTERMEDIATES {
        pki.issue(name, issuer, Content { extensions, years, ..PLAIN });
    }
    let mut clients = Vec::new();
    for (name, issuer, key, extensions, options) in CLIENTS {
        pki.issue(name, issuer, Content { key, extensions, options, ..PLAIN });
        if issuer.starts_with("middle") {
            pki.join(name, &[name, issuer]);
        }
        clients.push(name.to_owned());
    }
    clients.extend(
        ROOTS.map(|(name, ..)| name.to_owned()).into_iter().filter(|n| n.starts_with("own")),
    );
    for (name, issuer, ..) in
        INTERMEDIATES.into_iter().filter(|(name, ..)| *name != "middle-policy")
    {
        let client = format!("below-{name}");
        pki.issue(&client, name, Content { extensions: LEAF, ..PLAIN });
        let chain = [client.as_str(), name, issuer];
        pki.join(&client, if issuer.starts_with("root") { &chain[..2] } else { &chain });
        clients.push(client);
    }
    for (name, issuer, subject, years, extensions) in [
        ("expired", "root", "/CN=expired", (2020, 2021), LEAF),
        ("future", "root", "/CN=future", (2080, 2090), LEAF),
        ("nobody", "root", "/", (2020, 2090), LEAF),
        ("umlaut", "root", "/O=Größe/CN=Grüße", (2020, 2090), LEAF),
        // The chain lacks the intermediate CA.
        ("alone", "middle", "/CN=alone", (2020, 2090), LEAF),
    ] {
        pki.issue(name, issuer, Content { subject, years, extensions, ..PLAIN });
        clients.push(name.to_owned());
    }
    // Certificates that do not belong to the chain, in any order.
    pki.issue("mixed", "middle-2", Content { extensions: LEAF, ..PLAIN });
    pki.join("mixed", &["mixed", "stranger-ca", "root", "middle", "impostor-ca", "middle-2"]);
    clients.push("mixed".to_owned());
    clients
}
