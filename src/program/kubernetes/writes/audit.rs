//! The audit log of the API server, and the record of the resets, which write to the store without a request.
//!
//! ```text
//! audit/policy.json      what the API server logs
//! audit/requests*.log    one request per line. The API server rotates these files
//! audit/resets-CLUSTER   one line per reset: the revisions before and after it, and the time of its end
//! ```
//!
//! The log has the objects of requests and responses, including Secrets, so only the owner may read its parent directory.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use kvorum::pb::etcdserverpb::{RangeRequest, ResponseHeader};
use kvorum::saved_state::Store;
use serde_json::{Value, json};
use time::OffsetDateTime;

use super::super::flags::flag;
use super::request::{API_SERVER, Request};
use crate::program::failure::Failure;

/// The words of the command with which the Go package gets [`Audit::prepare`].
pub(crate) const WORDS: [&str; 2] = ["test-cluster", "audit-flags"];

/// The size of a file of the log. One full file is kept beside the current one.
const FILE_MEGABYTES_MAX: u32 = 32;
const POLICY: &str = "policy.json";

pub(crate) struct Audit {
    directory: PathBuf,
}

/// A reset, or the start of the first test.
#[derive(Clone, Copy)]
pub(super) struct Reset {
    /// The revisions of the store.
    pub(super) before: i64,
    pub(super) after: i64,
    pub(super) ended: OffsetDateTime,
}

/// `kvorum test-cluster audit-flags DIRECTORY [FLAG_OF_THE_API_SERVER…]` prints one flag per line.
pub(crate) fn run(words: &[OsString]) -> Result<String, Failure> {
    let [directory, flags @ ..] = words else {
        return Err(Failure::usage("only kvorum's package for Go can use this command"));
    };
    let flags = Vec::from_iter(flags.iter().map(|word| word.to_string_lossy().into_owned()));
    let flags = Audit::of(Path::new(directory)).prepare(&flags).map_err(Failure::new)?;
    Ok(flags.iter().map(|flag| format!("{}\n", flag.to_string_lossy())).collect())
}

impl Audit {
    pub(crate) fn of(plane_directory: &Path) -> Audit {
        Audit { directory: plane_directory.join("audit") }
    }

    /// Returns the flags that make the API server write the log. There are none if the user's flags configure auditing,
    /// because the API server has only one policy.
    pub(in super::super) fn prepare(&self, user_flags: &[String]) -> io::Result<Vec<OsString>> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        if user_flags.iter().any(|word| word.replace('_', "-").starts_with("--audit-")) {
            return Ok(Vec::new());
        }
        fs::write(self.directory.join(POLICY), policy().to_string())?;
        Ok(vec![
            flag("audit-policy-file", self.directory.join(POLICY)),
            flag("audit-log-path", self.directory.join("requests.log")),
            flag("audit-log-maxsize", FILE_MEGABYTES_MAX.to_string()),
            flag("audit-log-maxbackup", "1"),
        ])
    }

    pub(super) fn is_enabled(&self) -> bool {
        self.directory.join(POLICY).exists()
    }

    /// Runs a reset, and records which revisions it can have written.
    pub(crate) async fn record_reset<T>(
        &self,
        store: &impl Store,
        reset: impl Future<Output = T>,
    ) -> T {
        let before = header_of(store).await;
        let result = reset.await;
        if let (Some(before), Some(after)) = (before, header_of(store).await) {
            let now = OffsetDateTime::now_utc().unix_timestamp_nanos();
            let line = format!("{} {} {now}\n", before.revision, after.revision);
            let file = File::options().append(true).create(true).open(self.file_of_resets(after));
            // Without the line, a failure only shows more writes.
            let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
        }
        result
    }

    /// A command in the control plane's terminal can be meant for another store.
    fn file_of_resets(&self, header: ResponseHeader) -> PathBuf {
        self.directory.join(format!("resets-{:x}", header.cluster_id))
    }

    /// The oldest first.
    pub(super) async fn resets(&self, store: &impl Store) -> Vec<Reset> {
        let parse = |line: &str| {
            let mut words = line.split(' ');
            Some(Reset {
                before: words.next()?.parse().ok()?,
                after: words.next()?.parse().ok()?,
                ended: OffsetDateTime::from_unix_timestamp_nanos(words.next()?.parse().ok()?)
                    .ok()?,
            })
        };
        let text = header_of(store)
            .await
            .and_then(|header| fs::read_to_string(self.file_of_resets(header)).ok());
        let text = text.unwrap_or_default();
        text.lines().filter_map(parse).collect()
    }

    /// The writes and the refused requests, in the order in which they have ended. Blocks.
    pub(super) fn requests(&self) -> io::Result<Vec<Request>> {
        let mut requests = Vec::new();
        for entry in fs::read_dir(&self.directory)? {
            let path = entry?.path();
            if path.extension().is_none_or(|extension| extension != "log") {
                continue;
            }
            for line in BufReader::new(File::open(path)?).split(b'\n') {
                // The API server may be writing the last line.
                let entry: Value = serde_json::from_slice(&line?).unwrap_or_default();
                requests.extend(Request::parse(&entry));
            }
        }
        requests.sort_by_key(|request| request.ended);
        Ok(requests)
    }
}

async fn header_of(store: &impl Store) -> Option<ResponseHeader> {
    let request = RangeRequest { key: "\0".into(), count_only: true, ..RangeRequest::default() };
    store.range(request).await.ok()?.header
}

/// Only the response to a write tells its revision. Reads are logged because one can be forbidden.
fn policy() -> Value {
    let reads = ["get", "list", "watch"];
    json!({
        "apiVersion": "audit.k8s.io/v1", "kind": "Policy",
        "omitStages": ["RequestReceived", "ResponseStarted"], "omitManagedFields": true,
        "rules": [
            { "level": "None", "users": [API_SERVER], "verbs": reads },
            { "level": "None", "nonResourceURLs": ["*"] },
            { "level": "Metadata", "verbs": reads },
            // These store nothing, and have tokens.
            { "level": "Metadata", "resources": [
                { "group": "authentication.k8s.io" },
                { "group": "authorization.k8s.io" },
                { "group": "", "resources": ["serviceaccounts/token"] },
            ] },
            { "level": "RequestResponse" },
        ],
    })
}
