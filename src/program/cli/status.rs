//! `kvorum snapshot status`: prints the same as `etcdutl snapshot status`, and fails for a file that a
//! restore would refuse.

use std::io::{self, Write as _};
use std::path::Path;

use kvorum_member::etcd_files::file::{LENGTH_UNIT_BYTES, SnapshotFile};
use kvorum_member::etcd_files::status::{Status, status};
use kvorum_member::startup::stage;

use super::Failure;
use super::arguments::{Arguments, Format, unsupported_format};
use super::progress::Progress;
use super::rescue::Source;
use super::table::{self, human_bytes};

/// Runs the command.
pub(crate) fn run(format: Format, arguments: &Arguments) -> Result<String, Failure> {
    let path = arguments.only("snapshot status requires exactly one argument")?;
    let show = match format {
        Format::Simple => simple,
        Format::Json => json,
        Format::Fields => fields,
        Format::Table => table,
        Format::Protobuf => return Err(unsupported_format()),
    };
    let progress = Progress::begin("checking");
    let source = Source::of(Path::new(path), true)?;
    let file = SnapshotFile::open(&source.file).map_err(Failure::new)?;
    let database = file.database().map_err(Failure::new)?;
    let status = status(&database).map_err(|error| {
        let error = file.content_error(error);
        Failure::new(format!("snapshot file integrity check failed. 1 errors found.\n{error}"))
    })?;
    // A database that was copied from a data directory has whole pages, and no checksum.
    let is_copy = !file.has_hash() && file.database_bytes().is_multiple_of(LENGTH_UNIT_BYTES);
    stage::Source::open(&source.file, is_copy).map_err(Failure::new)?;
    drop(progress);
    if is_copy {
        let warning =
            "has no checksum, so a changed value is not found. A restore needs --skip-hash-check";
        let _ = writeln!(io::stderr(), "Warning: {} {warning}", source.file.display());
    }
    Ok(show(&status))
}

fn simple(status: &Status) -> String {
    let Status { hash, revision, total_key, total_size, version } = status;
    let size = human_bytes(*total_size);
    format!("{hash:x}, {revision}, {total_key}, {size}, {version}\n")
}

fn json(status: &Status) -> String {
    let Status { hash, revision, total_key, total_size, version } = status;
    let version = serde_json::Value::from(version.as_str());
    format!(
        "{{\"hash\":{hash},\"revision\":{revision},\"totalKey\":{total_key},\
         \"totalSize\":{total_size},\"version\":{version}}}\n"
    )
}

fn fields(status: &Status) -> String {
    let Status { hash, revision, total_key, total_size, version } = status;
    format!(
        "\"Hash\" : {hash}\n\"Revision\" : {revision}\n\"Keys\" : {total_key}\n\
         \"Size\" : {total_size}\n\"Version\" : {version}\n"
    )
}

fn table(status: &Status) -> String {
    let titles = ["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE", "VERSION"];
    let row = vec![
        format!("{:x}", status.hash),
        status.revision.to_string(),
        status.total_key.to_string(),
        human_bytes(status.total_size),
        status.version.clone(),
    ];
    table::table(&titles, &[row])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn example() -> Status {
        Status {
            hash: 0xdc24_fa39,
            revision: 54,
            total_key: 51,
            total_size: 135_168,
            version: "3.7.0".to_owned(),
        }
    }

    /// The output of etcdutl 3.7.1.
    #[test]
    fn each_format_is_that_of_etcdutl() {
        let status = example();
        assert_eq!(simple(&status), "dc24fa39, 54, 51, 135 kB, 3.7.0\n");
        assert_eq!(
            json(&status),
            "{\"hash\":3693410873,\"revision\":54,\"totalKey\":51,\"totalSize\":135168,\"version\":\"3.7.0\"}\n"
        );
        assert_eq!(
            fields(&status),
            "\"Hash\" : 3693410873\n\"Revision\" : 54\n\"Keys\" : 51\n\"Size\" : 135168\n\"Version\" : 3.7.0\n"
        );
        assert_eq!(
            table(&status),
            "\
┌──────────┬──────────┬────────────┬────────────┬─────────┐
│   HASH   │ REVISION │ TOTAL KEYS │ TOTAL SIZE │ VERSION │
├──────────┼──────────┼────────────┼────────────┼─────────┤
│ dc24fa39 │       54 │         51 │     135 kB │   3.7.0 │
└──────────┴──────────┴────────────┴────────────┴─────────┘
"
        );
    }
}
