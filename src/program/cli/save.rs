//! `kvorum snapshot save <file>`: saves a snapshot of a server to a file, like
//! `etcdctl snapshot save`.
//!
//! The data is written to `<file>.part`. When it is complete and matches the SHA-256 at its end, it
//! is synced and renamed to `<file>`. So `<file>` is always complete or absent. The partial file is
//! locked: a second save to the same file is refused. Saving from an etcd server works, too.
//!
//! Flags, their environment variables (`ETCDCTL_ENDPOINTS` for `--endpoints`), texts and exit codes
//! are those of etcdctl.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use kvorum::Error;
use kvorum::client::remote::Credentials;
use kvorum::etcd_files::Digest;
use kvorum::pb::etcdserverpb::{AuthenticateRequest, SnapshotRequest, SnapshotResponse};
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use tonic::Streaming;

use super::arguments::Arguments;
use super::client::{Client, failure};
use super::progress::Progress;
use super::{EXIT_ERROR, EXIT_SERVER, EXIT_USAGE, Failure};

/// Without `--command-timeout`, a server that answers has so long to begin the snapshot.
const BEGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Runs the command. Blocks.
pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    let file = Path::new(arguments.only("snapshot save expects one argument <filename>")?);
    let failed = |failure: Failure| Failure { exit_code: EXIT_SERVER, ..failure };
    // etcdctl finds invalid TLS settings and URLs only when it connects.
    let mut client = Client::new(arguments).map_err(|failure| match failure.exit_code {
        EXIT_ERROR | EXIT_USAGE => failure,
        _ => failed(failure),
    })?;
    let wait = client.settings.first_wait.take().unwrap_or(client.settings.command_timeout);
    // A snapshot takes longer than other commands, so it has no timeout unless one is set.
    let limit = arguments.given("command-timeout").map(|_| client.settings.command_timeout);
    client.settings.command_timeout = limit.unwrap_or(BEGIN_TIMEOUT);
    let saved = client.block_on(async {
        if let endpoints @ [_, _, ..] = client.settings.endpoints.as_slice() {
            let endpoints = endpoints.join(" ");
            return Err(Failure::new(format!(
                "snapshot must be requested to one selected node, not multiple [{endpoints}]"
            )));
        }
        client.reach(wait).await?;
        let saved = tokio::time::timeout(limit.unwrap_or(Duration::MAX), save(&client, file)).await;
        saved.unwrap_or_else(|_| Err(Failure::new("context deadline exceeded")))
    });
    let version = saved.map_err(failed)?;
    let mut said = format!("Snapshot saved at {}\n", file.display());
    if !version.is_empty() {
        said.push_str(&format!("Server version {version}\n"));
    }
    Ok(said)
}

/// Saves the snapshot and returns the server's version.
async fn save(client: &Client, file: &Path) -> Result<String, Failure> {
    let mut stream = begin(client).await?;
    if fs::metadata(file).is_ok_and(|found| !found.is_file()) {
        let file = file.display();
        return Err(Failure::new(format!(
            "{file} is not a regular file: give the path of a new file or of a file to replace"
        )));
    }
    let mut part = Part::create(file).map_err(Failure::new)?;
    let (progress, mut version) = (Progress::begin("saving"), String::new());
    let failed = |status| failure(client.url(), &status);
    while let Some(response) = stream.message().await.map_err(failed)? {
        part.add(&response.blob).map_err(Failure::new)?;
        progress
            .set(part.written_bytes, part.written_bytes.saturating_add(response.remaining_bytes));
        version = response.version;
    }
    part.finish(file).map_err(Failure::new)?;
    Ok(version)
}

