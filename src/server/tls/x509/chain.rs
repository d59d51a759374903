//! Finds a valid chain from a certificate to a trusted CA.
//!
//! The rules and their order are those of `Certificate.Verify` in Go. The number of signatures that
//! are checked is limited, because a client could send many CAs with equal names. The number of
//! certificates is limited by the size of a handshake message in rustls (64 KiB).

use super::constraints::MAX_COMPARISONS;
use super::{Certificate, Invalid, LEAF, policies};

/// Go's limit for signature checks while it searches for chains.
const MAX_SIGNATURE_CHECKS: usize = 100;

/// What the owner of a certificate does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::tls) enum Usage {
    Server,
    Client,
}

impl Usage {
    /// Whether an extended key usage includes this one.
    fn is_in(self, usage: &[u8]) -> bool {
        // anyExtendedKeyUsage, serverAuth and clientAuth.
        match usage {
            [0x55, 0x1d, 0x25, 0x00] => true,
            [0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 1] => self == Usage::Server,
            [0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 2] => self == Usage::Client,
            _ => false,
        }
    }
}

/// The trusted certificates.
#[derive(Debug, Default)]
pub(in crate::tls) struct Roots(pub(in crate::tls) Vec<Certificate>);

impl Roots {
    /// Checks that a trusted CA signed `leaf`, directly or through `intermediates`. A certificate
    /// that is itself among the trusted ones needs no signature. `now` is a Unix time in seconds.
    pub(in crate::tls) fn verify(
        &self,
        leaf: &Certificate,
        intermediates: &[Certificate],
        usage: Usage,
        now: i64,
    ) -> Result<(), Invalid> {
        leaf.check_alone(LEAF, now, 0)?;
        if self.0.iter().any(|root| root.der == leaf.der) {
            return check_chain(&[leaf], usage);
        }
        let mut search = Search {
            roots: &self.0,
            intermediates,
            usage,
            now,
            checks: 0,
            hint: None,
            refusal: None,
        };
        if search.extend(&mut vec![leaf]) {
            Ok(())
        } else if let Some(refusal) = search.refusal {
            Err(refusal)
        } else if search.checks > MAX_SIGNATURE_CHECKS {
            Err(Invalid::Refused("there are too many possible chains to a CA".to_owned()))
        } else {
            Err(Invalid::UnknownIssuer(search.hint.unwrap_or_default()))
        }
    }

    /// Whether one of these has the key of `certificate`, or has signed it. Dates and usages do not count.
    pub(in crate::tls) fn covers(&self, certificate: &Certificate) -> bool {
        self.0.iter().any(|root| {
            root.key_info == certificate.key_info
                || root.subject == certificate.issuer
                    && certificate.check_signature(root, true).is_ok()
        })
    }
}

struct Search<'a> {
    roots: &'a [Certificate],
    intermediates: &'a [Certificate],
    usage: Usage,
    now: i64,
    /// Signature checks so far.
    checks: usize,
    /// Why the first CA with the right name did not fit.
    hint: Option<String>,
    /// Why the first CA that signed, or the first complete chain, is not valid.
    refusal: Option<Invalid>,
}

impl<'a> Search<'a> {
    /// Searches for CAs that signed the last certificate. Returns whether there is a valid chain.
    fn extend(&mut self, chain: &mut Vec<&'a Certificate>) -> bool {
        let Some(child) = chain.last().copied() else { return false };
        for (is_root, list) in [(true, self.roots), (false, self.intermediates)] {
            let mut parents: Vec<&'a Certificate> =
                list.iter().filter(|parent| parent.subject == child.issuer).collect();
            parents.sort_by_key(|parent| child.distance_to(parent));
            for parent in parents {
                self.checks += 1;
                if self.checks > MAX_SIGNATURE_CHECKS {
                    return false;
                }
                if chain.iter().any(|certificate| certificate.is_same_ca(parent)) {
                    continue;
                }
                if let Err(reason) = child.check_signature(parent, is_root) {
                    let hint =
                        || format!(" (the CA {} cannot be used: {reason})", parent.subject());
                    self.hint.get_or_insert_with(hint);
                    continue;
                }
                let name = format!("the CA {}", parent.subject());
                if let Err(reason) = parent.check_alone(&name, self.now, chain.len() - 1) {
                    self.refusal.get_or_insert(reason);
                    continue;
                }
                chain.push(parent);
                let is_valid = if is_root { self.check(chain) } else { self.extend(chain) };
                chain.pop();
                if is_valid {
                    return true;
                }
            }
        }
        false
    }

