//! What a failed test prints, and the two files that it leaves: all its writes as text, and a snapshot of the store
//! with the revisions of the test.

use std::collections::{HashMap, VecDeque};
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, fs};

use bytes::Bytes;
use kvorum::pb::mvccpb::KeyValue;
use tempfile::NamedTempFile;
use time::OffsetDateTime;

use super::super::admission::login::Login;
use super::super::opened;
use super::super::programs::cache_root;
use super::super::snapshot::{Record, Revisions, Snapshot};
use super::audit::Audit;
use super::list::{self, Line, Period, Sort, UNKNOWN};
use super::objects::Objects;
use super::writers::{Write, Writers};
use super::{fields, screen};
use crate::program::failure::Failure;
use crate::program::test_cluster::api::time_of;
use crate::program::test_cluster::no_thread;

/// The words of the command with which the Go package gets the text.
pub(crate) const WORDS: [&str; 2] = ["test-cluster", "failure"];

/// The variable with the directory for the files.
const DIRECTORY: &str = "KVORUM_FAILURES";
/// The number of failures whose files are kept.
const FAILURES_MAX: usize = 10;
/// The limit for the failures of the running suite, which has printed their paths.
const FAILURES_OF_SUITE_MAX: usize = 50;
/// A file is named `kvorum-MICROSECONDS-TEST`. The time has a fixed width, so that the names sort by age.
const FILE_PREFIX: &str = "kvorum-";
const TIME_DIGITS: usize = 16;
const NAME_CHARS_MAX: usize = 60;
/// The limit of the listed writes. The oldest ones are left out.
const WRITES_MAX: usize = 20_000;
/// After this time, the remaining built-in objects are compared only by their metadata.
const CONVERSION_MAX: Duration = Duration::from_secs(15);

pub(crate) struct FailedTest {
    pub(crate) name: String,
    pub(crate) began: OffsetDateTime,
    /// For its files, if not the default one.
    pub(crate) directory: Option<PathBuf>,
}

/// One put or delete.
struct Stored {
    revision: i64,
    previous: Option<KeyValue>,
    current: Option<KeyValue>,
}

/// The history of the store during a test.
struct History {
    snapshot: Snapshot,
    revisions: Revisions,
    stored: VecDeque<Stored>,
    is_complete: bool,
}

