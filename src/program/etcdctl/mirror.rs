//! `make-mirror`: copies keys to another cluster, and then each change. Leases are not copied.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kvorum::client::prefix_range;
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, TxnResponse, WatchCreateRequest,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::pb::mvccpb::event::EventType;

use super::output::write;
use super::{Call, Client, Command, Failure, Flag, bad_arguments, with_etcdctls_code};
use crate::program::cli::arguments::{string, switch, uint};
use crate::program::cli::keys::{Changes, Found, Pages, revision_of};
use crate::program::cli::progress::Progress;

pub(super) const COMMANDS: &[Command] = &[Command {
    words: "make-mirror",
    arguments: "[options] <destination>",
    help: "Copies keys to another cluster, and then their changes, until it is stopped",
    flags: &[
        string("prefix", "", "Copy only the keys that begin with this"),
        string("rev", "0", "Copy only the changes from this revision on"),
        uint(
            "max-txn-ops",
            "128",
            "Writes in one transaction; at most the destination's --max-txn-ops",
        ),
        string("dest-prefix", "", "Replaces --prefix in the copied keys"),
        switch("no-dest-prefix", "Remove --prefix from the copied keys"),
        string("dest-cacert", "", "--cacert for the destination"),
        string("dest-cert", "", "--cert for the destination"),
        string("dest-key", "", "--key for the destination"),
        string("dest-user", "", "--user for the destination"),
        string("dest-password", "", "--password for the destination"),
        Flag {
            name: "dest-insecure-transport",
            kind: "",
            default: "true",
            help: "--insecure-transport for the destination",
        },
    ],
    run: mirror,
}];

/// Time between two lines with the number of copied writes, as in etcdctl.
const REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// A transaction with several writes has at most so many bytes: less than the usual request limit.
const TXN_BYTES_MAX: usize = 1 << 20;

struct Mirror<'a> {
    source: Client,
    destination: Client,
    prefix: &'a str,
    new_prefix: &'a str,
    txn_ops_max: usize,
    copied: Cell<usize>,
}

fn mirror(call: &Call) -> Result<(), Failure> {
    let [endpoint] = call.exactly("make-mirror takes one destination argument")?;
    let (arguments, prefix) = (&call.arguments, call.arguments.get("prefix"));
    let new_prefix = match (arguments.get("dest-prefix"), arguments.is_set("no-dest-prefix")) {
        ("", false) => prefix,
        ("", true) => "",
        (new_prefix, false) => new_prefix,
        (_, true) => {
            let message =
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one";
            return Err(bad_arguments(message));
        }
    };
    // The destination must not get the credentials of the source.
    let mut other = arguments.clone();
    other.set("endpoints", Some(endpoint));
    for name in ["cacert", "cert", "key", "user", "password", "insecure-transport"] {
        other.set(name, arguments.given(&format!("dest-{name}")));
    }
    for name in ["auth-jwt-token", "discovery-srv", "insecure-skip-tls-verify"] {
        other.set(name, None);
    }
    let txn_ops_max = usize::try_from(arguments.int("max-txn-ops")?).ok().filter(|ops| *ops > 0);
    let mut mirror = Mirror {
        source: call.connect()?,
        destination: Client::new(&other).map_err(with_etcdctls_code)?,
        prefix,
        new_prefix,
        txn_ops_max: txn_ops_max.unwrap_or(usize::MAX),
        copied: Cell::new(0),
    };
    // A mirror waits for a cluster that is down.
    mirror.source.settings.command_timeout = Duration::MAX;
    mirror.destination.settings.command_timeout = Duration::MAX;
    let report = async {
        loop {
            tokio::time::sleep(REPORT_INTERVAL).await;
            write(format!("{}\n", mirror.copied.get()))?;
        }
    };
    let revision = arguments.int("rev")?;
    mirror.source.block_on(async {
        tokio::select! {
            ended = mirror.run(revision) => ended,
            ended = report => ended,
        }
    })
}

impl Mirror<'_> {
    async fn run(&self, mut start_revision: i64) -> Result<(), Failure> {
        let (key, range_end) = prefix_range(Bytes::from(self.prefix.to_owned()));
        if start_revision <= 1 {
            let (mut pages, progress) =
                (Pages::new((key.clone(), range_end.clone()), 0), Progress::begin("copying"));
            while let Some(page) = pages.next(&self.source).await? {
                self.copy(page.into_iter().map(|kv| (EventType::Put, kv))).await?;
                progress.set(pages.read, pages.count);
            }
            start_revision = pages.revision + 1;
        }
        let request = WatchCreateRequest { key, range_end, start_revision, ..Default::default() };
        let mut changes = Changes::new(&self.source, request, None);
        while let Found::Events(events) = changes.next().await? {
            for together in events.chunk_by(|one, next| revision_of(one) == revision_of(next)) {
                let writes =
                    together.iter().filter_map(|event| Some((event.r#type(), event.kv.clone()?)));
                self.copy(writes).await.map_err(|Failure { message, exit_code, .. }| {
                    let revision = together.first().map_or(0, revision_of);
                    Failure::with_code(
                        format!("{message}; to continue, add --rev={revision}"),
                        exit_code,
                    )
                })?;
            }
        }
        Err(Failure::new(
            "etcdserver: mvcc: required revision has been compacted; empty the destination, and start \
             again without --rev",
        ))
    }

    /// Writes in order, in as few transactions as the limits allow.
    async fn copy(
        &self,
        writes: impl Iterator<Item = (EventType, KeyValue)>,
    ) -> Result<(), Failure> {
        let (mut success, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (kind, KeyValue { key, value, .. }) in writes {
            let rest = key.get(self.prefix.len()..).unwrap_or_default();
            let key = Bytes::from([self.new_prefix.as_bytes(), rest].concat());
            let size = key.len() + value.len();
            if keys.len() == self.txn_ops_max || bytes + size > TXN_BYTES_MAX || keys.contains(&key)
            {
                self.commit(std::mem::take(&mut success)).await?;
                (keys, bytes) = (Vec::new(), 0);
            }
            bytes += size;
            keys.push(key.clone());
            let request = match kind {
                EventType::Put => {
                    Request::RequestPut(PutRequest { key, value, ..Default::default() })
                }
                EventType::Delete => {
                    Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
                }
            };
            success.push(RequestOp { request: Some(request) });
        }
        self.commit(success).await
    }

    async fn commit(&self, success: Vec<RequestOp>) -> Result<(), Failure> {
        let count = success.len();
        if count > 0 {
            let txn = TxnRequest { success, ..TxnRequest::default() };
            self.destination.send::<_, TxnResponse>("/etcdserverpb.KV/Txn", txn).await?;
            self.copied.set(self.copied.get() + count);
        }
        Ok(())
    }
}
