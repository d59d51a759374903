//! `kvorum state save|diff|reset FILE`: the commands for [`kvorum::saved_state`].

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::{Args, Subcommand};
use kvorum::Error;
use kvorum::client::prefix_range;
use kvorum::pb::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
    RangeRequest, RangeResponse, TxnRequest, TxnResponse,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::saved_state::{Change, ChangeKind, SavedState, Selection, Store};
use kvorum_member::pb::rpc;
use kvorum_server::config::parse_duration;
use kvorum_testing::saved_state::kubernetes::is_protobuf;
use serde_json::{Value, json};

use super::Failure;
use super::arguments::{Arguments, TextOrJson};
use super::client::{Client, decode};
use super::connection::Connection;
use crate::program::kubernetes::admission::login::Login;
use crate::program::kubernetes::admission::{CRD_KEYS, Changes};
use crate::program::kubernetes::writes::audit::Audit;
use crate::program::kubernetes::writes::fields::with_each_new_value;
use crate::program::kubernetes::writes::objects::Objects;

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Saves the keys of a running kvorum or etcd to a file
    #[command(before_help = "Example:\n  kvorum state save clean.state")]
    #[command(override_usage = "kvorum state save <filename> [options]")]
    Save {
        /// Wait until no key has changed for this time, so that delayed writes of controllers are included
        #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
        settle: Duration,
        #[command(flatten)]
        flags: Flags,
    },
    /// Shows the keys that differ from a saved state
    #[command(
        before_help = "The exit code is 0 if no key differs, 1 if some do, and 2 after an error.\n\n\
        Example:\n  kvorum state diff clean.state"
    )]
    #[command(override_usage = "kvorum state diff <filename> [options]")]
    Diff {
        #[command(flatten)]
        secrets: Secrets,
        #[command(flatten)]
        flags: Flags,
    },
    /// Deletes added keys, and restores changed and deleted ones
    #[command(before_help = "Example:\n  kvorum state reset clean.state")]
    #[command(override_usage = "kvorum state reset <filename> [options]")]
    Reset {
        /// Replace the keys although the file was saved from another cluster
        #[arg(long)]
        allow_other_cluster: bool,
        /// Repeat the reset until no key has differed for this time, so that delayed writes of controllers are undone too
        #[arg(long, value_name = "TIME", default_value = "0s", value_parser = parse_duration)]
        // `kvorum kubernetes --controllers` sets this variable.
        #[arg(env = "KVORUM_STATE_SETTLE")]
        settle: Duration,
        #[command(flatten)]
        flags: Flags,
    },
}

/// The flags of all three commands.
#[derive(Args)]
pub(crate) struct Flags {
    /// Select only keys with one of these prefixes, separated by commas
    #[arg(long, value_name = "PREFIXES")]
    prefix: Vec<String>,
    /// Leave out keys with one of these prefixes, separated by commas
    #[arg(long, value_name = "PREFIXES")]
    exclude: Vec<String>,
    #[command(flatten)]
    format: TextOrJson,
    #[command(flatten, next_help_heading = super::help::CONNECTION)]
    connection: Connection,
}

/// A flag of `diff` and of `kvorum history`.
#[derive(Args)]
pub(crate) struct Secrets {
    /// Show the values of Kubernetes Secrets, and of keys whose names contain secret, password or token
    #[arg(long)]
    pub(super) show_secrets: bool,
}

/// The characters of patterns, variables, quotes and line ends.
const NOT_IN_PREFIXES: [char; 11] =
    ['*', '?', '[', '^', '$', '|', '"', '\'', '\r', '\n', '\u{feff}'];

/// The exit codes of `diff`, as in diff(1).
const EXIT_DIFFERS: u8 = 1;
const EXIT_TROUBLE: u8 = 2;

/// What the commands have in common.
struct Call<'a> {
    file: &'a Path,
    selection: Selection,
    excluded: Vec<String>,
    is_json: bool,
    client: Client,
}

