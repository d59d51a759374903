//! What a service uses that embeds a member: `kvorum::Client`, and the start and status of its server.

mod balanced;
mod connect;
mod host;
mod join;
mod keys;
mod locks;
mod member;
mod shared_streams;
mod updates;
mod views;

use kvorum::{Client, Config, Server};

async fn single() -> (Server, Client) {
    let server = Server::start(Config::in_memory().without_sockets()).await.unwrap();
    let client = server.client();
    (server, client)
}