/// A login needs a majority. Without a leader, kvorum accepts the password in the request.
async fn begin(client: &Client) -> Result<Streaming<SnapshotResponse>, Failure> {
    const METHOD: &str = "/etcdserverpb.Maintenance/Snapshot";
    if let Credentials::Password(name, password) = client.settings.credentials.clone()
        && !client.has_leader().await
    {
        let direct = client.with_login_in_request(&AuthenticateRequest { name, password })?;
        match direct.download(METHOD, SnapshotRequest {}).await {
            // etcd ignores that password.
            Err(failure) if failure.is(&Error::UserEmpty) => {}
            begun => return begun,
        }
    }
    client.download(METHOD, SnapshotRequest {}).await
}

/// The partial file. Dropping it removes the file, unless it has its final name.
struct Part {
    path: PathBuf,
    file: Option<File>,
    written_bytes: u64,
    /// Digest of all blobs but the last, which may be the expected digest itself.
    digest: Digest,
    last: Vec<u8>,
}

/// Creates or opens a file, locks it and truncates it. Returns `None` if another process has locked
/// it.
fn open_alone(path: &Path) -> io::Result<Option<File>> {
    let file =
        OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => return Ok(None),
        locked => locked?,
    }
    // The previous owner of the lock may have renamed the file after it was opened here.
    let is_there = fs::metadata(path).is_ok_and(|found| {
        file.metadata()
            .is_ok_and(|opened| (opened.dev(), opened.ino()) == (found.dev(), found.ino()))
    });
    if !is_there {
        return Ok(None);
    }
    file.set_len(0)?;
    Ok(Some(file))
}

impl Part {
    fn create(target: &Path) -> Result<Part, String> {
        let mut path = target.as_os_str().to_owned();
        path.push(".part");
        let path = PathBuf::from(path);
        let file = open_alone(&path);
        let file = file.map_err(|error| format!("could not open {}: {error}", path.display()))?;
        let file = file.ok_or_else(|| {
            let path = path.display();
            format!(
                "another save is writing to {path}: wait until it ends, or give another file name"
            )
        })?;
        let (digest, last) = (Digest::new(), Vec::new());
        Ok(Part { path, file: Some(file), written_bytes: 0, digest, last })
    }

    fn failed(&self, error: &io::Error) -> String {
        format!("cannot write {}: {error}", self.path.display())
    }

    fn add(&mut self, blob: &[u8]) -> Result<(), String> {
        let mut file = self.file.as_ref();
        let written = file.as_mut().map_or(Ok(()), |file| file.write_all(blob));
        written.map_err(|error| self.failed(&error))?;
        self.written_bytes += blob.len() as u64;
        self.digest.add(&self.last);
        self.last.clear();
        self.last.extend_from_slice(blob);
        Ok(())
    }

    /// Checks the digest, syncs the file and renames it to `target`.
    fn finish(mut self, target: &Path) -> Result<(), String> {
        if std::mem::take(&mut self.digest).finish() != self.last.as_slice() {
            return Err(format!(
                "sha256 checksum not found or wrong [bytes: {}]: the received snapshot is \
                 incomplete or damaged; save it again",
                self.written_bytes
            ));
        }
        let synced = self.file.as_ref().map_or(Ok(()), File::sync_all);
        synced.map_err(|error| self.failed(&error))?;
        let renamed = fs::rename(&self.path, target);
        renamed.map_err(|error| {
            format!("could not rename {} to {}: {error}", self.path.display(), target.display())
        })?;
        self.file = None;
        // The rename is durable only after the directory is synced.
        let parent = target.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or(Path::new("."));
        let synced = File::open(parent).and_then(|directory| directory.sync_all());
        synced.map_err(|error| format!("cannot sync {}: {error}", parent.display()))
    }
}

