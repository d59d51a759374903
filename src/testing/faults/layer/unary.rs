//! Passes a call with one request and one response on, with its fault, and records its result.

use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::StreamExt as _;
use futures_util::stream::iter;
use http_body::Frame;
use http_body_util::{BodyExt as _, BodyStream, StreamBody};
use kvorum_member::error::Error;
use kvorum_member::error::status::{lock_status, status};
use kvorum_member::invariant::Must as _;
use kvorum_member::pb::etcdserverpb::{
    AuthenticateResponse, LeaseGrantResponse, MemberListResponse, PutResponse, TxnResponse,
};
use kvorum_server::api::deadline;
use kvorum_server::client::remote::error_of;
use tonic::{Code, Status};

use super::call::Call;
use super::points::Waiting;
use super::rules::Fault;
use super::wire::{MESSAGE_BYTES_MAX, decode, encode, error_in, failure, trailers};
use super::{Passing, late, quietly, requires_leader};
use crate::actions::method::Method;
use crate::faults::named_clients::UNNAMED;
use crate::saved_state::IDENTITY_LEASE;
use crate::trace::seen::{CallError, Seen};

/// etcd ends a request after this time, with its default settings.
pub(crate) const ETCD_TIMEOUT: Duration = Duration::from_secs(7);

/// A call that has not ended. If it is dropped so, its client has given up or is disconnected.
struct Open<'a> {
    passing: &'a Passing,
    call: &'a Call,
    began: Instant,
    result: Option<Result<(), Status>>,
}

impl Drop for Open<'_> {
    fn drop(&mut self) {
        let (error, is_unknown) = match &self.result {
            None => (Some(CallError::GaveUp), true),
            Some(Ok(())) => (None, false),
            Some(Err(status)) => {
                let error = error_of(status);
                let is_late = [Code::Cancelled, Code::DeadlineExceeded].contains(&status.code());
                let is_unknown = is_late || error.is_ambiguous();
                (Some(CallError::Answer(error)), is_unknown)
            }
        };
        let (request, took) = (Arc::clone(&self.call.described), self.began.elapsed());
        let is_ambiguous = request.is_write && is_unknown;
        self.passing.record(Seen::Call { request, took, error, is_ambiguous });
    }
}

pub(super) async fn pass(
    passing: Passing,
    method: Method,
    request: Request,
    has_token: bool,
) -> Response {
    let (head, body) = request.into_parts();
    let frame = match read(body).await {
        Ok(frame) => frame,
        Err(body) => return passing.send(Request::from_parts(head, body)).await,
    };
    let call = Call::read(method, &frame);
    let request = Request::from_parts(head, frame.into());
    let Some(mut call) = call else { return passing.send(request).await };
    let described = Arc::get_mut(&mut call.described).must("the request is new");
    described.number = passing.layer.journal.next_number();
    described.deadline = deadline(request.headers()).unwrap_or_default();
    passing.record(Seen::Sent(Arc::clone(&call.described)));
    let call = Call { requires_leader: requires_leader(request.headers()), has_token, ..call };

    let mut open = Open { passing: &passing, call: &call, began: Instant::now(), result: None };
    let answered = answer(&passing, &call, request).await;
    open.result = Some(match &answered {
        Ok(response) => error_in(response.headers()).map_or(Ok(()), Err),
        Err(status) => Err(status.clone()),
    });
    answered.unwrap_or_else(failure)
}

/// The data of a request. If it is too large or broken, the error is a body with the same content.
async fn read(mut body: Body) -> Result<Bytes, Body> {
    let mut data = BytesMut::new();
    let mut error = None;
    while data.len() <= MESSAGE_BYTES_MAX && error.is_none() {
        match body.frame().await {
            None => return Ok(data.freeze()),
            Some(Ok(frame)) => data.extend_from_slice(&frame.into_data().unwrap_or_default()),
            Some(Err(cause)) => error = Some(Err(cause)),
        }
    }
    let read = iter([Ok(data.freeze())].into_iter().chain(error));
    Err(Body::from_stream(read.chain(body.into_data_stream())))
}

/// Lets the schedules that wait for a request act, and returns its fault.
async fn fault_of(
    Passing { layer, client, .. }: &Passing,
    call: &Call,
    waiting: Vec<Waiting>,
) -> Option<Fault> {
    // No other request may take the fault that is meant for this one.
    let _turn = match waiting.is_empty() {
        true => Ok(layer.turn.read().await),
        false => Err(layer.turn.write().await),
    };
    for schedule in waiting {
        schedule.act().await;
    }
    let (fault, action) = quietly(&layer.rules, |rules| rules.take(client, call))?;
    let names_client = layer.names.all().len() > 1 && **client != *UNNAMED;
    let point = layer.points.lock().of(client, call, names_client);
    layer.met(&action, call.described.to_string(), Some(&point));
    Some(fault)
}

async fn answer(passing: &Passing, call: &Call, request: Request) -> Result<Response, Status> {
    let waiting = passing.layer.points.lock().count(&passing.client, call);
    let (during, before): (Vec<_>, _) = waiting.into_iter().partition(|one| one.is_during);
    let fault = fault_of(passing, call, before).await;
    if during.is_empty() {
        return apply(passing, call, request, fault).await;
    }
    let response = apply(passing, call, request, fault.or(Some(Fault::LoseResponse))).await;
    for schedule in during {
        schedule.act().await;
    }
    response
}

