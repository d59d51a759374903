//! A tonic server with default settings that answers health checks and does nothing else.
//!
//! It prints `ready HOST:PORT`, and ends when its standard input is closed.

use std::convert::Infallible;
use std::io;

use kvorum::pb::health::{HealthCheckRequest, HealthCheckResponse};
use tonic::body::Body;
use tonic::server::Grpc;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Response, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

use crate::error::Failure;

/// The argument with which kvorum-bench becomes this server.
pub const COMMAND: &str = "serve-empty";

async fn check(_: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
    Ok(Response::new(HealthCheckResponse::default()))
}

async fn answer(request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    Ok(Grpc::new(ProstCodec::default()).unary(service_fn(check), request).await)
}

/// Serves until standard input is closed.
pub async fn run() -> Result<(), Failure> {
    Ok(tokio::task::spawn_blocking(serve).await??)
}

/// Serves on a runtime with a thread for each processor, as a usual server does.
fn serve() -> io::Result<()> {
    let runtime = tokio::runtime::Runtime::new()?;
    let _entered = runtime.enter();
    let incoming = TcpIncoming::bind(([127, 0, 0, 1], 0).into())?.with_nodelay(Some(true));
    println!("ready {}", incoming.local_addr()?);
    runtime.spawn(Server::builder().serve_with_incoming(service_fn(answer), incoming));
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
