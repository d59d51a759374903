//! gRPC's health checking protocol, as in etcd.
//!
//! The only known service is the empty name, which means the whole server. Its status is always
//! `SERVING`. Use `/readyz` and `/livez` to check whether the member can serve reads and writes.

use tokio::sync::watch;
use tokio_stream::StreamExt as _;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};

use super::until_stopped::UntilStopped;
use crate::pb::health::health_check_response::ServingStatus;
use crate::pb::health::{HealthCheckRequest, HealthCheckResponse, health_server};

pub(super) struct Health {
    /// Becomes true when the server begins to stop.
    pub(super) stopping: watch::Receiver<bool>,
}

#[tonic::async_trait]
impl health_server::Health for Health {
    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        if !request.into_inner().service.is_empty() {
            return Err(Status::not_found("unknown service"));
        }
        Ok(Response::new(HealthCheckResponse { status: ServingStatus::Serving.into() }))
    }

    type WatchStream = UntilStopped<BoxStream<HealthCheckResponse>>;

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let status = match request.into_inner().service.as_str() {
            "" => ServingStatus::Serving,
            _ => ServingStatus::ServiceUnknown,
        };
        // The status does not change while the server runs. The stream stays open, because clients
        // interpret its end as a failure.
        let current =
            tokio_stream::once(Ok::<_, Status>(HealthCheckResponse { status: status.into() }));
        let statuses = current.chain(tokio_stream::pending());
        Ok(Response::new(UntilStopped::new(Box::pin(statuses), self.stopping.clone())))
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll};

    use tokio_stream::Stream as _;

    use super::health_server::Health as _;
    use super::*;

    fn request(service: &str) -> Request<HealthCheckRequest> {
        Request::new(HealthCheckRequest { service: service.to_owned() })
    }

    #[tokio::test]
    async fn only_the_whole_server_is_known() {
        let (_stop, stopping) = watch::channel(false);
        let health = Health { stopping };
        let answer = health.check(request("")).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving);
        let refusal = health.check(request("etcdserverpb.KV")).await.unwrap_err();
        assert_eq!(refusal.code(), tonic::Code::NotFound);
        assert_eq!(refusal.message(), "unknown service");
    }

    #[tokio::test]
    async fn watching_sends_the_status_once_and_stays_open() {
        let (_stop, stopping) = watch::channel(false);
        let health = Health { stopping };
        for (service, expected) in
            [("", ServingStatus::Serving), ("other", ServingStatus::ServiceUnknown)]
        {
            let mut stream = health.watch(request(service)).await.unwrap().into_inner();
            let mut cx = Context::from_waker(std::task::Waker::noop());
            match Pin::new(&mut stream).poll_next(&mut cx) {
                Poll::Ready(Some(Ok(answer))) => assert_eq!(answer.status(), expected),
                other => panic!("{other:?}"),
            }
            assert!(Pin::new(&mut stream).poll_next(&mut cx).is_pending());
        }
    }
}
