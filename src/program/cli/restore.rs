//! `kvorum snapshot restore`: has the flags of `etcdutl snapshot restore`, and `--disable-auth`.

use std::io::{self, Write as _};
use std::path::PathBuf;

use kvorum::config::Url;
use kvorum::internal::startup::join;
use kvorum::internal::startup::restore::{self, Restore, Restored};

use super::Failure;
use super::arguments::{Arguments, Flag, items, string, switch, uint};
use super::offline::TIMEOUT;
use super::progress::Progress;
use super::rescue::Source;

/// The flags, without `--write-out`.
pub(crate) const FLAGS: &[Flag] = &[
    string("data-dir", "", "Path to the output data directory; <name>.etcd when not set"),
    string("wal-dir", "", "Path to the WAL directory (use --data-dir if none given)"),
    string("name", "default", "Human-readable name for this member"),
    string(
        "initial-cluster",
        "default=http://localhost:2380",
        "Initial cluster configuration for restore bootstrap",
    ),
    string(
        "initial-cluster-token",
        "etcd-cluster",
        "Initial cluster token for the etcd cluster during restore bootstrap",
    ),
    string(
        "initial-advertise-peer-urls",
        "http://localhost:2380",
        "List of this member's peer URLs to advertise to the rest of the cluster",
    ),
    switch(
        "skip-hash-check",
        "Ignore snapshot integrity hash value (required if copied from data directory)",
    ),
    uint(
        "bump-revision",
        "0",
        "How much to increase the latest revision after restore; when not set, the first write gets a far higher one",
    ),
    switch(
        "mark-compacted",
        "Mark the latest revision after restore as the point of scheduled compaction \
         (required if --bump-revision > 0, disallowed otherwise)",
    ),
    switch("disable-auth", "Disable authentication in the restored data; users and roles are kept"),
    uint("initial-memory-map-size", "0", "Accepted for compatibility with etcdutl; has no effect"),
    TIMEOUT,
];

/// Runs the command.
pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    let file = PathBuf::from(arguments.only("snapshot restore requires exactly one argument")?);
    let bump = arguments.get("bump-revision");
    let bump_revision: u64 = bump.parse().map_err(|_| {
        Failure::new(format!("invalid argument {bump:?} for \"--bump-revision\" flag"))
    })?;
    if (bump_revision > 0) != arguments.is_set("mark-compacted") {
        return Err(Failure::usage("--mark-compacted required if --revision-bump > 0"));
    }
    let name = arguments.get("name").to_owned();
    let advertised = arguments.get("initial-advertise-peer-urls");
    let initial_cluster = cluster(arguments.get("initial-cluster"))?;
    check_cluster(&name, &initial_cluster, advertised)?;
    let directory =
        |name| Some(arguments.get(name)).filter(|dir| !dir.is_empty()).map(PathBuf::from);
    let skip_hash_check = arguments.is_set("skip-hash-check");
    let progress = Progress::begin("restoring");
    let source = Source::of(&file, skip_hash_check)?;
    let restore = Restore {
        file: source.file.clone(),
        data_dir: directory("data-dir").unwrap_or_else(|| restore::default_data_dir(&name)),
        wal_dir: directory("wal-dir"),
        name,
        initial_cluster,
        cluster_token: arguments.get("initial-cluster-token").to_owned(),
        skip_hash_check,
        bump_revision: arguments.given("bump-revision").and(Some(bump_revision)),
        disable_auth: arguments.is_set("disable-auth"),
    };
    let restored = restore::restore(&restore, &mut |done, of| progress.set(done, of));
    drop(progress);
    let Restored { member_id, cluster_id, revision, records } = restored.map_err(Failure::new)?;
    let _ = writeln!(
        io::stderr(),
        "restored snapshot {}: revision {revision}, {records} rows, member {member_id:x} of \
         cluster {cluster_id:x}, data-dir {}",
        file.display(),
        restore.data_dir.display()
    );
    Ok(String::new())
}

/// Parses `a=http://…,b=http://…` into names with their URLs. A name may occur several times.
fn cluster(text: &str) -> Result<Vec<(String, Vec<String>)>, Failure> {
    let wrong = |what: String| Failure::new(format!("--initial-cluster={text}: {what}"));
    let mut members: Vec<(String, Vec<String>)> = Vec::new();
    for part in items(text) {
        let (name, url) = part
            .split_once('=')
            .filter(|(name, _)| !name.is_empty())
            .ok_or_else(|| wrong(format!("{part:?} is not <name>=<peer url>")))?;
        let url = url_of(url).map_err(|error| wrong(format!("{url:?}: {error}")))?;
        if members.iter().any(|(_, urls)| urls.contains(&url)) {
            return Err(Failure::new(format!("initial cluster {text} has duplicate url")));
        }
        match members.iter_mut().find(|(known, _)| known == name) {
            Some((_, urls)) => urls.push(url),
            None => members.push((name.to_owned(), vec![url])),
        }
    }
    if members.is_empty() {
        return Err(wrong("give <name>=<peer url> for each member".to_owned()));
    }
    Ok(members)
}

fn url_of(text: &str) -> Result<String, String> {
    let url: Url = text.trim().parse()?;
    Ok(url.as_str().to_owned())
}

/// Checks that the member is in the initial cluster, with the same peer URLs as advertised.
fn check_cluster(
    name: &str,
    cluster: &[(String, Vec<String>)],
    advertised: &str,
) -> Result<(), Failure> {
    let this = cluster.iter().find(|(known, _)| known == name);
    let (_, urls) = this.ok_or_else(|| {
        Failure::new(format!(
            "couldn't find local name {name:?} in the initial cluster configuration"
        ))
    })?;
    let wrong = |what| Failure::new(format!("--initial-advertise-peer-urls={advertised}: {what}"));
    let mut own = Vec::new();
    for url in items(advertised) {
        own.push(url_of(url).map_err(|error| wrong(format!("{url:?}: {error}")))?);
    }
    join::same_urls(&own, urls, &join::resolve).map_err(|reason| {
        let differ = join::not_advertised(name, urls, advertised, &reason);
        Failure::new(format!("{differ}: give the same URLs in both"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_has_to_be_where_its_cluster_says() {
        let three = cluster("a=http://h:1, b=http://h:2,a=http://h:3,").unwrap();
        assert_eq!(three.len(), 2);
        check_cluster("a", &three, "http://h:3,http://h:1").unwrap();
        check_cluster("b", &three, "http://h:2").unwrap();
        let one = cluster("a=http://[::ffff:10.0.0.1]:1").unwrap();
        check_cluster("a", &one, "http://10.0.0.1:1").unwrap();
        for (name, advertised, text) in [
            ("c", "http://h:1", "couldn't find local name \"c\""),
            ("a", "http://h:1", "has a=http://h:1,a=http://h:3 but missing"),
            ("b", "http://h:2,http://h:4", "has b=http://h:2 but missing"),
            ("b", "http://h:2,http://h:2", "(len("),
            ("b", "h:2", "--initial-advertise-peer-urls=h:2"),
        ] {
            let failure = check_cluster(name, &three, advertised).unwrap_err();
            assert!(failure.message.contains(text), "{}", failure.message);
        }
        for wrong in ["", "a", "=http://h:1", "a=h:1", "a=http://h:1,b=http://h:1"] {
            assert!(cluster(wrong).is_err(), "{wrong}");
        }
    }
}
