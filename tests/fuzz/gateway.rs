//! The JSON gateway: requests in JSON, the header `grpc-timeout`, and responses in protobuf.

use axum::Router;
use axum::body::Body;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use kvorum_server::api::gateway;
use test_support::damage;
use tower::ServiceExt as _;

use super::run;

const MESSAGE_BYTES_MAX: usize = 2 << 20;

const CALLS: [(&str, &str); 9] = [
    (
        "kv/range",
        r#"{"key":"YQ==","range_end":"eg==","limit":"1e1","sortOrder":"DESCEND","x":[{}]}"#,
    ),
    ("kv/put", r#"{"key":"Zm9v","value":"YmFy\n","lease":"7","prevKv":true,"ignore_value":false}"#),
    (
        "kv/txn",
        r#"{"compare":[{"result":"EQUAL","target":"CREATE","key":"Zm9v","create_revision":"0"}],"success":[{"requestPut":{"key":"Zm9v","value":"YmFy"}},{"request_range":{"key":"\u005a\uD83D\uDE00"}}],"failure":[{"requestTxn":{"compare":[]}}]}"#,
    ),
    (
        "watch",
        r#"{"create_request":{"key":"Zm9v","filters":["NOPUT",1],"watch_id":"-1"}} {"progress_request":{}}"#,
    ),
    ("lease/grant", r#"{"TTL":60,"ID":"1.0e0"}"#),
    ("lease/keepalive", r#"{"ID":"7"}{"ID":8}"#),
    ("cluster/member/add", r#"{"peerURLs":["http://a:2380"],"isLearner":null}"#),
    (
        "auth/role/grant",
        r#"{"name":"r","perm":{"permType":"READWRITE","key":"YQ==","range_end":"AA=="}}"#,
    ),
    ("auth/authenticate", r#"{"name":"root","password":"\"\\\/\b\f\n\r\t"}"#),
];

/// Answers each call with its request, after it was damaged. Most requests are valid responses,
/// because their fields have the same types.
fn echo() -> Router {
    Router::new().fallback(|request: Request<Body>| async move {
        let seed = request.headers()["seed"].to_str().unwrap().parse().unwrap();
        let body = request.into_body().collect().await.unwrap().to_bytes();
        // gRPC's prefix has the length. This server writes it itself, so it is always correct.
        let mut message = body.get(5..).unwrap_or_default().to_vec();
        damage::message(&mut message, seed);
        let length = (message.len() as u32).to_be_bytes();
        Response::new(Body::from([&[0], &length[..], &message].concat()))
    })
}

#[test]
fn json_gateway() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    let router = gateway::router(echo(), MESSAGE_BYTES_MAX).unwrap();
    run("json_gateway", 500, |rng| {
        let (path, json) = rng.pick(&CALLS);
        let mut json = json.as_bytes().to_vec();
        damage::bytes(&mut json, rng.next());
        let mut timeout = b"99999999m".to_vec();
        if rng.chance(30) {
            damage::bytes(&mut timeout, rng.next());
        }
        let request = Request::post(format!("/v3/{path}"))
            .header("grpc-timeout", timeout)
            .header("grpc-metadata-seed", rng.next());
        // Some bytes cannot be in a header.
        let Ok(request) = request.body(Body::from(json)) else { return };
        runtime.block_on(async {
            let Ok(response) = router.clone().oneshot(request).await;
            response.into_body().collect().await.unwrap();
        });
    });
}
