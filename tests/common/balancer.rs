//! A load balancer that gives each connection to one of several servers.

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Dropping it closes all its connections.
pub struct Balancer {
    /// Its `host:port`.
    pub address: String,
    _accepting: JoinSet<()>,
}

impl Balancer {
    /// The first connections go to the `host:port` of `first`, one each. The later ones go to those of `later` in turn.
    pub async fn start(first: Vec<String>, later: Vec<String>) -> Balancer {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            for server in first.into_iter().chain(later.into_iter().cycle()) {
                let (mut client, _) = listener.accept().await.unwrap();
                connections.spawn(async move {
                    let mut server = TcpStream::connect(server).await?;
                    client.set_nodelay(true)?;
                    server.set_nodelay(true)?;
                    tokio::io::copy_bidirectional(&mut client, &mut server).await
                });
            }
        });
        Balancer { address, _accepting: accepting }
    }
}