impl Call<'_> {
    fn new<'a>(flags: &Flags, arguments: &'a Arguments) -> Result<Call<'a>, Failure> {
        let file = Path::new(arguments.only("give one argument: the file of the state")?);
        let prefixes = |flag: &str, lists: &[String]| {
            let all = lists.iter().flat_map(|all| all.split(','));
            let all: Vec<String> = all.map(str::to_owned).collect();
            // It is usually a variable that is not set, and it would match all keys.
            match all.iter().find(|prefix| prefix.is_empty() || prefix.starts_with(' ')) {
                Some(_) => Err(Failure::usage(format!(
                    "--{flag} has a prefix that is empty or begins with a space: write it like /a/,/b/"
                ))),
                None => Ok(all.into_iter()),
            }
        };
        let selection =
            prefixes("prefix", &flags.prefix)?.fold(Selection::default(), Selection::prefix);
        let excluded: Vec<String> = prefixes("exclude", &flags.exclude)?.collect();
        let selection = excluded.iter().cloned().fold(selection, Selection::exclude);
        let is_json = flags.format.is_json();
        Ok(Call { file, selection, excluded, is_json, client: Client::new(&flags.connection)? })
    }

    fn read(&self) -> Result<SavedState, Failure> {
        let saved = SavedState::read(self.file).map_err(Failure::new)?;
        self.check_excluded(Some(&saved))?;
        Ok(saved.select(self.selection.clone()))
    }

    /// Refuses a prefix that no key has, if it looks like a pattern, or if keys have it in another spelling.
    fn check_excluded(&self, saved: Option<&SavedState>) -> Result<(), Failure> {
        // `None` if the user may not read these keys.
        let exists = |prefix: &str| {
            let (key, range_end) = prefix_range(prefix.to_owned().into());
            match self.client.call(
                rpc::RANGE,
                RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() },
            ) {
                Ok(found) => Ok(Some(
                    found.count > 0
                        || saved.is_some_and(|saved| saved.has_prefix(prefix.as_bytes())),
                )),
                Err(failure) if failure.is(&Error::PermissionDenied) => Ok(None),
                Err(failure) => Err(failure),
            }
        };
        for prefix in &self.excluded {
            let (found, mut meant) = (exists(prefix)?, None);
            for other in spellings(prefix).into_iter().filter(|_| found == Some(false)) {
                if meant.is_none() && exists(&other)? == Some(true) {
                    meant = Some(other);
                }
            }
            let is_pattern =
                prefix.contains(NOT_IN_PREFIXES) || prefix.contains('{') != prefix.contains('}');
            let resource = prefix.trim_start_matches("/registry").trim_matches('/');
            let definition =
                format!("{CRD_KEYS}{resource}{}", if resource.contains('.') { "" } else { "." });
            let next = match meant {
                _ if found == Some(true) => continue,
                Some(meant) => format!("did you mean {meant}?"),
                None if is_pattern => {
                    "give beginnings of keys, separated by commas, without patterns or quotes"
                        .to_owned()
                }
                None if exists(&definition)? == Some(true) => {
                    "the keys of a custom resource begin with /registry/GROUP/PLURAL/".to_owned()
                }
                None => continue,
            };
            return Err(Failure::usage(format!(
                "--exclude: no key begins with {prefix:?}; {next}"
            )));
        }
        Ok(())
    }

    /// A prefix with a typing error would look like a state without changes.
    fn warn_if(&self, has_no_keys: bool) {
        if has_no_keys && self.selection != Selection::default() {
            let warning = "Warning: no key is selected. A prefix is the beginning of a key, such as /registry/pods/";
            let _ = writeln!(io::stderr(), "{warning}");
        }
    }

    fn output(&self, text: impl ToString, json: impl FnOnce() -> Value) -> String {
        if self.is_json { format!("{}\n", json()) } else { text.to_string() }
    }
}

/// What a user may have meant by a prefix.
fn spellings(prefix: &str) -> BTreeSet<String> {
    let is_end = |char: char| NOT_IN_PREFIXES.contains(&char) || " ;".contains(char);
    let plain = prefix
        .trim_start_matches(['^', '"', '\''])
        .split(is_end)
        .next()
        .unwrap_or_default()
        .trim_end_matches("...");
    let names = [plain.to_owned(), plain.to_lowercase()]
        .map(|one| one.trim_start_matches(['.', '/']).to_owned());
    let names = names.iter().filter(|name| !name.is_empty());
    names
        .flat_map(|name| [name.clone(), format!("/{name}"), format!("/registry/{name}")])
        .filter(|one| one != prefix)
        .collect()
}

pub(crate) fn run(command: Command, arguments: &Arguments) -> Result<String, Failure> {
    let call = |flags: Flags| Call::new(&flags, arguments);
    let result = match command {
        Command::Save { settle, flags } => call(flags).and_then(|call| save(&call, settle)),
        Command::Diff { secrets, flags } => call(flags).and_then(|call| diff(&call, &secrets)),
        Command::Reset { allow_other_cluster, settle, flags } => {
            call(flags).and_then(|call| reset(&call, allow_other_cluster, settle))
        }
    };
    // Each failure with a message has the same exit code.
    result.map_err(|failure| match failure.message.is_empty() {
        true => failure,
        false => Failure { exit_code: EXIT_TROUBLE, ..failure },
    })
}