async fn apply(
    passing: &Passing,
    call: &Call,
    request: Request,
    fault: Option<Fault>,
) -> Result<Response, Status> {
    if call.described.method == Method::LeaseRevoke {
        // Its client has given the lease up, even if this request fails.
        passing.layer.leases.send_modify(|leases| leases.remove(call.number));
        passing.record(Seen::Revoked(call.number));
    }
    let of = if request.uri().path().starts_with("/v3") { lock_status } else { status };
    let response = match &fault {
        Some(Fault::FailRequest(error)) => return Err(of(error.clone())),
        Some(Fault::FailRead) => return Err(of(Error::LeaderChanged)),
        Some(Fault::DelayRequest(by)) => {
            late::delay(passing, request, *by).await.ok_or_else(|| of(Error::Stopped))?
        }
        Some(Fault::LateWrite) => {
            late::postpone(passing, call, request).await;
            return Err(of(Error::Timeout));
        }
        _ => passing.send(request).await,
    };
    if error_in(response.headers()).is_some() {
        return Ok(response);
    }
    // etcd with TLS sends its errors in the trailers.
    let (head, mut body) = response.into_parts();
    let first = body.frame().await.transpose().map_err(|_| of(Error::Stopped))?;
    if let Some(error) = first.as_ref().and_then(Frame::trailers_ref).and_then(error_in) {
        return Err(error);
    }
    let frames = iter(first.map(Ok)).chain(BodyStream::new(body));
    let response = Response::from_parts(head, Body::new(StreamBody::new(frames)));
    let is_lost = matches!(fault, Some(Fault::LoseResponse | Fault::HoldResponse));
    let response = note_effect(passing, call, response, is_lost).await?;
    late::follow(passing, call).await;
    if fault == Some(Fault::HoldResponse) {
        let _ =
            tokio::time::timeout(ETCD_TIMEOUT, passing.layer.quiets.subscribe().changed()).await;
    }
    if is_lost { Err(of(Error::Timeout)) } else { Ok(response) }
}

/// Records the writes, sessions and locks of a call that has succeeded. Gives a named client its own endpoints.
async fn note_effect(
    passing: &Passing,
    call: &Call,
    response: Response,
    is_lost: bool,
) -> Result<Response, Status> {
    let method = call.described.method;
    if method == Method::Compact {
        passing.layer.compacted(call.number);
    }
    let can_write =
        !call.described.put.is_empty() || method == Method::Txn && call.described.is_write;
    if !can_write
        && ![Method::LeaseGrant, Method::MemberList, Method::Authenticate].contains(&method)
    {
        return Ok(response);
    }
    let (head, body) = response.into_parts();
    // While the memory is low, a body waits until its earlier frames are dropped.
    let body = body.map_frame(|frame| frame.map_data(|data| Bytes::copy_from_slice(&data)));
    let body = body.collect().await.map_err(|error| Status::unavailable(error.to_string()))?;
    if let Some(error) = body.trailers().and_then(error_in) {
        return Err(error);
    }
    let mut frame = body.to_bytes();
    if can_write {
        let (header, succeeded) = match method {
            Method::Txn => decode(&frame).map(|txn: TxnResponse| (txn.header, txn.succeeded)),
            Method::Put => decode(&frame).map(|put: PutResponse| (put.header, true)),
            _ => Some((None, true)),
        }
        .unwrap_or_default();
        let revision = header.map_or(0, |header| header.revision);
        if let Some((lease, first)) =
            call.lock_lease.zip(call.described.put.first()).filter(|_| succeeded)
        {
            quietly(&passing.layer.leases, |leases| leases.note_lock(lease, revision));
            passing.record(Seen::Locked { key: first.key.clone(), lease });
        }
        let request = Arc::clone(&call.described);
        passing.record(Seen::Wrote { request, revision, succeeded, is_lost });
    } else if method == Method::Authenticate {
        let login = decode::<AuthenticateResponse>(&frame).unwrap_or_default();
        passing.layer.tokens.lock().add(login.token.as_bytes());
    } else if method == Method::LeaseGrant {
        // Nobody knows a lease whose response is lost.
        if let Some(LeaseGrantResponse { id, ttl, .. }) = decode(&frame).filter(|_| !is_lost)
            && id != IDENTITY_LEASE
        {
            quietly(&passing.layer.leases, |leases| leases.note(id, ttl, false));
            passing
                .record(Seen::Granted { lease: id, ttl: Duration::from_secs(ttl.unsigned_abs()) });
        }
    } else if let Some(mut list) = decode::<MemberListResponse>(&frame) {
        for member in &mut list.members {
            let own = passing.layer.names.endpoint(&passing.client, &member.name);
            member.client_ur_ls =
                own.map_or(std::mem::take(&mut member.client_ur_ls), |url| vec![url]);
        }
        frame = encode(&list);
    }
    let frames = [Frame::data(frame), trailers(&Status::ok(""))].map(Ok::<_, Status>);
    Ok(Response::from_parts(head, Body::new(StreamBody::new(iter(frames)))))
}