    /// Checks a complete chain.
    fn check(&mut self, chain: &[&Certificate]) -> bool {
        check_chain(chain, self.usage).map_err(|reason| self.refusal.get_or_insert(reason)).is_ok()
    }
}

impl Certificate {
    /// Checks a certificate with this many intermediate CAs below it. Errors call it `name`.
    fn check_alone(&self, name: &str, now: i64, intermediates: usize) -> Result<(), Invalid> {
        if let Some(oid) = &self.extensions.unknown_critical {
            let text = format!("{name} has the critical extension {oid}, which is unknown");
            return Err(Invalid::Refused(text));
        }
        self.check_dates(name, now)?;
        match self.extensions.basic_constraints {
            Some((_, Some(limit))) if intermediates as u64 > limit => {
                let text =
                    format!("there are {intermediates} CAs below {name}, which allows {limit}");
                Err(Invalid::Refused(text))
            }
            _ => Ok(()),
        }
    }

    /// Checks that `parent` signed this certificate and may sign certificates.
    fn check_signature(&self, parent: &Certificate, is_root: bool) -> Result<(), &'static str> {
        // Certificates before version 3 cannot say whether they are a CA. Such a root is trusted.
        let is_ca = match parent.extensions.basic_constraints {
            Some((is_ca, _)) => is_ca,
            None => parent.version < 3 && is_root,
        };
        if !is_ca || !parent.extensions.may_sign_certificates() {
            Err("it may not sign certificates")
        } else if self.algorithm == super::Algorithm::Insecure {
            Err("SHA-1 and MD5 signatures are insecure")
        } else if parent.key.has_unsupported_size(self.algorithm) {
            Err("its RSA key needs 2048 to 8192 bits for this kind of signature")
        } else if !parent.key.verifies(self.algorithm, &self.signed, &self.signature) {
            Err("its key did not make the signature")
        } else {
            Ok(())
        }
    }

    /// CAs with the right key ID are tried first.
    fn distance_to(&self, parent: &Certificate) -> u8 {
        let (own, other) = (&self.extensions.authority_key_id, &parent.extensions.subject_key_id);
        if own == other {
            0
        } else if own.is_empty() || other.is_empty() {
            1
        } else {
            2
        }
    }

    /// Whether both have the same subject, names and key, so that one of them is enough in a chain.
    fn is_same_ca(&self, other: &Certificate) -> bool {
        self.subject == other.subject
            && self.key_info == other.key_info
            && self.extensions.raw_names == other.extensions.raw_names
    }
}

/// Checks the rules that apply to a chain as a whole, from the leaf to the root.
fn check_chain(chain: &[&Certificate], usage: Usage) -> Result<(), Invalid> {
    let policies: Vec<_> = chain
        .iter()
        .map(|certificate| {
            (&certificate.extensions.policies, certificate.issuer == certificate.subject)
        })
        .collect();
    if !policies::are_valid(&policies) {
        return Err(Invalid::Refused(
            "the certificate lacks a policy that a CA requires".to_owned(),
        ));
    }
    // The usages of a CA limit those of the certificates below it.
    for certificate in chain {
        let usages = &certificate.extensions.extended_usages;
        if !usages.is_empty() && !usages.iter().any(|allowed| usage.is_in(allowed)) {
            let (usage, option) = match usage {
                Usage::Server => ("servers", "serverAuth"),
                Usage::Client => ("clients", "clientAuth"),
            };
            return Err(Invalid::Refused(format!(
                "the certificate {} is not for {usage}: its extendedKeyUsage needs {option}",
                certificate.subject()
            )));
        }
    }
    let mut comparisons = 0;
    for (index, ca) in chain.iter().enumerate() {
        let Some(constraints) = &ca.extensions.constraints else { continue };
        for below in chain.iter().take(index) {
            let names = &below.extensions.names;
            comparisons += names.len() * constraints.len();
            let reason = if comparisons > MAX_COMPARISONS {
                Some("there are too many names and constraints".to_owned())
            } else {
                constraints.refuse(names)
            };
            if let Some(reason) = reason {
                let text = format!("the CA {} is not for this name: {reason}", ca.subject());
                return Err(Invalid::Refused(text));
            }
        }
    }
    Ok(())
}
