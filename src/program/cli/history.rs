//! `kvorum history KEY`: the versions that are not compacted, with their differences.

use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvorum::client::prefix_range;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::{RangeRequest, WatchCreateRequest};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::pb::mvccpb::event::EventType;
use kvorum::saved_state::Change;
use kvorum_member::pb::rpc;
use serde_json::Value;

use super::Failure;
use super::arguments::{Arguments, TextOrJson};
use super::client::Client;
use super::connection::Connection;
use super::keys::{Changes, Found, Pages, revision_of};
use super::state::Secrets;
use crate::program::stdout;

#[derive(Args)]
pub(crate) struct Flags {
    /// Treat the key as a prefix, and show all keys that begin with it
    #[arg(long)]
    prefix: bool,
    /// Leave out the changes before this revision
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    rev: i64,
    #[command(flatten)]
    secrets: Secrets,
    #[command(flatten)]
    format: TextOrJson,
    #[command(flatten, next_help_heading = super::help::CONNECTION)]
    connection: Connection,
}

/// Limit of the time between two changes. The server may search all revisions meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn run(flags: &Flags, arguments: &Arguments) -> Result<String, Failure> {
    let key = Bytes::copy_from_slice(arguments.only("give one argument: the key")?.as_bytes());
    let range = if flags.prefix { prefix_range(key) } else { (key, Bytes::new()) };
    let is_json = flags.format.is_json();
    let client = Client::new(&flags.connection)?;
    let mut is_empty = true;
    let mut print = |revision: i64, previous: Option<&KeyValue>, current: Option<KeyValue>| {
        is_empty = false;
        let change = Change::between(previous, current, flags.secrets.show_secrets);
        let text = match is_json.then(|| change.to_json()) {
            Some(Value::Object(mut fields)) => {
                fields.insert("revision".to_owned(), revision.into());
                format!("{}\n", Value::Object(fields))
            }
            _ => format!("revision {revision}: {change}"),
        };
        stdout::write_next(text.as_bytes())
    };
    client.block_on(list(&client, range, flags.rev.max(1), &mut print))?;
    if is_empty {
        let hint = if flags.prefix { "" } else { ". For the keys below a prefix, add --prefix" };
        let _ = writeln!(io::stderr(), "No revisions found{hint}");
    }
    Ok(String::new())
}

/// Gets a revision, the version before it, and the version that it wrote.
type Print<'a> = &'a mut dyn FnMut(i64, Option<&KeyValue>, Option<KeyValue>) -> Result<(), Failure>;

async fn list(
    client: &Client,
    range: (Bytes, Bytes),
    first: i64,
    print: Print<'_>,
) -> Result<(), Failure> {
    let (key, range_end) = range.clone();
    let count = RangeRequest { key, range_end, count_only: true, ..RangeRequest::default() };
    let now = client.send(rpc::RANGE, count).await?;
    let from = |start_revision| {
        let (key, range_end) = range.clone();
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            prev_kv: true,
            ..Default::default()
        };
        Changes::new(client, request, now.header.map(|header| header.revision))
    };
    let (mut changes, mut has_begun) = (from(first), false);
    loop {
        let found = tokio::time::timeout(CHANGE_TIMEOUT, changes.next()).await;
        let found =
            found.map_err(|_| Failure::new("the server does not answer; check that it runs"));
        match found?? {
            Found::End => return Ok(()),
            Found::Compacted(_) if has_begun => {
                return Err(Failure::new(
                    "the history was compacted meanwhile; run the command again",
                ));
            }
            Found::Compacted(oldest) => {
                let _ =
                    writeln!(io::stderr(), "The changes before revision {oldest} are compacted");
                let mut pages = Pages::new(range.clone(), oldest);
                while let Some(page) = pages.next(client).await? {
                    page.into_iter().try_for_each(|kv| print(kv.mod_revision, None, Some(kv)))?;
                }
                changes = from(oldest + 1);
            }
            Found::Events(events) => {
                for event in events {
                    let revision = revision_of(&event);
                    match event.r#type() {
                        EventType::Put => print(revision, event.prev_kv.as_ref(), event.kv)?,
                        EventType::Delete => {
                            print(revision, event.prev_kv.or(event.kv).as_ref(), None)?
                        }
                    }
                }
            }
        }
        has_begun = true;
    }
}