fn save(call: &Call<'_>, time: Duration) -> Result<String, Failure> {
    call.check_excluded(None)?;
    // A reset that finds nothing changed does not wait, so the first test depends on this.
    if let Some(login) = Login::find() {
        let changes =
            call.client.block_on(Changes::of_store(&call.client)).map_err(Failure::new)?;
        call.client.block_on(login.wait_for(&changes)).map_err(Failure::new)?;
    }
    let saved = SavedState::save_when_settled(&call.client, call.selection.clone(), time);
    let saved = call.client.block_on(saved).map_err(Failure::new)?;
    saved.write(call.file).map_err(Failure::new)?;
    saved.write_marks(call.file);
    let (keys, revision) = (saved.key_count(), saved.revision());
    call.warn_if(keys == 0);
    let plural = if keys == 1 { "" } else { "s" };
    let text =
        format!("Saved {keys} key{plural} at revision {revision} in {}\n", call.file.display());
    Ok(call.output(text, || json!({"keys": keys, "revision": revision})))
}

fn reset(call: &Call<'_>, allows_other_cluster: bool, time: Duration) -> Result<String, Failure> {
    let mut saved = call.read()?;
    if allows_other_cluster {
        saved = saved.allow_other_cluster();
    }
    saved.read_marks(call.file);
    let reset = saved.reset_until_settled(&call.client, time);
    let login = Login::find();
    let reset = match &login {
        Some(login) => {
            call.client.block_on(Audit::of(login.directory()).record_reset(&call.client, reset))
        }
        None => call.client.block_on(reset),
    };
    let reset = reset.map_err(Failure::new)?;
    saved.write_marks(call.file);
    if let Some(login) = login {
        let changes = Changes::of_reset(&reset, &saved);
        call.client.block_on(login.wait_for(&changes)).map_err(Failure::new)?;
    }
    call.warn_if(saved.key_count() == 0 && reset.passes == 0);
    Ok(call.output(&reset, || reset.to_json()))
}

/// Prints the result itself. If keys differ, it fails without a message.
fn diff(call: &Call<'_>, secrets: &Secrets) -> Result<String, Failure> {
    let mut saved = call.read()?;
    if secrets.show_secrets {
        saved = saved.show_secrets();
    }
    let text = |change: Change| {
        if call.is_json { change.to_json().to_string() } else { change.to_string() }
    };
    let changes = match Login::find() {
        Some(login) => {
            let changes =
                call.client.block_on(diff_of_objects(&saved, &call.client, &login, secrets))?;
            changes.into_iter().map(text).collect()
        }
        None => call.client.block_on(saved.diff_with(&call.client, text)).map_err(Failure::new)?,
    };
    call.warn_if(saved.key_count() == 0 && changes.is_empty());
    let output = if call.is_json {
        format!("{{\"changes\":[{}]}}\n", changes.join(","))
    } else {
        changes.concat()
    };
    crate::program::stdout::write(output)?;
    if changes.is_empty() {
        return Ok(String::new());
    }
    Err(Failure::with_code("", EXIT_DIFFERS))
}

/// In a control plane, the API server tells the fields of built-in objects, until the saved revision is compacted.
async fn diff_of_objects(
    saved: &SavedState,
    store: &Client,
    login: &Login,
    secrets: &Secrets,
) -> Result<Vec<Change>, Failure> {
    let mut changes = saved.diff(store).await.map_err(Failure::new)?.changes;
    let api_server = login.client().map_err(Failure::new)?;
    let mut objects = Objects::new(&api_server, None);
    for change in changes.iter_mut().filter(|change| change.kind == ChangeKind::Changed) {
        let mut previous = saved.get(&change.key).filter(|kv| is_protobuf(&kv.value)).cloned();
        if previous.is_none() {
            continue;
        }
        let request = RangeRequest { key: change.key.clone(), ..RangeRequest::default() };
        let Some(kv) = store.send(rpc::RANGE, request).await?.kvs.pop() else { continue };
        let kv: KeyValue = decode(kv)?;
        let (revision, mut current) = (kv.mod_revision, Some(kv));
        objects.convert([(&mut previous, saved.revision()), (&mut current, revision)]).await;
        *change = with_each_new_value(revision, previous, current, secrets.show_secrets).change;
    }
    Ok(changes)
}

impl Store for Client {
    async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        self.send(rpc::RANGE, request).await.map_err(error_of)
    }

    async fn txn(&self, request: TxnRequest) -> Result<TxnResponse, Error> {
        self.send(rpc::TXN, request).await.map_err(error_of)
    }

    async fn lease_grant(&self, request: LeaseGrantRequest) -> Result<LeaseGrantResponse, Error> {
        self.send(rpc::LEASE_GRANT, request).await.map_err(error_of)
    }

    async fn lease_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
    ) -> Result<LeaseTimeToLiveResponse, Error> {
        self.send(rpc::LEASE_TIME_TO_LIVE, request).await.map_err(error_of)
    }
}

fn error_of(Failure { message, error, .. }: Failure) -> Error {
    error
        .filter(|error| !matches!(error, Error::ResponseTooLarge { .. }))
        .unwrap_or(Error::Other(message))
}
