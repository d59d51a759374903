//! gRPC's health checking protocol, as in etcd.
//!
//! The only known service is the empty name, which means the whole server. Its status is always
//! `SERVING`. Use `/readyz` and `/livez` to check whether the member can serve reads and writes.

use kvorum_member::pb::health::health_check_response::ServingStatus;
use kvorum_member::pb::health::{HealthCheckRequest, HealthCheckResponse};
use tokio::sync::watch;
use tokio_stream::{Stream, StreamExt as _};
use tonic::Status;

use super::call::{Method, answer};
use super::pieces::{self, InPieces, encode};
use super::until_stopped::UntilStopped;

pub(super) fn method(name: &str) -> Option<Method> {
    Some(match name {
        "Check" => |call| answer(async { encode(&check(&call.anonymous_request().await?)?) }),
        "Watch" => |call| {
            let stopping = call.engine.stopping();
            answer(async {
                Ok(pieces::stream(statuses(&call.anonymous_request().await?, stopping)))
            })
        },
        _ => return None,
    })
}

fn check(request: &HealthCheckRequest) -> Result<HealthCheckResponse, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    Ok(HealthCheckResponse { status: ServingStatus::Serving.into() })
}

/// The status does not change while the server runs. The stream stays open until `stopping` is true, because
/// clients interpret its end as a failure.
fn statuses(
    request: &HealthCheckRequest,
    stopping: watch::Receiver<bool>,
) -> impl Stream<Item = Result<HealthCheckResponse, Status>> + use<> {
    let status = match request.service.as_str() {
        "" => ServingStatus::Serving,
        _ => ServingStatus::ServiceUnknown,
    };
    let current = tokio_stream::once(Ok(HealthCheckResponse { status: status.into() }));
    UntilStopped::new(current.chain(tokio_stream::pending()), stopping)
}

impl InPieces for HealthCheckResponse {}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use super::*;

    fn request(service: &str) -> HealthCheckRequest {
        HealthCheckRequest { service: service.to_owned() }
    }

    #[test]
    fn only_the_whole_server_is_known() {
        let answer = check(&request("")).unwrap();
        assert_eq!(answer.status(), ServingStatus::Serving);
        let refusal = check(&request("etcdserverpb.KV")).unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::NotFound);
        assert_eq!(refusal.message(), "unknown service");
    }

    #[tokio::test]
    async fn watching_sends_the_status_once_and_stays_open() {
        let (_stop, stopping) = watch::channel(false);
        for (service, expected) in
            [("", ServingStatus::Serving), ("other", ServingStatus::ServiceUnknown)]
        {
            let mut stream = statuses(&request(service), stopping.clone());
            let mut cx = Context::from_waker(std::task::Waker::noop());
            match Pin::new(&mut stream).poll_next(&mut cx) {
                Poll::Ready(Some(Ok(answer))) => assert_eq!(answer.status(), expected),
                other => panic!("{other:?}"),
            }
            assert!(Pin::new(&mut stream).poll_next(&mut cx).is_pending());
        }
    }
}
