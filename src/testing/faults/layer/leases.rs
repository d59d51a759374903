//! The leases that clients use, and the fault that holds back their renewals.
//!
//! A stream keeps its order, as it does on a slow network. So renewals of other leases wait behind a held one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use http_body::Frame;
use http_body_util::BodyExt as _;
use kvorum_member::pb::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};

use super::Passing;
use super::wire::{Frames, MESSAGE_BYTES_MAX, decode};
use crate::actions::Action;
use crate::trace::seen::Seen;

/// The most leases that are followed.
const LEASES_MAX: usize = 100_000;

/// A held lease expires this much later than its client expects, as it does in etcd if a renewal arrives and its
/// response does not. etcd's Go client needs up to a second to notice that its time is over.
const NOTICE: Duration = Duration::from_millis(1500);

/// See the module documentation.
#[derive(Default)]
pub(crate) struct Leases(BTreeMap<i64, Lease>);

struct Lease {
    ttl: Duration,
    granted: Instant,
    /// When its client last got the answer to a renewal.
    renewed: Option<Instant>,
    /// The revision at which its client last asked for a lock with it. The holder of a lock has the lowest one.
    locked: Option<i64>,
    /// The action that holds back its renewals.
    held_by: Option<Arc<Action>>,
}

impl Leases {
    /// Notes a grant or a renewal.
    pub(super) fn note(&mut self, id: i64, ttl_secs: i64, is_renewal: bool) {
        if let Some(lease) = self.entry(id) {
            lease.ttl = Duration::from_secs(ttl_secs.unsigned_abs());
            lease.renewed = is_renewal.then(Instant::now);
        }
    }

    pub(super) fn note_lock(&mut self, id: i64, revision: i64) {
        self.0.entry(id).and_modify(|lease| lease.locked = Some(revision));
    }

    fn entry(&mut self, id: i64) -> Option<&mut Lease> {
        let new = Lease {
            ttl: Duration::ZERO,
            granted: Instant::now(),
            renewed: None,
            locked: None,
            held_by: None,
        };
        (self.0.len() < LEASES_MAX || self.0.contains_key(&id))
            .then(|| self.0.entry(id).or_insert(new))
    }

    pub(crate) fn remove(&mut self, id: i64) {
        self.0.remove(&id);
    }

    /// The leases that were granted before this time.
    pub(crate) fn before(&self, time: Instant) -> impl Iterator<Item = i64> {
        self.0.iter().filter(move |(_, lease)| lease.granted <= time).map(|(id, _)| *id)
    }

    /// What `one` means, and its TTL: one of the leases with the shortest TTL, if possible one that is renewed. Of
    /// those it is that of a lock's holder, or else the oldest.
    pub(crate) fn one(&self) -> Option<(i64, Duration)> {
        let first = self.0.iter().min_by_key(|(_, one)| {
            (one.renewed.is_none(), one.ttl, one.locked.unwrap_or(i64::MAX), one.granted)
        });
        first.map(|(id, lease)| (*id, lease.ttl))
    }

    pub(crate) fn longest_ttl(&self) -> Duration {
        self.0.values().map(|lease| lease.ttl).max().unwrap_or_default()
    }

    /// Holds back the renewals of a lease until it is removed, or until [`Leases::heal`].
    pub(crate) fn hold(&mut self, id: i64, action: &Arc<Action>) {
        self.entry(id).into_iter().for_each(|lease| lease.held_by = Some(Arc::clone(action)));
    }

    pub(crate) fn heal(&mut self) {
        self.0.values_mut().for_each(|lease| lease.held_by = None);
    }

    pub(crate) fn has_holds(&self) -> bool {
        self.0.values().any(|lease| lease.held_by.is_some())
    }

    /// The held leases that the cluster must renew now, once. See [`NOTICE`].
    pub(crate) fn take_due(&mut self) -> Vec<i64> {
        let held = self.0.iter_mut().filter(|(_, lease)| lease.held_by.is_some());
        let due = held.filter_map(|(id, Lease { ttl, renewed, .. })| {
            renewed.take_if(|renewed| renewed.elapsed() >= NOTICE.min(*ttl / 2)).map(|_| *id)
        });
        due.collect()
    }

    fn held_by(&self, id: i64) -> Option<Arc<Action>> {
        self.0.get(&id)?.held_by.clone()
    }
}

/// Passes a stream of renewals on.
pub(super) async fn pass(passing: Passing, request: Request) -> Response {
    let next = async |(passing, mut body, mut frames): (Passing, Body, Frames)| {
        let part = next_request(&passing, &mut body, &mut frames).await.transpose()?;
        Some((part, (passing, body, frames)))
    };
    let requests =
        |body| futures_util::stream::unfold((passing.clone(), body, Frames::default()), next);
    let response = passing.send(request.map(|body| Body::from_stream(requests(body)))).await;
    let mut frames = Frames::default();
    let note = move |part: Frame<Bytes>| {
        part.data_ref().iter().for_each(|data| frames.push(data));
        while let Some(LeaseKeepAliveResponse { id, ttl, .. }) =
            frames.next().as_ref().and_then(decode)
        {
            if ttl > 0 {
                super::quietly(&passing.layer.leases, |leases| leases.note(id, ttl, true));
            }
            passing.record(Seen::Renewed { lease: id, exists: ttl > 0 });
        }
        part
    };
    response.map(|body| Body::new(body.map_frame(note)))
}

/// The next renewal, when its lease is not held.
async fn next_request(
    passing: &Passing,
    body: &mut Body,
    frames: &mut Frames,
) -> Result<Option<Bytes>, axum::Error> {
    let frame = loop {
        if let Some(frame) = frames.next() {
            break frame;
        }
        if frames.len() > MESSAGE_BYTES_MAX {
            return Err(axum::Error::new("the renewal is too large"));
        }
        match body.frame().await.transpose()? {
            Some(part) => frames.push(&part.into_data().unwrap_or_default()),
            // The member refuses an incomplete message.
            None => return Ok(frames.rest()),
        }
    };
    let Some(LeaseKeepAliveRequest { id }) = decode(&frame) else { return Ok(Some(frame)) };
    let mut leases = passing.layer.leases.subscribe();
    let action = leases.borrow().held_by(id);
    if let Some(action) = action {
        passing.layer.met(&action, format!("a renewal of lease {id:x}"), None);
        // The sender lives as long as `passing`, so this does not fail.
        let _ = leases.wait_for(|leases| leases.held_by(id).is_none()).await;
    }
    Ok(Some(frame))
}