/// `kvorum test-cluster failure ENDPOINT NAME BEGAN`, with the directory of the control plane in its usual variable.
/// The time is in microseconds since 1970.
pub(crate) fn run(words: &[OsString]) -> Result<String, Failure> {
    let ([endpoint, name, began], Some(login)) = (words, Login::find()) else {
        return Err(Failure::usage("only kvorum's package for Go can use this command"));
    };
    let began = time_of(&began.to_string_lossy()).map_err(Failure::usage)?;
    let test = FailedTest {
        name: name.to_string_lossy().into_owned(),
        began,
        directory: chosen_directory(),
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(no_thread)?.block_on(async {
        let store = kvorum::Client::connect(&*endpoint.to_string_lossy()).await;
        let text = report(&test, &login, &store.map_err(Failure::new)?).await;
        Ok(text.map_err(Failure::new)?.unwrap_or_else(|| nothing_written(&test)))
    })
}

/// The directory that the environment of this process names.
pub(in super::super) fn chosen_directory() -> Option<PathBuf> {
    std::path::absolute(env::var_os(DIRECTORY)?).ok()
}

pub(in super::super) fn nothing_written(test: &FailedTest) -> String {
    format!("kvorum: nothing was written or refused during {}\n", test.name)
}

/// Saves the files, and returns the text. Does neither if the test has written nothing and was refused nothing.
pub(in super::super) async fn report(
    test: &FailedTest,
    login: &Login,
    store: &kvorum::Client,
) -> Result<Option<String>, String> {
    let audit = Audit::of(login.directory());
    let resets = audit.resets(store).await;
    let reset = resets.iter().rfind(|reset| reset.ended <= test.began).or(resets.first());
    let reset = reset.ok_or("no test has begun; reset the control plane first")?;
    let began = test.began.max(reset.ended);
    let period = Period { revision: reset.after, began, ended: OffsetDateTime::now_utc() };

    let file = NamedTempFile::new_in(login.directory()).map_err(|error| error.to_string())?;
    store.save_snapshot(file.path()).await.map_err(|error| error.to_string())?;
    let mut history = read_history(file.path(), period.revision)?;
    let client = login.client()?;
    let mut objects = Objects::new(&client, Some(Instant::now() + CONVERSION_MAX));
    let mut writes = Vec::new();
    for stored in history.stored.drain(..) {
        writes.push(compare(stored, &mut objects).await);
    }
    // The API server logs a request after its write, so the log is read last.
    let writers = Writers::read(&audit, store)
        .await
        .map_err(|error| format!("cannot read the audit log: {error}"))?;
    let mut lines = list::lines(&writes, &writers, period);
    if !history.is_complete {
        lines.retain(|line| line.revision > history.revisions.oldest);
    }
    let Some(last) = lines.iter().rfind(|line| line.sort != Sort::Heartbeat) else {
        return Ok(None);
    };

    let mut text = format!("kvorum: the writes during {}, with their revisions:\n", test.name);
    if !history.is_complete {
        text += &format!(
            "       (the history before revision {} is not kept)\n",
            history.revisions.oldest
        );
    }
    text += &screen::screen(&lines);
    if !audit.is_enabled() {
        text += &format!(
            "The writers are {UNKNOWN} and refused requests are missing, because the API server has your own --audit-* flags.\n"
        );
    } else if writers.requests.first().is_some_and(|oldest| oldest.ended > began) {
        text += &format!(
            "The first writers are {UNKNOWN} and the first refused requests are missing, because the audit log was full.\n"
        );
    }
    text += &match save(test, &lines, &history, resets.first().map_or(began, |first| first.ended)) {
        Ok([list, snapshot]) => format!(
            "All writes and fields are in {}\nThis command opens the cluster as it was after the last line. Give --at the \
             revision of another line, and add -- kubectl or -- k9s:\n  {}\n",
            list.display(),
            opened::command::line(&snapshot, last.revision, login, &client).await
        ),
        Err(error) => {
            format!("The cluster was not saved: {error}; set ${DIRECTORY} to another directory.\n")
        }
    };
    Ok(Some(text))
}

/// Reads the changes after a revision.
fn read_history(path: &Path, after: i64) -> Result<History, String> {
    let snapshot = Snapshot::open(path)?;
    let mut keys: HashMap<Bytes, KeyValue> = HashMap::new();
    let mut stored = VecDeque::new();
    let mut oldest = after;
    let revisions = snapshot.read(|Record { revision, is_delete, kv }| {
        let previous =
            if is_delete { keys.remove(&kv.key) } else { keys.insert(kv.key.clone(), kv.clone()) };
        if revision.main > after {
            stored.push_back(Stored {
                revision: revision.main,
                previous,
                current: (!is_delete).then_some(kv),
            });
        }
        if stored.len() > WRITES_MAX {
            oldest = stored.pop_front().map_or(oldest, |first| first.revision);
        }
        Ok(())
    })?;
    let oldest = oldest.max(revisions.oldest);
    stored.retain(|one| one.revision > oldest);
    Ok(History {
        snapshot,
        revisions: Revisions { oldest, ..revisions },
        stored,
        is_complete: oldest == after,
    })
}

async fn compare(stored: Stored, objects: &mut Objects<'_>) -> Write {
    let Stored { revision, mut previous, mut current } = stored;
    if current.is_some() {
        objects.convert([(&mut previous, revision - 1), (&mut current, revision)]).await;
    }
    fields::with_each_new_value(revision, previous, current, false)
}

/// Returns the paths of the list and of the snapshot. Only the owner can read them, because the snapshot has Secrets.
fn save(
    test: &FailedTest,
    lines: &[Line],
    history: &History,
    suite_began: OffsetDateTime,
) -> Result<[PathBuf; 2], String> {
    let directory = match &test.directory {
        Some(given) => given.clone(),
        None => cache_root()?.join("failures"),
    };
    let unwritable = |error: io::Error| format!("cannot write to {}: {error}", directory.display());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&directory).map_err(unwritable)?;
    let mut list = NamedTempFile::new_in(&directory).map_err(unwritable)?;
    list.write_all(screen::whole(lines).as_bytes()).map_err(unwritable)?;
    let mut snapshot = NamedTempFile::new_in(&directory).map_err(unwritable)?;
    history.snapshot.copy(history.revisions, Some, &mut snapshot)?;

    let words =
        test.name.split(|char: char| !char.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
    let mut name = Vec::from_iter(words).join("-");
    name.truncate(NAME_CHARS_MAX);
    let stem = directory.join(file_prefix(OffsetDateTime::now_utc()) + &name);
    let paths = ["txt", "db"].map(|extension| stem.with_extension(extension));
    for (file, path) in [list, snapshot].into_iter().zip(&paths) {
        file.persist(path).map_err(|failed| unwritable(failed.error))?;
    }
    // Another suite may be deleting the same files.
    let _ = delete_oldest(&directory, suite_began);
    Ok(paths)
}

fn file_prefix(time: OffsetDateTime) -> String {
    format!("{FILE_PREFIX}{:0TIME_DIGITS$}-", time.unix_timestamp_nanos() / 1000)
}

/// The directory can have other files too.
pub(super) fn delete_oldest(directory: &Path, suite_began: OffsetDateTime) -> io::Result<()> {
    let is_snapshot = |name: &str| {
        let rest = name.strip_prefix(FILE_PREFIX).filter(|rest| rest.ends_with(".db"));
        let time = rest.and_then(|rest| rest.split_once('-')).map_or("", |(time, _)| time);
        time.len() == TIME_DIGITS && time.bytes().all(|byte| byte.is_ascii_digit())
    };
    let mut snapshots = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(is_snapshot) {
            snapshots.push(entry.path());
        }
    }
    snapshots.sort_unstable();
    let first_of_suite = directory.join(file_prefix(suite_began));
    let of_suite = snapshots.iter().filter(|path| **path >= first_of_suite).count();
    for snapshot in snapshots.iter().rev().skip(of_suite.clamp(FAILURES_MAX, FAILURES_OF_SUITE_MAX))
    {
        fs::remove_file(snapshot)?;
        fs::remove_file(snapshot.with_extension("txt"))?;
    }
    Ok(())
}
