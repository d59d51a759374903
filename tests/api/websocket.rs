//! The JSON gateway over WebSockets: the same messages to etcd and kvorum, and the checks that apply
//! before a WebSocket is accepted.

use futures_util::{SinkExt as _, StreamExt as _};
use serde_json::{Value, json};
use test_common::accepted::JSON_ERROR_TEXT;
use test_common::judge;
use test_common::mask::Identity;
use test_common::scrape::Scrape;
use test_support::http;
use test_support::log::SHUTDOWN_TIMED_OUT;
use test_support::member::TestServer;
use test_support::server::kvorum;
use test_support::wait::{soon, until_blocking};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};

type Headers<'a> = &'a [(&'a str, &'a str)];

/// The headers of a handshake. The key and its answer are the example of RFC 6455.
const HANDSHAKE: Headers<'static> = &[
    ("connection", "Upgrade"),
    ("upgrade", "websocket"),
    ("sec-websocket-version", "13"),
    ("sec-websocket-key", "dGhlIHNhbXBsZSBub25jZQ=="),
];
const ACCEPTED: &str = "sec-websocket-accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

/// What a client sends, and how many messages it then waits for.
type Step = (&'static str, usize);

/// Conversations that the client ends.
const ENDED_BY_CLIENT: &[(&str, &[Step])] = &[
    (
        "/v3/watch",
        &[
            (r#"{"create_request":{"key":"Zm9v","start_revision":"1"}}"#, 2),
            (r#"{"create_request":{"key":"Zm9v","watch_id":"7"}}"#, 1),
            (r#"{"cancel_request":{"watch_id":"7"}}"#, 1),
        ],
    ),
    // A request in two messages, and two in one.
    (
        "/v3beta/watch?method=GET",
        &[(r#"{"create_request":"#, 0), (r#"{"key":"Zm9v"}}{"create_request":{"key":"Zm9v"}}"#, 2)],
    ),
    ("/v3/lease/keepalive", &[(r#"{"ID":"77"}"#, 1), (r#"{"ID":"78"} {"ID":"77"}"#, 2)]),
];

/// Conversations that the server ends.
const ENDED_BY_SERVER: &[(&str, &[Step])] = &[
    ("/v3/nonsense", &[("", 1)]),
    ("/v3/", &[("", 1)]),
    ("/v3/kv/put", &[("nonsense", 1)]),
    ("/v3/kv/range", &[("[]", 1)]),
];

/// A WebSocket, and what its server calls itself.
struct Socket {
    stream: WebSocketStream<TcpStream>,
    identity: Identity,
}

impl Socket {
    async fn open(server: &TestServer, path: &str, headers: Headers<'_>) -> Socket {
        let (answer, stream) = handshake(server, "GET", path, headers).await;
        assert!(answer[0] == "101" && answer.contains(&ACCEPTED.to_owned()), "{path}: {answer:?}");
        let status = post(server, "/v3/kv/range", &json!({ "key": "AA==" }));
        let identity = Identity::new(&status, &server.client_url(), &server.peer_url());
        let stream = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
        Socket { stream, identity }
    }

    async fn send(&mut self, text: &str) {
        self.stream.send(Message::text(text)).await.unwrap();
    }

    /// The next message, masked. `None` at the end.
    async fn next(&mut self) -> Option<Value> {
        let message = soon("a message", self.stream.next()).await;
        let Some(Ok(Message::Text(text))) = message else { return None };
        assert!(!text.ends_with('\n'), "{text:?}");
        let mut answer: Value = serde_json::from_str(&text).unwrap();
        self.identity.mask(&mut answer);
        if JSON_ERROR_TEXT.applies(answer["code"] == 3) {
            answer["message"].take();
        }
        Some(answer)
    }

    async fn converse(&mut self, steps: &[Step]) -> Vec<Value> {
        let mut answers = Vec::new();
        for &(text, count) in steps {
            if !text.is_empty() {
                self.send(text).await;
            }
            for _ in 0..count {
                answers.push(self.next().await.unwrap_or(Value::Null));
            }
        }
        answers
    }

    /// The code with which the server closes the WebSocket.
    async fn closed(&mut self) -> Option<CloseCode> {
        match soon("the end", self.stream.next()).await {
            Some(Ok(Message::Close(frame))) => frame.map(|frame| frame.code),
            Some(Err(_)) | None => None,
            Some(Ok(message)) => panic!("{message:?} instead of the end"),
        }
    }
}

/// Asks for a WebSocket. `headers` replace those of [`HANDSHAKE`]. Returns the status and the headers
/// that belong to the handshake.
async fn handshake(
    server: &TestServer,
    method: &str,
    path: &str,
    headers: Headers<'_>,
) -> (Vec<String>, TcpStream) {
    let address = server.client_address();
    let mut request = format!("{method} {path} HTTP/1.1\r\n");
    let usual = [("host", address.as_str())];
    let usual = usual.iter().chain(HANDSHAKE);
    let kept = usual.filter(|(name, _)| headers.iter().all(|(other, _)| other != name));
    for (name, value) in kept.chain(headers) {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    let mut stream = TcpStream::connect(&address).await.unwrap();
    stream.write_all(format!("{request}\r\n").as_bytes()).await.unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        head.push(soon("the answer to a handshake", stream.read_u8()).await.unwrap());
    }
    let head = String::from_utf8(head).unwrap();
    let mut answer = vec![head.split(' ').nth(1).unwrap().to_owned()];
    let fields = head.lines().filter_map(|line| line.split_once(": "));
    let fields = fields.map(|(name, value)| format!("{}: {value}", name.to_ascii_lowercase()));
    answer.extend(
        fields.filter(|field| field.starts_with("sec-websocket") || field.starts_with("upgrade")),
    );
    answer[1..].sort_unstable();
    (answer, stream)
}

fn post(server: &TestServer, path: &str, body: &Value) -> Value {
    let body = body.to_string();
    let answer = http::request(&server.client_address(), "POST", path, &[], body.as_bytes());
    let answer = answer.unwrap();
    assert_eq!(answer.status, 200, "{path}: {}", answer.text());
    serde_json::from_slice(&answer.body).unwrap()
}

/// The number of watchers.
fn watchers(server: &TestServer) -> f64 {
    Scrape::of(&server.client_address()).series["etcd_debugging_mvcc_watcher_total"]
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn conversations_are_the_same_as_with_etcd() {
    let judges = judge::find();
    let servers = [judges.etcd, kvorum()].map(|program| TestServer::start(&program, &[]));
    for server in &servers {
        post(server, "/v3/kv/put", &json!({ "key": "Zm9v", "value": "YmFy" }));
        post(server, "/v3/lease/grant", &json!({ "ID": 77, "TTL": 1000 }));
    }
    for (path, steps) in ENDED_BY_CLIENT {
        let mut answers = Vec::new();
        for server in &servers {
            let mut socket = Socket::open(server, path, &[]).await;
            let said = socket.converse(steps).await;
            let frame = CloseFrame { code: CloseCode::Away, reason: "bye".into() };
            socket.stream.close(Some(frame)).await.unwrap();
            answers.push((said, socket.closed().await));
        }
        assert_eq!(answers[0], answers[1], "{path}: etcd on the left");
        assert!(!answers[1].0.contains(&Value::Null), "{path}: {:?}", answers[1]);
        assert_eq!(answers[1].1, Some(CloseCode::Away), "{path}");
    }
    for (path, steps) in ENDED_BY_SERVER {
        let mut answers = Vec::new();
        for server in &servers {
            let mut socket = Socket::open(server, path, &[]).await;
            answers.push((socket.converse(steps).await, socket.next().await));
        }
        assert_eq!(answers[0], answers[1], "{path}: etcd on the left");
        assert!(answers[1].0[0]["code"].is_u64(), "{path}: {:?}", answers[1]);
    }
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn tokens_are_read_and_checked_as_in_etcd() {
    let judges = judge::find();
    let servers = [judges.etcd, kvorum()].map(|program| TestServer::start(&program, &[]));
    let mut answers = Vec::new();
    for server in &servers {
        let mut sockets = Vec::new();
        for name in ["root", "reader"] {
            post(server, "/v3/auth/user/add", &json!({ "name": name, "password": "pw" }));
            post(server, "/v3/auth/role/add", &json!({ "name": name }));
            post(server, "/v3/auth/user/grant", &json!({ "user": name, "role": name }));
        }
        let permission = json!({ "name": "reader", "perm": { "permType": "READ", "key": "YQ==" } });
        post(server, "/v3/auth/role/grant", &permission);
        post(server, "/v3/auth/enable", &json!({}));
        let login = json!({ "name": "reader", "password": "pw" });
        let login = post(server, "/v3/auth/authenticate", &login);
        let token = login["token"].as_str().unwrap();
        let bearer = &*format!("Bearer, {token}");
        let narrow = &*format!("Bearer,{token}");
        let cookie = &*format!("theme=dark; token={token}");
        let cases: &[Headers<'_>] = &[
            &[],
            &[("authorization", token)],
            &[("sec-websocket-protocol", bearer)],
            &[("sec-websocket-protocol", narrow)],
            &[("sec-websocket-protocol", "Bearer, wrong")],
            &[("sec-websocket-protocol", "json")],
            &[("cookie", cookie)],
            &[("cookie", "token=wrong"), ("sec-websocket-protocol", bearer)],
        ];
        for headers in cases {
            for key in ["YQ==", "Yg=="] {
                let (answer, stream) = handshake(server, "GET", "/v3/watch", headers).await;
                let stream = WebSocketStream::from_raw_socket(stream, Role::Client, None).await;
                let identity = Identity::new(&login, &server.client_url(), &server.peer_url());
                let mut socket = Socket { stream, identity };
                socket.send(&json!({ "create_request": { "key": key } }).to_string()).await;
                let name = headers.iter().map(|(name, value)| (*name, value.replace(token, "…")));
                let name = format!("{key} {:?}", name.collect::<Vec<_>>());
                sockets.push((name, answer, socket.next().await.unwrap()));
            }
        }
        answers.push(sockets);
    }
    for (theirs, ours) in answers[0].iter().zip(&answers[1]) {
        assert_eq!(theirs, ours, "etcd on the left");
    }
    // Both are asked the same, so what both answer is looked at once.
    let is_allowed =
        |said: &Value| said["result"]["created"] == true && said["result"]["canceled"].is_null();
    let allowed = answers[1].iter().filter(|(_, _, said)| is_allowed(said));
    let allowed: Vec<&str> = allowed.map(|(name, _, _)| name.as_str()).collect();
    assert_eq!(allowed.len(), 3, "{allowed:?}");
    assert!(allowed.iter().all(|name| name.starts_with("YQ==")), "{allowed:?}");
}

#[tokio::test]
#[ignore = "needs etcd: just test-etcd"]
async fn handshakes_are_checked_as_other_requests_are() {
    let judges = judge::find();
    let flags = ["--host-whitelist=127.0.0.1", "--cors=http://shop.example:8080"];
    let servers = [judges.etcd, kvorum()].map(|program| TestServer::start(&program, &flags));
    let cases: &[(&str, &str, Headers<'_>, &str)] = &[
        ("GET", "/v3/watch", &[], "101"),
        ("GET", "/v3/watch", &[("connection", "keep-alive, upgrade")], "101"),
        ("GET", "/v3/watch", &[("origin", "http://shop.example:8080")], "101"),
        ("POST", "/v3/watch", &[], "405"),
        ("GET", "/v3/watch", &[("sec-websocket-version", "12")], "400"),
        ("GET", "/v3/watch", &[("sec-websocket-key", "short")], "400"),
        ("GET", "/v3/watch", &[("upgrade", "h2c")], "501"),
        ("GET", "/v3/watch", &[("host", "elsewhere.example")], "421"),
        ("GET", "/v3//watch", &[], "307"),
        ("GET", "/health", &[], "200"),
    ];
    for (method, path, headers, status) in cases {
        let theirs = handshake(&servers[0], method, path, headers).await.0;
        let ours = handshake(&servers[1], method, path, headers).await.0;
        assert_eq!(theirs, ours, "{method} {path} {headers:?}: etcd on the left");
        assert_eq!(ours[0], *status, "{method} {path} {headers:?}");
    }
    // etcd accepts all origins.
    let own = servers[1].client_url();
    for (origin, status) in
        [("http://other.example", "403"), ("null", "403"), (own.as_str(), "101")]
    {
        let answer = handshake(&servers[1], "GET", "/v3/watch", &[("origin", origin)]).await.0;
        assert_eq!(answer[0], status, "{origin}");
    }
}

/// etcd never answers these over a WebSocket.
#[tokio::test]
async fn calls_with_one_request_are_answered() {
    let server = TestServer::start(&kvorum(), &[]);
    let mut socket = Socket::open(&server, "/v3/kv/put", &[]).await;
    socket.send(r#"{"key":"Zm9v","value":"YmFy"}"#).await;
    assert_eq!(socket.next().await.unwrap()["header"]["revision"], "2");
    assert_eq!(socket.closed().await, Some(CloseCode::Normal));

    let mut socket = Socket::open(&server, "/v3/kv/range", &[]).await;
    socket.send(r#"{"key":"#).await;
    socket.send(r#""Zm9v"}"#).await;
    assert_eq!(socket.next().await.unwrap()["kvs"][0]["value"], "YmFy");
    assert_eq!(socket.closed().await, Some(CloseCode::Normal));
}

#[tokio::test]
async fn a_large_response_is_one_message() {
    let server = TestServer::start(&kvorum(), &[]);
    let value = "QUJD".repeat(100_000);
    for key in ["YQ==", "Yg==", "Yw=="] {
        post(&server, "/v3/kv/put", &json!({"key": key, "value": value}));
    }
    let all = json!({"key": "AA==", "range_end": "AA==", "start_revision": "1"});
    let mut socket = Socket::open(&server, "/v3/kv/range", &[]).await;
    socket.send(&all.to_string()).await;
    assert!(socket.next().await.unwrap()["kvs"][2]["value"] == *value);
    assert_eq!(socket.closed().await, Some(CloseCode::Normal));

    let mut socket = Socket::open(&server, "/v3/watch", &[]).await;
    socket.send(&json!({"create_request": all}).to_string()).await;
    assert_eq!(socket.next().await.unwrap()["result"]["created"], true);
    assert!(socket.next().await.unwrap()["result"]["events"][0]["kv"]["value"] == *value);
}

#[tokio::test]
async fn a_message_that_is_too_long_ends_the_websocket() {
    let server = TestServer::start(&kvorum(), &[]);
    let mut socket = Socket::open(&server, "/v3/kv/put", &[]).await;
    // The server may close the connection before it has read everything.
    let _ = socket.stream.send(Message::text(" ".repeat(5 << 20))).await;
    assert_eq!(socket.closed().await, Some(CloseCode::Size));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watches_end_with_their_client_and_with_the_server() {
    let mut server = TestServer::start(&kvorum(), &[]);
    let create = r#"{"create_request":{"key":"Zm9v"}}"#;
    let mut gone = Socket::open(&server, "/v3/watch", &[]).await;
    gone.converse(&[(create, 1)]).await;
    assert!(watchers(&server) > 0.5);
    drop(gone);
    until_blocking("the end of the watch", || (watchers(&server) < 0.5).then_some(()));

    let mut socket = Socket::open(&server, "/v3/watch", &[]).await;
    socket.converse(&[(create, 1)]).await;

    let client = tokio::spawn(async move { (socket.next().await, socket.closed().await) });
    assert_eq!(server.terminate().code(), Some(0));
    assert!(!server.log().contains(SHUTDOWN_TIMED_OUT), "a watch has delayed the shutdown");
    let (error, code) = client.await.unwrap();
    assert_eq!(error.unwrap()["error"]["code"], 14);
    assert_eq!(code, Some(CloseCode::Normal));
}
