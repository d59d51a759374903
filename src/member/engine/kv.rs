//! etcd's KV service: ranges, puts, deletes, transactions and compactions.
//!
//! Each request is checked here before it waits for the cluster.
//!
//! A *record* is an encoded `KeyValue`. The state returns records that may still be on disk, and `read_records` loads
//! them into the response. An *allowance* is the memory reserved for them.
//!
//! `consume_budget` makes a caller's loop yield to other tasks, even if none of its requests has to wait.

use std::time::Instant;

use tokio::runtime::Handle;
use tokio::task::coop::consume_budget;

use super::commit::response;
use super::{Engine, spans};
use crate::error::Error;
use crate::metrics::Op;
use crate::mvcc::Store;
use crate::os::task;
use crate::pb::etcdserverpb::*;
use crate::pb::kvorumpb::command::Request;
use crate::state::allowance::Allowance;
use crate::state::answer::{List, ListAnswer};
use crate::state::txn::{RangeScan, TxnScan, replace_negative_revisions};
use crate::state::{Access, check};

impl Engine {
    /// Reads a range at one revision. The read is linearizable unless `serializable` is set.
    ///
    /// A long range is read in steps, and writes continue between them.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`], [`Error::ResponseTooLarge`], or an invalid
    /// request.
    pub async fn range(&self, request: RangeRequest) -> Result<RangeResponse, Error> {
        Ok(self.list(request, false).await?.response)
    }

    /// Like [`Engine::range`]. With `may_encode`, key-value pairs may be returned in wire format in `encoded_kvs`
    /// instead of in `response.kvs`, which saves a copy when they are sent.
    #[doc(hidden)]
    pub async fn list(&self, request: RangeRequest, may_encode: bool) -> Result<List, Error> {
        consume_budget().await;
        check::check_range(&request)?;
        let _span = self.span("range", || spans::range(&request));
        let began = Instant::now();
        let answered = self.read_range(request, may_encode).await;
        let durations = &self.parts.shared.metrics.server_request_duration_seconds;
        durations.observe(Op::Range, answered.is_ok(), began.elapsed());
        answered
    }

    /// Finds the keys of a range under the state's lock, then reads their values without it.
    async fn read_range(&self, request: RangeRequest, may_encode: bool) -> Result<List, Error> {
        self.before_read(request.serializable).await?;
        let began = Instant::now();
        let (key, range_end) = (request.key.clone(), request.range_end.clone());
        let access = Access::Read(&key, &range_end);
        // `run_scan` checks `access`, creates the scan with `begin`, and calls `step` until the range is complete.
        let begin = |store: &Store| RangeScan::of(request, store);
        let scanned = self
            .run_scan(access, begin, RangeScan::at, RangeScan::step, RangeScan::size_bytes)
            .await;
        let read = match scanned {
            Ok(scan) => self.read_records(ListAnswer { range: scan.finish(), may_encode }).await,
            Err(error) => Err(error),
        };
        let metrics = &self.parts.shared.metrics;
        metrics.server_range_duration_seconds.observe(read.is_ok(), began.elapsed());
        metrics.mvcc_range_total.inc();
        let mut list = read?;
        self.fill_header(&mut list.response.header);
        Ok(list)
    }

    /// Writes a key.
    ///
    /// # Errors
    /// An invalid request, [`Error::LeaseNotFound`], [`Error::NoSpace`], [`Error::ResponseTooLarge`],
    /// or no response from the cluster.
    pub async fn put(&self, request: PutRequest) -> Result<PutResponse, Error> {
        consume_budget().await;
        check::check_put(&request)?;
        let span = self.span("put", || spans::put(&request));
        let identity = self.authorize(Access::User)?;
        self.reserve_space(check::put_cost(&request)).await?;
        let returns_record = request.prev_kv;
        let request = Request::Put(request);
        let allowance = if returns_record {
            // Boxed, so that the usual put stays small.
            Box::pin(self.reserve_response(identity.as_ref(), &request)).await?
        } else {
            Allowance::default()
        };
        let put = response!(Put, self.commit_traced(span.as_deref(), identity, request).await?)?;
        self.respond_to_write(put, allowance).await
    }

    /// Deletes the keys of a range, in one revision.
    ///
    /// # Errors
    /// An invalid request, [`Error::ResponseTooLarge`], or no response from the cluster.
    pub async fn delete_range(
        &self,
        request: DeleteRangeRequest,
    ) -> Result<DeleteRangeResponse, Error> {
        consume_budget().await;
        check::check_delete_range(&request)?;
        let span = self.span("delete_range", || spans::delete_range(&request));
        let identity = self.authorize(Access::User)?;
        let request = Request::DeleteRange(request);
        let allowance = self.reserve_response(identity.as_ref(), &request).await?;
        let committed = self.commit_traced(span.as_deref(), identity, request).await?;
        self.respond_to_write(response!(DeleteRange, committed)?, allowance).await
    }

