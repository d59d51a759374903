//! Finds out whether an IP address has one of several host names, from the hosts file and DNS.
//!
//! As in etcd, it is enough if a reverse lookup of the address finds one of the names, or a lookup of
//! one of the names finds the address. All lookups run at once, because a DNS server often does not
//! answer one of the two kinds.

use std::net::IpAddr;

use futures_util::{StreamExt as _, stream};
use kvorum_member::os::dns::Resolver;

/// Limit of concurrent lookups for one address.
const LOOKUPS_AT_ONCE: usize = 8;

enum Question {
    NamesOfAddress,
    AddressesOf(String),
}

/// Whether `address` has one of `names`. In the name `*.example.com`, the asterisk stands for one or
/// more labels. Such names are found by reverse lookups only.
///
/// # Errors
///
/// If no lookup found a match, and one of them failed: its error.
pub(super) async fn has_one_of(address: IpAddr, names: Vec<String>) -> Result<bool, String> {
    // The files may have changed since the last time.
    let (resolver, names) = (&Resolver::of_system().await, &names);
    let whole = names.iter().filter(|name| !name.starts_with("*.")).cloned();
    let questions: Vec<_> =
        std::iter::once(Question::NamesOfAddress).chain(whole.map(Question::AddressesOf)).collect();
    let answers = stream::iter(questions).map(|question| ask(resolver, question, address, names));
    let mut answers = std::pin::pin!(answers.buffer_unordered(LOOKUPS_AT_ONCE));
    let mut failed = None;
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(true) => return Ok(true),
            Ok(false) => {}
            Err(error) => failed = Some(error),
        }
    }
    failed.map_or(Ok(false), Err)
}

async fn ask(
    resolver: &Resolver,
    question: Question,
    address: IpAddr,
    names: &[String],
) -> Result<bool, String> {
    Ok(match question {
        Question::NamesOfAddress => {
            let found = resolver.names(address).await?;
            found.iter().any(|name| names.iter().any(|pattern| matches(pattern, name)))
        }
        Question::AddressesOf(name) => resolver.addresses(&name).await?.contains(&address),
    })
}

/// Whether the host `name` is one for which `pattern` stands.
fn matches(pattern: &str, name: &str) -> bool {
    let clean = |name: &str| name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
    let (pattern, name) = (clean(pattern), clean(name));
    match pattern.strip_prefix('*').filter(|parent| parent.starts_with('.')) {
        Some(parent) => name.ends_with(parent),
        None => name == pattern,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_asterisk_stands_for_one_or_more_labels() {
        for (pattern, name, is_match) in [
            ("n1.test", "n1.test.", true),
            ("N1.test.", "n1.TEST", true),
            ("n1.test", "n2.test", false),
            ("n1.test", "a.n1.test", false),
            ("*.test", "n1.test.", true),
            ("*.test", "a.n1.test", true),
            ("*.test", "test", false),
            ("*.test", "n1test", false),
            ("*", "n1", false),
        ] {
            assert_eq!(matches(pattern, name), is_match, "{pattern} {name}");
        }
    }

    #[tokio::test]
    async fn names_are_found_in_the_hosts_file() {
        let localhost = IpAddr::from([127, 0, 0, 1]);
        assert_eq!(has_one_of(localhost, vec!["localhost".to_owned()]).await, Ok(true));
        // An address that was written as a name belongs to itself.
        assert_eq!(has_one_of(localhost, vec!["127.0.0.1".to_owned()]).await, Ok(true));
        assert_eq!(has_one_of(localhost, vec!["127.0.0.2".to_owned()]).await, Ok(false));
    }
}
