//! `kvorum history KEY`: the versions that are not compacted, with their differences. In a control plane, the API server
//! adds the fields of built-in objects, and its audit log the writers.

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
use kvorum_member::pb::rpc;
use serde_json::Value;

use super::Failure;
use super::arguments::{Arguments, TextOrJson};
use super::client::Client;
use super::connection::Connection;
use super::keys::{Changes, Found, Pages, revision_of};
use super::state::Secrets;
use crate::program::kubernetes::admission::login::Login;
use crate::program::kubernetes::writes::audit::Audit;
use crate::program::kubernetes::writes::objects::Objects;
use crate::program::kubernetes::writes::writers::{Write, Writers};
use crate::program::stdout;
use crate::program::terminal::without_escapes;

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
    let client = Client::new(&flags.connection)?;
    let login = Login::find();
    let api_server = login.as_ref().map(Login::client).transpose().map_err(Failure::new)?;
    let objects = api_server.as_ref().map(|client| Objects::new(client, None));
    let mut printer =
        Printer { flags, client: &client, login, objects, writers: None, is_empty: true };
    client.block_on(list(&client, range, flags.rev.max(1), &mut printer))?;
    if printer.is_empty {
        let hint = if flags.prefix { "" } else { ". For the keys below a prefix, add --prefix" };
        let _ = writeln!(io::stderr(), "No revisions found{hint}");
    }
    Ok(String::new())
}

struct Printer<'a> {
    flags: &'a Flags,
    client: &'a Client,
    /// These three exist only in a control plane.
    login: Option<Login>,
    objects: Option<Objects<'a>>,
    writers: Option<Writers>,
    is_empty: bool,
}

impl Printer<'_> {
    /// Prints a revision, with the version before it and the version that it wrote.
    async fn print(
        &mut self,
        revision: i64,
        mut previous: Option<KeyValue>,
        mut current: Option<KeyValue>,
    ) -> Result<(), Failure> {
        // The log is read after the last revision was chosen, so it has all requests. An opened snapshot has no log.
        if std::mem::take(&mut self.is_empty)
            && let Some(login) = &self.login
        {
            self.writers = Writers::read(&Audit::of(login.directory()), self.client).await.ok();
        }
        let is_update = previous.is_some() && current.is_some();
        if is_update && let Some(objects) = &mut self.objects {
            objects.convert([(&mut previous, revision - 1), (&mut current, revision)]).await;
        }
        let write =
            Write::new(revision, previous.as_ref(), current, self.flags.secrets.show_secrets);
        let writer = self.writers.as_ref().and_then(|writers| writers.name(&write));
        let text = match self.flags.format.is_json().then(|| write.change.to_json()) {
            Some(Value::Object(mut fields)) => {
                fields.insert("revision".to_owned(), revision.into());
                fields.extend(writer.map(|writer| ("writer".to_owned(), writer.into())));
                format!("{}\n", Value::Object(fields))
            }
            _ => {
                let by = writer
                    .map(|writer| format!(" by {}", without_escapes(&writer).replace('\n', " ")));
                format!("revision {revision}: {}", write.change).replacen(
                    '\n',
                    &(by.unwrap_or_default() + "\n"),
                    1,
                )
            }
        };
        stdout::write_next(text.as_bytes())
    }
}

async fn list(
    client: &Client,
    range: (Bytes, Bytes),
    first: i64,
    printer: &mut Printer<'_>,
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
                    for kv in page {
                        printer.print(kv.mod_revision, None, Some(kv)).await?;
                    }
                }
                changes = from(oldest + 1);
            }
            Found::Events(events) => {
                for event in events {
                    let revision = revision_of(&event);
                    match event.r#type() {
                        EventType::Put => printer.print(revision, event.prev_kv, event.kv).await?,
                        EventType::Delete => {
                            printer.print(revision, event.prev_kv.or(event.kv), None).await?
                        }
                    }
                }
            }
        }
        has_begun = true;
    }
}
