//! Checks that a peer connects from an address that its certificate names, as in etcd, unless
//! `--peer-skip-client-san-verification` is set.
//!
//! ```text
//! the certificate has no IP address and no DNS name ─▶ accepted
//! the peer's address is in it ───────────────────────▶ accepted
//! a DNS name in it belongs to the peer's address ────▶ accepted     (lookup)
//! else ──────────────────────────────────────────────▶ refused
//! ```
//!
//! The check follows the handshake, because verifiers of rustls cannot wait. It runs in the task of
//! its connection, so a slow DNS server delays no other peer. Connections of one peer share a lookup.

use std::collections::VecDeque;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout};

use super::lookup;
use super::verifier::{Refusal, Verified};
use super::x509::Invalid;

/// Time limit for the lookups of one certificate.
const SAN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the result of a lookup is used. A member that is refused retries ten times per second.
const SAN_REMEMBERED_FOR: Duration = Duration::from_secs(10);
/// Limit of results. Beyond it, the oldest one is removed.
const SAN_REMEMBERED_MAX: usize = 64;
/// Limit for the names of a certificate in a message.
const NAMES_CHARS_MAX: usize = 512;

/// Whether an address has one of the DNS names; or why that is not known.
type Answer = Result<bool, String>;

/// The check, with the results of the latest lookups.
#[derive(Debug, Default)]
pub(super) struct SanCheck {
    /// The oldest first.
    remembered: Mutex<VecDeque<Remembered>>,
}

#[derive(Debug)]
struct Remembered {
    address: IpAddr,
    dns_names: Vec<String>,
    since: Instant,
    /// Empty while the lookup runs.
    answer: Arc<OnceCell<Answer>>,
}

impl SanCheck {
    /// Checks the verified certificate of a peer that connects from `address`.
    pub(super) async fn check(
        &self,
        address: IpAddr,
        certificate: &Verified,
    ) -> Result<(), Refusal> {
        self.check_with(address, certificate, lookup::has_one_of).await
    }

    async fn check_with<F: Future<Output = Answer>>(
        &self,
        address: IpAddr,
        certificate: &Verified,
        look_up: impl FnOnce(IpAddr, Vec<String>) -> F,
    ) -> Result<(), Refusal> {
        let Verified { ip_addresses, dns_names, .. } = certificate;
        let is_unnamed = ip_addresses.is_empty() && dns_names.is_empty();
        if is_unnamed || ip_addresses.contains(&address) {
            return Ok(());
        }
        let mut answer = Ok(false);
        if !dns_names.is_empty() {
            let shared = self.remembered(address, dns_names);
            let look_up = || async {
                let late = |_| Err(format!("no answer from DNS within {SAN_LOOKUP_TIMEOUT:?}"));
                let found = timeout(SAN_LOOKUP_TIMEOUT, look_up(address, dns_names.clone())).await;
                found.unwrap_or_else(late)
            };
            answer = shared.get_or_init(look_up).await.clone();
        }
        let failed = match answer {
            Ok(true) => return Ok(()),
            Ok(false) => String::new(),
            Err(error) => format!(" ({error})"),
        };
        let names = ip_addresses.iter().map(IpAddr::to_string).chain(dns_names.iter().cloned());
        let names: String = names.collect::<Vec<_>>().join(", ");
        let names: String = names.chars().take(NAMES_CHARS_MAX).collect();
        let reason = Invalid::Refused(format!(
            "the peer's address {address} does not match the names in its certificate, {names}{failed}: \
             add the address or its DNS name to subjectAltName, or set \
             --peer-skip-client-san-verification"
        ));
        let Verified { subject, ip_addresses, dns_names, .. } = certificate.clone();
        Err(Refusal { subject, ip_addresses, dns_names, reason })
    }

