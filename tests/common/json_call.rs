//! A call of the JSON gateway on a connection of its own, which a test can close or half-close at any time.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// A request that was sent. Dropping it closes the connection.
pub struct JsonCall(TcpStream);

impl JsonCall {
    /// `path` is the part after `/v3/`.
    pub async fn send(address: &str, path: &str, body: &Value) -> JsonCall {
        let body = body.to_string();
        let head = format!("POST /v3/{path} HTTP/1.1\r\nhost: {address}\r\nconnection: close");
        let request = format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len());
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        JsonCall(stream)
    }

    /// Sends a request of `lock/lock` or `election/campaign`.
    pub async fn enter(address: &str, path: &str, name: &str, lease: i64) -> JsonCall {
        let body = json!({ "name": STANDARD.encode(name), "lease": lease.to_string() });
        JsonCall::send(address, path, &body).await
    }

    /// Sends a newline after the request, as `echo` does.
    pub async fn send_newline(&mut self) {
        self.0.write_all(b"\n").await.unwrap();
    }

    /// Closes only the sending side, as `nc -N` does.
    pub async fn half_close(&mut self) {
        self.0.shutdown().await.unwrap();
    }

    /// The whole response, with its head.
    pub async fn response(mut self) -> String {
        let mut response = String::new();
        self.0.read_to_string(&mut response).await.unwrap();
        response
    }
}
