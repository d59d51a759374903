//! `kvorum snapshot save <file>`: saves a snapshot of a server to a file, like
//! `etcdctl snapshot save`.
//!
//! The data is written to `<file>.part`. When it is complete and matches the SHA-256 at its end, it
//! is synced and renamed to `<file>`. So `<file>` is always complete or absent. The partial file is
//! locked: a second save to the same file is refused. Saving from an etcd server works, too.
//!
//! Flags, their environment variables (`ETCDCTL_ENDPOINTS` for `--endpoints`), texts and exit codes
//! are those of etcdctl. The system's root certificates are not used: an `https` endpoint needs
//! `--cacert`. On a terminal the progress is shown.

use std::fs::{self, File, OpenOptions};
use std::io::{self, IsTerminal as _, Write};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use kvorum::etcd_files::Digest;
use kvorum::pb::etcdserverpb::SnapshotRequest;
use kvorum::pb::etcdserverpb::maintenance_client::MaintenanceClient;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::arguments::Arguments;
use super::connection::{Settings, transport_error};
use super::{EXIT_SERVER, Failure};

/// Time between two updates of the progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(200);

/// The parsed flags and arguments.
#[derive(Debug)]
struct Options {
    file: PathBuf,
    settings: Settings,
    /// `None` unless it is set, because a snapshot takes longer than other commands.
    command_timeout: Option<Duration>,
}

/// Runs the command. Blocks.
pub(crate) fn run(arguments: &Arguments) -> Result<String, Failure> {
    let failed = |message| Failure { message, exit_code: EXIT_SERVER };
    let options = Options::from(arguments)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| failed(format!("cannot start the async runtime: {error}")))?;
    let version = runtime.block_on(options.save()).map_err(failed)?;
    let mut said = format!("Snapshot saved at {}\n", options.file.display());
    if !version.is_empty() {
        said.push_str(&format!("Server version {version}\n"));
    }
    Ok(said)
}

impl Options {
    fn from(given: &Arguments) -> Result<Options, Failure> {
        let file = given.only("snapshot save expects one argument <filename>")?;
        let settings = Settings::from(given)?;
        let command_timeout = given.given("command-timeout").map(|_| settings.command_timeout);
        Ok(Options {
            file: PathBuf::from(file),
            settings,
            command_timeout: command_timeout.filter(|limit| !limit.is_zero()),
        })
    }

    /// Returns the URL of the only endpoint.
    fn url(&self) -> Result<String, String> {
        match self.settings.endpoints.as_slice() {
            [endpoint] => Ok(self.settings.url(endpoint)),
            endpoints => Err(format!(
                "snapshot must be requested to one selected node, not multiple [{}]",
                endpoints.join(" ")
            )),
        }
    }

    /// Saves the snapshot and returns the server's version.
    async fn save(&self) -> Result<String, String> {
        let saved = self.save_within_any_time();
        match self.command_timeout {
            None => saved.await,
            Some(timeout) => tokio::time::timeout(timeout, saved)
                .await
                .unwrap_or_else(|_| Err("context deadline exceeded".to_owned())),
        }
    }

    async fn save_within_any_time(&self) -> Result<String, String> {
        let url = self.url()?;
        let channel = self.settings.channel(&url)?;
        let unanswered = |status: tonic::Status| match transport_error(&url, &status) {
            Some(error) => error,
            None => status.message().to_owned(),
        };
        let mut request = tonic::Request::new(SnapshotRequest {});
        if let Some(token) = self.settings.token(channel.clone()).await.map_err(unanswered)? {
            request.metadata_mut().insert("token", token);
        }
        let mut client = MaintenanceClient::new(channel).max_decoding_message_size(usize::MAX);
        let mut stream = client.snapshot(request).await.map_err(unanswered)?.into_inner();
        let is_other = fs::metadata(&self.file).is_ok_and(|found| !found.is_file());
        if is_other {
            let file = self.file.display();
            return Err(format!(
                "{file} is not a regular file: give the path of a new file or of a file to replace"
            ));
        }
        let mut part = Part::create(&self.file)?;
        let mut progress = Progress::new();
        let mut version = String::new();
        while let Some(response) = stream.message().await.map_err(unanswered)? {
            part.add(&response.blob)?;
            progress.show(part.written_bytes, response.remaining_bytes);
            version = response.version;
        }
        progress.end();
        part.finish(&self.file)?;
        Ok(version)
    }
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

/// A progress line, shown only on a terminal.
struct Progress {
    is_shown: bool,
    last: Option<Instant>,
}

impl Progress {
    fn new() -> Progress {
        Progress { is_shown: io::stderr().is_terminal(), last: None }
    }

