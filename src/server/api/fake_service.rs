//! Serves the methods of fake gRPC services, for the tests of the layers in front of the services.

use bytes::Bytes;
use prost::Message;
use tokio_stream::Stream;
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::{Request, Response, Status, Streaming};
use tonic_prost::ProstCodec;
use tower::service_fn;

pub(super) type Reply<T> = Result<Response<T>, Status>;

pub(super) async fn unary<B, Q, R, F>(
    request: http::Request<B>,
    method: impl FnMut(Request<Q>) -> F,
) -> http::Response<Body>
where
    B: http_body::Body<Data = Bytes, Error: Into<tower::BoxError> + Send> + Send + 'static,
    Q: Message + Default + 'static,
    R: Message + 'static,
    F: Future<Output = Reply<R>>,
{
    Grpc::new(ProstCodec::<R, Q>::default()).unary(service_fn(method), request).await
}

pub(super) async fn streaming<B, Q, R, S, F>(
    request: http::Request<B>,
    method: impl FnMut(Request<Streaming<Q>>) -> F + Send,
) -> http::Response<Body>
where
    B: http_body::Body<Data = Bytes, Error: Into<tower::BoxError> + Send> + Send + 'static,
    Q: Message + Default + 'static,
    R: Message + 'static,
    S: Stream<Item = Result<R, Status>> + Send + 'static,
    F: Future<Output = Reply<S>>,
{
    Grpc::new(ProstCodec::<R, Q>::default()).streaming(service_fn(method), request).await
}