    /// The place for the result of a lookup: that of an earlier one if it is recent.
    fn remembered(&self, address: IpAddr, dns_names: &[String]) -> Arc<OnceCell<Answer>> {
        let mut remembered = self.remembered.lock();
        remembered.retain(|entry| entry.since.elapsed() < SAN_REMEMBERED_FOR);
        let same = |entry: &&Remembered| entry.address == address && entry.dns_names == dns_names;
        if let Some(entry) = remembered.iter().find(same) {
            return Arc::clone(&entry.answer);
        }
        if remembered.len() >= SAN_REMEMBERED_MAX {
            remembered.pop_front();
        }
        let answer = Arc::default();
        remembered.push_back(Remembered {
            address,
            dns_names: dns_names.to_owned(),
            since: Instant::now(),
            answer: Arc::clone(&answer),
        });
        answer
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const PEER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));

    fn certificate(ip_addresses: &[&str], dns_names: &[&str]) -> Verified {
        Verified {
            ip_addresses: ip_addresses.iter().map(|address| address.parse().unwrap()).collect(),
            dns_names: dns_names.iter().map(|name| (*name).to_owned()).collect(),
            ..Verified::default()
        }
    }

    async fn yes(_: IpAddr, _: Vec<String>) -> Answer {
        Ok(true)
    }

    async fn no(_: IpAddr, _: Vec<String>) -> Answer {
        Ok(false)
    }

    async fn never(_: IpAddr, _: Vec<String>) -> Answer {
        std::future::pending().await
    }

    #[tokio::test]
    async fn names_are_looked_up_only_if_no_address_matches() {
        for (ip_addresses, dns_names, answer, is_accepted, lookups) in [
            (&[][..], &[][..], Ok(false), true, 0),
            (&["10.0.0.2", "10.0.0.1"], &["n1.test"], Ok(false), true, 0),
            (&["10.0.0.2"], &[], Ok(true), false, 0),
            (&["10.0.0.2"], &["n1.test"], Ok(true), true, 1),
            (&["10.0.0.2"], &["n1.test"], Ok(false), false, 1),
            (&[], &["n1.test"], Err("no server".to_owned()), false, 1),
        ] {
            let counted = AtomicUsize::new(0);
            let certificate = certificate(ip_addresses, dns_names);
            let check = SanCheck::default();
            let result = check.check_with(PEER, &certificate, |_, _| {
                counted.fetch_add(1, Ordering::Relaxed);
                std::future::ready(answer.clone())
            });
            let result = result.await;
            let at = format!("{ip_addresses:?} {dns_names:?} {answer:?}: {result:?}");
            assert_eq!(result.is_ok(), is_accepted, "{at}");
            assert_eq!(counted.into_inner(), lookups, "{at}");
            let Err(refusal) = result else { continue };
            let text = refusal.to_string();
            let named = [ip_addresses, dns_names, &["10.0.0.1", "--peer-skip-client-san-ver"]];
            assert!(named.concat().iter().all(|part| text.contains(part)), "{text}");
            assert_eq!(text.contains("no server"), answer.is_err(), "{text}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_result_is_used_again_for_a_while() {
        let check = SanCheck::default();
        let (n1, n2) = (certificate(&[], &["n1.test"]), certificate(&[], &["n2.test"]));
        assert!(check.check_with(PEER, &n1, yes).await.is_ok());
        assert!(check.check_with(PEER, &n1, no).await.is_ok());
        assert!(check.check_with(PEER, &n2, no).await.is_err());
        assert!(check.check_with(IpAddr::from([10, 0, 0, 2]), &n1, no).await.is_err());
        tokio::time::advance(SAN_REMEMBERED_FOR).await;
        assert!(check.check_with(PEER, &n1, no).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn lookups_without_an_answer_end_and_delay_nobody_else() {
        let check = SanCheck::default();
        let (slow, fast) = (certificate(&[], &["slow.test"]), certificate(&[], &["fast.test"]));
        let began = Instant::now();
        let both = [check.check_with(PEER, &slow, never), check.check_with(PEER, &slow, never)];
        let waiting = futures_util::future::join_all(both);
        let other = async {
            assert!(check.check_with(PEER, &fast, yes).await.is_ok());
            began.elapsed()
        };
        let (refused, other) = tokio::join!(waiting, other);
        assert_eq!(other, Duration::ZERO);
        // Both waited for one lookup.
        assert!(began.elapsed() < 2 * SAN_LOOKUP_TIMEOUT);
        for refusal in refused {
            assert!(refusal.unwrap_err().to_string().contains("no answer from DNS within 5s"));
        }
    }

    #[test]
    fn the_number_of_results_is_limited() {
        let check = SanCheck::default();
        for number in 0..2 * SAN_REMEMBERED_MAX {
            check.remembered(PEER, &[format!("n{number}.test")]);
        }
        assert_eq!(check.remembered.lock().len(), SAN_REMEMBERED_MAX);
    }
}
