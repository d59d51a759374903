//! `etcdutl defrag` and `etcdutl hashkv`, which work on the files of a stopped member.

use std::error::Error;
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use bytes::Bytes;
use clap::Args;
use kvorum_member::etcd_files::decode;
use kvorum_member::etcd_files::file::SnapshotFile;
use kvorum_member::mvcc::Restore;
use kvorum_member::startup::defragment::defragment;
use kvorum_member::startup::rescue;

use super::Failure;
use super::arguments::{Arguments, Format, unsupported_format};
use super::progress::Progress;
use super::rescue::Source;
use super::table::table;

#[derive(Args)]
pub(crate) struct Timeout {
    /// Accepted for compatibility with etcdutl; has no effect
    #[arg(long, value_name = "TIME")]
    timeout: Option<String>,
}

pub(crate) fn defrag(dir: &str, arguments: &Arguments) -> Result<String, Failure> {
    let usage = |cause| {
        Failure::new(format!(
            "{cause}: name the data directory, as in `etcdutl defrag --data-dir default.etcd`"
        ))
    };
    if dir.is_empty() {
        return Err(usage("required flag(s) \"data-dir\" not set"));
    } else if !arguments.positional.is_empty() {
        return Err(usage("defrag has no arguments"));
    }
    let failed =
        |why: String| Failure::new(format!("Failed to defragment etcd data[{dir}] ({why})"));
    let member_dir = rescue::member_dir(Path::new(dir));
    if let Some(member_dir) = member_dir.as_deref().filter(|dir| dir.ends_with("member"))
        && let Some(data_dir) = member_dir.parent()
    {
        let owner = member_dir.metadata().map_or(0, |metadata| metadata.uid());
        if owner != 0 && rustix::process::geteuid().is_root() {
            let why = "root would own the new files, and the server could not open them";
            return Err(failed(format!(
                "{why}; run the command as the owner of the directory: sudo -u '#{owner}'"
            )));
        }
        let _progress = Progress::begin("defragmenting");
        defragment(data_dir).map_err(|error| failed(error.to_string()))?;
    } else if Path::new(dir).join("member/snap/db").is_file() {
        // A unit that defragments before each start must also get through the first start of kvorum.
        let note = "has the files of etcd, and is unchanged. kvorum converts them without free pages when it starts";
        let _ = writeln!(io::stderr(), "Warning: {dir} {note}");
    } else {
        return Err(failed("it has no member; check --data-dir".to_owned()));
    }
    Ok(String::new())
}

pub(crate) fn hashkv(
    revision: i64,
    format: Format,
    arguments: &Arguments,
) -> Result<String, Failure> {
    let path = arguments.only("hashkv requires exactly one argument")?;
    let _progress = Progress::begin("hashing");
    let source = Source::of(Path::new(path), true)?;
    let [hash, revision, compacted] = hash(&source.file, revision).map_err(Failure::new)?;
    Ok(match format {
        Format::Simple => format!("{hash}, {revision}, {compacted}\n"),
        Format::Json => format!(
            "{{\"hash\":{hash},\"hashRevision\":{revision},\"compactRevision\":{compacted}}}\n"
        ),
        Format::Fields => format!(
            "\"Hash\" : {hash}\n\"Hash revision\" : {revision}\n\"Compact revision\" : {compacted}\n"
        ),
        Format::Table => {
            let row = [hash, revision, compacted].map(|number| number.to_string());
            table(&["HASH", "HASH REVISION", "COMPACT REVISION"], &[row.to_vec()])
        }
        Format::Protobuf => return Err(unsupported_format()),
    })
}

/// The hash, its revision and the compact revision. Holds all versions in memory.
fn hash(path: &Path, revision: i64) -> Result<[i64; 3], Box<dyn Error>> {
    let file = SnapshotFile::open(path)?;
    if file.has_hash() {
        file.check_hash()?;
    }
    let database = file.database()?;
    let contents = decode::read(&database, |_, _, _| Ok::<_, decode::DecodeError>(()))?;
    let at = if revision == 0 { contents.revision() } else { revision };
    if at > contents.revision() {
        return Err("mvcc: required revision is a future revision".into());
    } else if at > 0 && at < contents.compact_revision {
        return Err("mvcc: required revision has been compacted".into());
    }
    let mut store = Restore::new(contents.revision(), contents.compact_revision)?;
    decode::read(&database, |revision, tombstone, kv| -> Result<(), Box<dyn Error>> {
        Ok(store.add((revision, tombstone, Bytes::copy_from_slice(kv)), None)?)
    })?;
    Ok([store.finish().hash_kv(at)?.into(), at, contents.compact_revision])
}
