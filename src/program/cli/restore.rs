//! `kvorum snapshot restore`: has the flags of `etcdutl snapshot restore`, and `--disable-auth`.

use std::io::{self, Write as _};
use std::path::PathBuf;

use clap::Args;
use clap::ValueHint::AnyPath;
use kvorum::config::Url;
use kvorum_member::startup::join;
use kvorum_member::startup::restore::{self, Restore, Restored, Revisions};

use super::Failure;
use super::arguments::{Arguments, filled, items, refuse_users};
use super::offline::Timeout;
use super::progress::Progress;
use super::rescue::Source;

/// The flags, without `--write-out`.
#[derive(Args)]
pub(crate) struct Flags {
    /// Path to the output data directory [default: NAME.etcd]
    #[arg(long, value_name = "DIR", value_hint = AnyPath)]
    data_dir: Option<String>,
    /// Path to the WAL directory [default: inside --data-dir]
    #[arg(long, value_name = "DIR", value_hint = AnyPath)]
    wal_dir: Option<String>,
    /// Human-readable name for this member
    #[arg(long, default_value = "default")]
    name: String,
    /// Initial cluster configuration for restore bootstrap
    #[arg(long, value_name = "MEMBERS", default_value = "default=http://localhost:2380")]
    initial_cluster: String,
    /// Initial cluster token for the etcd cluster during restore bootstrap
    #[arg(long, value_name = "TOKEN", default_value = "etcd-cluster")]
    initial_cluster_token: String,
    /// List of this member's peer URLs to advertise to the rest of the cluster
    #[arg(long, value_name = "URLS", default_value = "http://localhost:2380")]
    initial_advertise_peer_urls: String,
    /// Accept a file without a checksum, such as etcd's member/snap/db, or a data directory without its raft log
    #[arg(long)]
    skip_hash_check: bool,
    /// By default, the restore raises the revision above every revision that clients can have seen, so Kubernetes needs
    /// no flag. 0 keeps the snapshot's revision instead. Any other number goes with --mark-compacted, and raises
    /// the revision at least as far as the default
    #[arg(long, value_name = "N")]
    bump_revision: Option<u64>,
    /// Discard the history before the raised revision (required if --bump-revision > 0, disallowed otherwise)
    #[arg(long)]
    mark_compacted: bool,
    /// Disable authentication in the restored data; users and roles are kept
    #[arg(long)]
    disable_auth: bool,
    /// Accepted for compatibility with etcdutl; has no effect
    #[arg(long, value_name = "N")]
    initial_memory_map_size: Option<String>,
    #[command(flatten)]
    timeout: Timeout,
}

/// Runs the command.
pub(crate) fn run(flags: Flags, arguments: &Arguments) -> Result<String, Failure> {
    let file = PathBuf::from(arguments.only("snapshot restore requires exactly one argument")?);
    if (flags.bump_revision.unwrap_or(0) > 0) != flags.mark_compacted {
        return Err(Failure::usage(
            "--mark-compacted required if --revision-bump > 0, and not allowed otherwise: give both flags, or leave out --mark-compacted",
        ));
    }
    let (name, advertised) = (flags.name, &flags.initial_advertise_peer_urls);
    refuse_users("initial-cluster", &flags.initial_cluster)?;
    refuse_users("initial-advertise-peer-urls", advertised)?;
    let initial_cluster = cluster(&flags.initial_cluster)?;
    check_cluster(&name, &initial_cluster, advertised)?;
    let directory = |flag| filled(flag).map(PathBuf::from);
    let skip_hash_check = flags.skip_hash_check;
    let progress = Progress::begin("restoring");
    let source = Source::of(&file, skip_hash_check)?;
    let restore = Restore {
        file: source.file.clone(),
        data_dir: directory(&flags.data_dir).unwrap_or_else(|| restore::default_data_dir(&name)),
        wal_dir: directory(&flags.wal_dir),
        name,
        initial_cluster,
        cluster_token: flags.initial_cluster_token,
        skip_hash_check,
        bump_revision: flags.bump_revision,
        disable_auth: flags.disable_auth,
    };
    let restored = restore::restore(&restore, &mut |done, of| progress.set(done, of));
    drop(progress);
    let Restored { member_id, cluster_id, revision, revisions, records } =
        restored.map_err(Failure::new)?;
    let _ = writeln!(
        io::stderr(),
        "restored snapshot {}: revision {revision}, {records} rows, member {member_id:x} of \
         cluster {cluster_id:x}, data-dir {}\n{}",
        file.display(),
        restore.data_dir.display(),
        outlook(revisions)
    );
    Ok(String::new())
}

/// Tells the operator what becomes of the revisions.
fn outlook(revisions: Revisions) -> String {
    const JUMP: &str = "the first start raises the revision above all that clients can have seen";
    match revisions {
        Revisions::Continue => "the revision continues from the snapshot; if writes were lost, \
            clients can miss events until you restart them"
            .to_owned(),
        Revisions::Jump => format!("{JUMP}, so their watches are cancelled as compacted"),
        Revisions::JumpAndCompact { at_least } => {
            format!("{JUMP}, at least to {at_least}, and discards the history")
        }
    }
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