impl Drop for Part {
    fn drop(&mut self) {
        if self.file.is_some() {
            // A partial snapshot is useless. A file that stays does not disturb the next save.
            let _ = fs::remove_file(&self.path);
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum::transport::connector::Dial;

    use super::super::connection::Settings;
    use super::*;

    fn parse(arguments: &str) -> Result<Arguments, Failure> {
        let command = crate::program::commands::find("snapshot save").unwrap();
        let variable = |name: &str| (name == "ETCDCTL_DIAL_TIMEOUT").then(|| "7s".to_owned());
        Ok(command.parse(arguments.split_whitespace().map(Into::into), &variable)?.unwrap())
    }

    #[test]
    fn flags_are_etcdctls() {
        let settings = |line: &str| Settings::from(&parse(line).unwrap()).unwrap();
        let url = |line: &str| settings(line).url(&settings(line).endpoints[0]);
        let line = "db --endpoints=https://a:1 --cacert ca --cert c --key k --user=u:p:w --command-timeout 1m";
        assert_eq!(url(line), "https://a:1");
        let login = Credentials::Password("u".to_owned(), "p:w".to_owned());
        assert_eq!(settings(line).credentials, login);
        assert_eq!(settings(line).dial.timeout, Duration::from_secs(7));
        assert_eq!(settings(line).command_timeout, Duration::from_secs(60));
        let pings = |line: &str| {
            let Dial { ping_interval, ping_timeout, .. } = settings(line).dial;
            (ping_interval.as_secs(), ping_timeout.as_secs())
        };
        assert_eq!(pings("db"), (10, 6));
        assert_eq!(pings("db --keepalive-time=30s --keepalive-timeout=20s"), (30, 20));
        assert_eq!(pings("db --keepalive-timeout=0s"), (10, 20));
        assert_eq!(settings("--dial-timeout=1s db").dial.timeout, Duration::from_secs(1));
        assert_eq!(url("db --endpoints [127.0.0.1]:1"), "http://127.0.0.1:1");
        assert_eq!(url("db --endpoints https://[localhost]:1"), "https://localhost:1");
        assert_eq!(url("db --endpoints [::1]:1"), "http://[::1]:1");
        assert_eq!(url("db"), "http://127.0.0.1:2379");
        assert_eq!(url("db --endpoints h:1 --insecure-skip-tls-verify"), "https://h:1");
    }

    #[test]
    fn mistakes_are_named() {
        let refused = |line: &str| {
            let Failure { message, exit_code, .. } =
                parse(line).and_then(|line| run(&line)).unwrap_err();
            (message.lines().next().unwrap_or_default().to_owned(), exit_code)
        };
        assert_eq!(refused(""), ("snapshot save expects one argument <filename>".to_owned(), 2));
        assert_eq!(refused("a b").1, 2);
        assert_eq!(refused("a --bogus"), ("unknown flag: --bogus".to_owned(), 1));
        assert_eq!(refused("a --cert"), ("flag needs an argument: --cert".to_owned(), 1));
        assert!(refused("a --dial-timeout 7").0.contains("missing unit"));
        assert!(refused("a --user root").0.contains("--password"));
        assert_eq!(
            refused("a --endpoints h:1,h:2").0,
            "snapshot must be requested to one selected node, not multiple [h:1 h:2]"
        );
    }

    #[test]
    fn a_file_has_its_name_when_it_is_whole_or_not_at_all() {
        let directory = tempfile::tempdir().unwrap();
        let target = directory.path().join("db");
        let left = || fs::read_dir(directory.path()).unwrap().count();
        for blobs in [&[][..], &[&b"data"[..]], &[b"data", &[7; 32]]] {
            let mut part = Part::create(&target).unwrap();
            blobs.iter().for_each(|blob| part.add(blob).unwrap());
            assert!(part.finish(&target).unwrap_err().contains("sha256"));
            assert_eq!(left(), 0);
        }
        let mut digest = Digest::new();
        digest.add(b"data");
        let mut part = Part::create(&target).unwrap();
        let other = Part::create(&target).err().unwrap();
        assert!(other.contains("another save"), "{other}");
        part.add(b"da").unwrap();
        part.add(b"ta").unwrap();
        part.add(&digest.finish()).unwrap();
        part.finish(&target).unwrap();
        assert_eq!((left(), fs::read(&target).unwrap().len()), (1, 36));
    }
}
