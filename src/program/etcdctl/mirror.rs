//! `make-mirror`: copies keys to another cluster, and then each change. Leases are not copied.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use kvorum::client::prefix_range;
use kvorum::config::parse_int;
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::pb::mvccpb::event::EventType;
use kvorum_member::pb::rpc;

use super::output::write;
use super::{Call, Client, Connection, Failure, bad_arguments, with_etcdctls_code};
use crate::program::cli::keys::{Changes, Found, Pages, revision_of};
use crate::program::cli::progress::Progress;

#[derive(Args)]
pub(super) struct Flags {
    /// Copy only the keys that begin with this
    #[arg(long)]
    prefix: Option<String>,
    /// Copy only the changes from this revision on
    #[arg(long, value_name = "N", default_value = "0", value_parser = parse_int)]
    rev: i64,
    /// Writes in one transaction; at most the destination's --max-txn-ops
    #[arg(long, value_name = "N", default_value = "128", value_parser = parse_int)]
    max_txn_ops: i64,
    /// Replaces --prefix in the copied keys
    #[arg(long, value_name = "PREFIX")]
    dest_prefix: Option<String>,
    /// Remove --prefix from the copied keys
    #[arg(long)]
    no_dest_prefix: bool,
    /// --cacert for the destination
    #[arg(long, value_name = "FILE")]
    dest_cacert: Option<String>,
    /// --cert for the destination
    #[arg(long, value_name = "FILE")]
    dest_cert: Option<String>,
    /// --key for the destination
    #[arg(long, value_name = "FILE")]
    dest_key: Option<String>,
    /// --user for the destination
    #[arg(long, value_name = "USER")]
    dest_user: Option<String>,
    /// --password for the destination
    #[arg(long, value_name = "TEXT")]
    dest_password: Option<String>,
    /// --insecure-transport for the destination [default: true]
    #[arg(long, default_value_t = true)]
    dest_insecure_transport: bool,
}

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

pub(super) fn mirror(call: &Call, flags: &Flags) -> Result<(), Failure> {
    let [endpoint] = call.exactly("make-mirror takes one destination argument")?;
    let prefix = flags.prefix.as_deref().unwrap_or_default();
    let new_prefix = match (flags.dest_prefix.as_deref().unwrap_or_default(), flags.no_dest_prefix)
    {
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
    let other = Connection {
        endpoints: vec![endpoint.to_owned()],
        cacert: flags.dest_cacert.clone(),
        cert: flags.dest_cert.clone(),
        key: flags.dest_key.clone(),
        user: flags.dest_user.clone(),
        password: flags.dest_password.clone(),
        insecure_transport: flags.dest_insecure_transport,
        auth_jwt_token: None,
        discovery_srv: None,
        insecure_skip_tls_verify: false,
        ..call.connection.clone()
    };
    let txn_ops_max = usize::try_from(flags.max_txn_ops).ok().filter(|ops| *ops > 0);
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
    mirror.source.block_on(async {
        tokio::select! {
            ended = mirror.run(flags.rev) => ended,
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
            self.destination.send(rpc::TXN, txn).await?;
            self.copied.set(self.copied.get() + count);
        }
        Ok(())
    }
}
