//! A tonic server with default settings that answers health checks and does nothing else.
//!
//! It prints `ready HOST:PORT`, and ends when its standard input is closed.

use std::io;

use kvorum::pb::health::health_server::{Health, HealthServer};
use kvorum::pb::health::{HealthCheckRequest, HealthCheckResponse};
use tonic::codegen::tokio_stream;
use tonic::transport::server::{Server, TcpIncoming};
use tonic::{Request, Response, Status};

use crate::error::Failure;

/// The argument with which kvorum-bench becomes this server.
pub const COMMAND: &str = "serve-empty";

struct Empty;

#[tonic::async_trait]
impl Health for Empty {
    type WatchStream = tokio_stream::Empty<Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        Ok(Response::new(HealthCheckResponse::default()))
    }

    async fn watch(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(tokio_stream::empty()))
    }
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
    runtime.spawn(Server::builder().serve_with_incoming(HealthServer::new(Empty), incoming));
    io::copy(&mut io::stdin(), &mut io::sink()).map(drop)
}