    fn show(&mut self, written_bytes: u64, remaining_bytes: u64) {
        if !self.is_shown || self.last.is_some_and(|last| last.elapsed() < PROGRESS_EVERY) {
            return;
        }
        self.last = Some(Instant::now());
        let total = written_bytes.saturating_add(remaining_bytes);
        let percent = written_bytes.saturating_mul(100) / total.max(1);
        let (written, total) = (written_bytes >> 20, total >> 20);
        let _ = write!(io::stderr(), "\r{written} of {total} MiB, {percent} %  ");
    }

    fn end(&self) {
        if self.last.is_some() {
            let _ = writeln!(io::stderr());
        }
    }
}

#[cfg(test)]
mod tests {
    use kvorum::transport::connector::Dial;

    use super::super::connection::Credentials;
    use super::*;

    fn parse(arguments: &str) -> Result<Options, Failure> {
        let command =
            crate::program::cli::COMMANDS.iter().find(|command| command.name == "save").unwrap();
        let variable = |name: &str| (name == "ETCDCTL_DIAL_TIMEOUT").then(|| "7s".to_owned());
        let arguments = arguments.split_whitespace().map(Into::into);
        Options::from(&command.parse(arguments, &variable)?.unwrap())
    }

    #[test]
    fn flags_are_etcdctls() {
        let line = "db --endpoints=https://a:1 --cacert ca --cert c --key k --user=u:p:w --command-timeout 1m";
        let options = parse(line).unwrap();
        assert_eq!(options.file, Path::new("db"));
        assert_eq!(options.url().unwrap(), "https://a:1");
        let login = Credentials::Password { name: "u".to_owned(), password: "p:w".to_owned() };
        assert_eq!(options.settings.credentials, Some(login));
        assert_eq!(options.settings.dial.timeout, Duration::from_secs(7));
        assert_eq!(options.command_timeout, Some(Duration::from_secs(60)));
        let pings = |line: &str| {
            let Dial { ping_interval, ping_timeout, .. } = parse(line).unwrap().settings.dial;
            (ping_interval.as_secs(), ping_timeout.as_secs())
        };
        assert_eq!(pings("db"), (10, 6));
        assert_eq!(pings("db --keepalive-time=30s --keepalive-timeout=20s"), (30, 20));
        assert_eq!(pings("db --keepalive-timeout=0s"), (10, 20));
        assert_eq!(
            parse("--dial-timeout=1s db").unwrap().settings.dial.timeout,
            Duration::from_secs(1)
        );
        assert_eq!(parse("db").unwrap().url().unwrap(), "http://127.0.0.1:2379");
        let insecure = parse("db --endpoints h:1 --insecure-skip-tls-verify").unwrap();
        assert_eq!(insecure.url().unwrap(), "https://h:1");
    }

    #[test]
    fn mistakes_are_named() {
        let refused = |line: &str| {
            let Failure { message, exit_code } = parse(line).unwrap_err();
            (message.lines().next().unwrap_or_default().to_owned(), exit_code)
        };
        assert_eq!(refused(""), ("snapshot save expects one argument <filename>".to_owned(), 2));
        assert_eq!(refused("a b").1, 2);
        assert_eq!(refused("a --bogus"), ("unknown flag: --bogus".to_owned(), 1));
        assert_eq!(refused("a --cert"), ("flag needs an argument: --cert".to_owned(), 1));
        assert!(refused("a --dial-timeout 7").0.contains("missing unit"));
        assert!(refused("a --user root").0.contains("--password"));
        let url = |line: &str| parse(line).unwrap().url().unwrap_err();
        assert_eq!(
            url("a --endpoints h:1,h:2"),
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