    /// Evaluates the comparisons and then runs one of the two operation lists, all in one revision.
    ///
    /// A transaction is linearizable, also if it only compares. The exceptions are one whose operations are all ranges
    /// with `serializable`, and an empty one, which returns this member's revision.
    ///
    /// # Errors
    /// An invalid request, an error of an operation in the chosen branch (then nothing changes),
    /// [`Error::NoSpace`], [`Error::ResponseTooLarge`], or no response from the cluster.
    pub async fn txn(&self, mut request: TxnRequest) -> Result<TxnResponse, Error> {
        consume_budget().await;
        check::check_txn(&request, self.parts.limits.max_txn_ops)?;
        replace_negative_revisions(&mut request);
        let span = self.span("txn", || spans::txn(&request));
        let response = if check::is_txn_read_only(&request) {
            self.read_txn(&request).await?
        } else {
            let identity = self.authorize(Access::User)?;
            if check::txn_has_put(&request) {
                self.reserve_space(check::txn_write_cost(&request)).await?;
            }
            let request = Request::Txn(request);
            let allowance = self.reserve_response(identity.as_ref(), &request).await?;
            let committed = self.commit_traced(span.as_deref(), identity, request).await?;
            let answer = response!(Txn, committed)?;
            if answer.has_writes() {
                self.respond_to_write(answer, allowance).await?
            } else {
                self.read_records_within(answer, allowance).await?
            }
        };
        self.parts.shared.metrics.mvcc_txn_total.inc();
        Ok(response)
    }

    /// Runs a read-only transaction on this member, without a log entry.
    async fn read_txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        let may_compare_locally =
            check::txn_only_compares(request) && !self.parts.shared.policies.linearize_comparisons;
        self.before_read(check::is_txn_serializable(request) || may_compare_locally).await?;
        let began = Instant::now();
        // Compares run under the state's lock, so the values that they need are loaded into the page cache first.
        self.prefetch(request).await;
        let scanned = if request.compare.iter().all(|compare| compare.range_end.is_empty()) {
            self.scan_txn(request).await
        } else {
            // A comparison reads its whole range in one step, which can take long. So use a thread that may block.
            let (engine, request) = (self.clone(), request.clone());
            Error::check_runtime()?;
            let scan = move || Handle::current().block_on(engine.scan_txn(&request));
            task::spawn_blocking(scan).await.unwrap_or(Err(Error::Stopped))
        };
        let durations = &self.parts.shared.metrics.server_request_duration_seconds;
        durations.observe(Op::ReadonlyTxn, scanned.is_ok(), began.elapsed());
        let mut response = self.read_records(scanned?.finish()).await?;
        self.fill_header(&mut response.header);
        Ok(response)
    }

    /// Evaluates the compares of a read-only transaction, and finds the keys of the ranges in the chosen branch.
    async fn scan_txn(&self, request: &TxnRequest) -> Result<TxnScan, Error> {
        let begin = |store: &Store| TxnScan::new(store, request);
        self.run_scan(Access::Txn(request), begin, TxnScan::at, TxnScan::step, TxnScan::size_bytes)
            .await
    }

    /// Compacts the history before a revision. With `physical`, this returns only after the
    /// compacted versions are removed from memory. That has no time limit: as in etcd, the request
    /// timeout only covers the commit.
    ///
    /// # Errors
    /// [`Error::Compacted`], [`Error::FutureRevision`]. With `physical`, also [`Error::Stopped`];
    /// the compaction has taken effect then.
    pub async fn compact(&self, request: CompactionRequest) -> Result<CompactionResponse, Error> {
        let span = self.span("compact", || spans::compact(&request));
        let identity = self.authorize(Access::Root)?;
        let committing =
            self.commit_traced(span.as_deref(), identity, Request::Compaction(request));
        let compacted = committing.await;
        if request.physical && matches!(compacted, Ok(_) | Err(Error::Compacted)) {
            // `Compacted` can mean that this request is a retry. As in etcd, it then waits until the earlier compaction
            // has finished, and returns the error afterwards.
            let revision = match compacted {
                Ok(_) => request.revision,
                Err(_) => self.outline().compact_revision,
            };
            // `removed_below` is the revision below which compacted versions have been removed from memory.
            let removed_below = &self.parts.shared.published.removed_below;
            self.wait_for(removed_below, |below| *below >= revision).await?;
        }
        response!(Compact, compacted?)
    }
}
