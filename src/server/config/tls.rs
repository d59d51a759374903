//! TLS cipher suites by their Go names.
//!
//! Go has a few more suites than this server offers: those without forward secrecy or authenticated
//! encryption. Some hardening guides list them, so such a suite is ignored with a warning. An
//! unknown name, or a list without any supported suite, prevents the start.

/// A supported TLS 1.2 cipher suite.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CipherSuite {
    /// The name in Go and in IANA's registry.
    pub name: &'static str,
    /// IANA's number.
    pub id: u16,
}

/// The supported suites.
pub(super) const SUPPORTED: [CipherSuite; 6] = [
    CipherSuite { name: "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256", id: 0xc02b },
    CipherSuite { name: "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", id: 0xc02c },
    CipherSuite { name: "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256", id: 0xc02f },
    CipherSuite { name: "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384", id: 0xc030 },
    CipherSuite { name: "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256", id: 0xcca8 },
    CipherSuite { name: "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256", id: 0xcca9 },
];

/// TLS 1.3 suites. They may be listed, and are always offered.
const TLS13: [&str; 3] =
    ["TLS_AES_128_GCM_SHA256", "TLS_AES_256_GCM_SHA384", "TLS_CHACHA20_POLY1305_SHA256"];

/// Suites that Go has and this server does not support.
const GO_ONLY: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
];

/// The meaning of a name in `--cipher-suites`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Named {
    /// A supported suite.
    Suite(CipherSuite),
    /// A TLS 1.3 suite.
    Tls13,
    /// A suite that only Go supports.
    GoOnly,
    /// An unknown name.
    Unknown,
}

pub(super) fn named(name: &str) -> Named {
    // Go 1.13 and earlier had two shortened names, which manifests still use.
    let full = match name {
        "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305" => "TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256",
        "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305" => "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256",
        other => other,
    };
    if let Some(suite) = SUPPORTED.iter().find(|suite| suite.name == full) {
        return Named::Suite(*suite);
    }
    if TLS13.contains(&full) {
        Named::Tls13
    } else if GO_ONLY.contains(&full) {
        Named::GoOnly
    } else {
        Named::Unknown
    }
}
