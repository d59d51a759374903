//! The JSON gateway and the plain HTTP endpoints: sends the same requests to both servers in the
//! same order, and compares status, content type and body.
//!
//! Bodies are compared as JSON, because etcd varies its white space on purpose. A body with several
//! lines is a stream, and every line is compared.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use test_common::accepted::{self, Accepted};
use test_common::grpc::Wire;
use test_common::{judge, mask};
use test_support::http::{self, Answer};
use test_support::server;

use crate::differential::lockstep::{Side, same};

/// A request.
struct Case {
    method: &'static str,
    path: &'static str,
    body: &'static str,
    /// Lines after which the client goes away; 0 reads to the end.
    lines: usize,
    /// What is not compared.
    except: Option<&'static Accepted>,
    /// Whose token is in `Authorization`: that of the user's last login. Without a login, it is a wrong
    /// one. "" sends no `Authorization`.
    user: &'static str,
}

const fn post(path: &'static str, body: &'static str) -> Case {
    Case { method: "POST", path, body, lines: 0, except: None, user: "" }
}

const fn get(path: &'static str) -> Case {
    Case { method: "GET", path, body: "", lines: 0, except: None, user: "" }
}

const fn stream(path: &'static str, body: &'static str, lines: usize) -> Case {
    Case { method: "POST", path, body, lines, except: None, user: "" }
}

const fn with_method(method: &'static str, path: &'static str) -> Case {
    Case { method, path, body: "{}", lines: 0, except: None, user: "" }
}

const fn bad_json(path: &'static str, body: &'static str) -> Case {
    let except = Some(&accepted::JSON_ERROR_TEXT);
    Case { method: "POST", path, body, lines: 0, except, user: "" }
}

const fn by(user: &'static str, case: Case) -> Case {
    Case { user, ..case }
}

/// "YQ==" is a, "Yg==" is b, "Yw==" is c, "AA==" is "\0".
const CASES: &[Case] = &[
    // KV.
    post("/v3/kv/range", r#"{"key":"YQ=="}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","value":"Mg==","prev_kv":true}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","value":"Mw==","prevKv":true}"#),
    post("/v3/kv/put", r#"{"key":"Yg==","value":"eA=="}"#),
    post("/v3/kv/put", r#"{"key":"Yw","value":"_-4"}"#),
    post("/v3/kv/put", r#"{"key":"Yw==","value":"\/+4="}"#),
    post("/v3/kv/put", r#"{"key":"Yw==","value":null,"lease":"0"}"#),
    post("/v3/kv/put", r#"{"value":"eA=="}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","lease":"77"}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","value":"eA==","ignore_value":true}"#),
    post("/v3/kv/put", ""),
    post("/v3/kv/range", r#"{"key":"YQ=="}"#),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA=="}"#),
    post("/v3/kv/range", r#"{"key":"AA==","rangeEnd":"AA==","limit":"1"}"#),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","limit":2,"keys_only":true}"#),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","count_only":true}"#),
    post(
        "/v3/kv/range",
        r#"{"key":"AA==","range_end":"AA==","sort_order":"DESCEND","sort_target":"VALUE"}"#,
    ),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":2,"sort_target":3}"#),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","sort_order":9}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","revision":"2","serializable":true}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","revision":"999"}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","revision":2e0}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","unknown_field":{"x":[1]}}"#),
    // Numbers in quotes are JSON's numbers.
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","limit":"1e0"}"#),
    post("/v3/kv/range", r#"{"key":"AA==","range_end":"AA==","limit":"1.0"}"#),
    post("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","limit":"10e-1"}}]}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":"+1"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":"01"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":"1.5"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":""}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","unknown_field":"\ud800"}"#),
    // Paths that are not clean.
    get("//health"),
    get("/v3/kv/../../health?exclude=NOSPACE"),
    get("/he%61lth"),
    get("/v3"),
    post("/v3//kv/range", r#"{"key":"YQ=="}"#),
    post("/v3/kv/range", r#" {"key":"YQ=="} "#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==""#),
    bad_json("/v3/kv/range", r#"{bad"#),
    bad_json("/v3/kv/range", r#"[]"#),
    bad_json("/v3/kv/range", r#"7"#),
    bad_json("/v3/kv/range", r#"{"key":7}"#),
    bad_json("/v3/kv/range", r#"{"key":"!!"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":"many"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","limit":1.5}"#),
    // A name that is no enum's is skipped like an unknown field.
    post("/v3/kv/range", r#"{"key":"YQ==","sort_order":"SIDEWAYS"}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","key":"Yg=="}"#),
    bad_json("/v3/kv/range", r#"{"key":"YQ==","range_end":"Yg==","rangeEnd":"Yg=="}"#),
    bad_json("/v3/kv/txn", r#"{"success":[{"request_range":{"key":"YQ==","key":"Yg=="}}]}"#),
    bad_json("/v3/kv/txn", r#"{"success":[{"request_range":{},"request_put":{}}]}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","x":1,"x":{"key":1,"key":2}}"#),
    post(
        "/v3/kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"VERSION","version":"3","result":"EQUAL"}],
            "success":[{"request_put":{"key":"YQ==","value":"NA==","prev_kv":true}},
                       {"request_range":{"key":"YQ=="}},
                       {"request_txn":{"success":[{"request_range":{"key":"Yg=="}}]}}],
            "failure":[{"requestRange":{"key":"Yw=="}}]}"#,
    ),
    post(
        "/v3/kv/txn",
        r#"{"compare":[{"key":"YQ==","target":"VALUE","value":"eA==","result":"NOT_EQUAL"},
                       {"key":"YQ==","target":"MOD","mod_revision":"1","result":"LESS"}],
            "success":[{"request_put":{"key":"YQ==","value":"NQ=="}}],
            "failure":[{"request_delete_range":{"key":"Yw==","prev_kv":true}}]}"#,
    ),
    post("/v3/kv/txn", "{}"),
    post("/v3/kv/txn", r#"{"success":[{}]}"#),
    post(
        "/v3/kv/txn",
        r#"{"success":[{"request_put":{"key":"YQ=="}},{"request_put":{"key":"YQ=="}}]}"#,
    ),
    post("/v3/kv/deleterange", r#"{"key":"Yg==","prev_kv":true}"#),
    post("/v3/kv/deleterange", r#"{"key":"Yg=="}"#),
    post("/v3/kv/deleterange", r#"{}"#),
    post("/v3/kv/compaction", r#"{"revision":"3","physical":true}"#),
    post("/v3/kv/compaction", r#"{"revision":"3"}"#),
    post("/v3/kv/compaction", r#"{"revision":"999"}"#),
    post("/v3/kv/range", r#"{"key":"YQ==","revision":"1"}"#),
    // The old prefix.
    post("/v3beta/kv/range", r#"{"key":"YQ=="}"#),
    post("/v3alpha/kv/range", r#"{"key":"YQ=="}"#),
    // Leases.
    post("/v3/lease/grant", r#"{"TTL":"1000","ID":"5"}"#),
    post("/v3/lease/grant", r#"{"TTL":1000,"ID":5}"#),
    post("/v3/lease/grant", r#"{"TTL":"99999999999","ID":"6"}"#),
    post("/v3/kv/put", r#"{"key":"Yg==","value":"eA==","lease":"5"}"#),
    post("/v3/lease/timetolive", r#"{"ID":"5","keys":true}"#),
    post("/v3/kv/lease/timetolive", r#"{"ID":"5"}"#),
    post("/v3/lease/timetolive", r#"{"ID":"6"}"#),
    post("/v3/lease/leases", "{}"),
    post("/v3/kv/lease/leases", "{}"),
    post("/v3/lease/leases", ""),
    stream("/v3/lease/keepalive", r#"{"ID":"5"}"#, 1),
    stream("/v3/lease/keepalive", r#"{"ID":"6"}"#, 1),
    stream("/v3/lease/keepalive", "{\"ID\":\"5\"}\n{\"ID\":\"6\"}", 2),
    post("/v3/lease/revoke", r#"{"ID":"6"}"#),
    post("/v3/lease/revoke", r#"{"ID":"5"}"#),
    post("/v3/kv/lease/revoke", r#"{"ID":"5"}"#),
    // Watches.
    stream(
        "/v3/watch",
        r#"{"create_request":{"key":"YQ==","start_revision":"5","prev_kv":true}}"#,
        2,
    ),
    stream(
        "/v3/watch",
        r#"{"create_request":{"key":"YQ==","range_end":"Yg==","filters":["NOPUT"]}}"#,
        1,
    ),
    stream("/v3/watch", r#"{"create_request":{"key":"YQ==","start_revision":"1"}}"#, 2),
    stream("/v3/watch", r#"{"create_request":{"key":"Yg==","range_end":"YQ=="}}"#, 1),
    stream(
        "/v3/watch",
        "{\"create_request\":{\"key\":\"YQ==\"}}\n{\"cancel_request\":{\"watch_id\":\"0\"}}",
        2,
    ),
    // Cluster.
    post("/v3/cluster/member/list", "{}"),
    post("/v3/cluster/member/list", r#"{"linearizable":true}"#),
    post("/v3/cluster/member/remove", r#"{"ID":"4711"}"#),
    post("/v3/cluster/member/update", r#"{"ID":"4711","peerURLs":["http://127.0.0.1:1"]}"#),
    post("/v3/cluster/member/promote", r#"{"ID":"4711"}"#),
    post("/v3/cluster/member/add", r#"{"peerURLs":["not a url"]}"#),
    // Maintenance.
    post("/v3/maintenance/status", "{}"),
    post("/v3/maintenance/alarm", "{}"),
    post("/v3/maintenance/alarm", r#"{"action":"ACTIVATE","memberID":"7","alarm":"NOSPACE"}"#),
    post("/v3/maintenance/alarm", r#"{"action":"GET"}"#),
    post("/v3/kv/put", r#"{"key":"YQ==","value":"MQ=="}"#),
    get("/health"),
    get("/health?exclude=NOSPACE"),
    get("/readyz"),
    post("/v3/maintenance/alarm", r#"{"action":"DEACTIVATE","memberID":"7","alarm":"NOSPACE"}"#),
    post("/v3/maintenance/defragment", "{}"),
    post("/v3/maintenance/hash", "{}"),
    post("/v3/maintenance/hashkv", "{}"),
    post("/v3/maintenance/hashkv", r#"{"revision":"4"}"#),
    post("/v3/maintenance/hashkv", r#"{"revision":"999"}"#),
    post("/v3/maintenance/transfer-leadership", r#"{"targetID":"4711"}"#),
    // Auth that is off.
    post("/v3/auth/status", "{}"),
    post("/v3/auth/authenticate", r#"{"name":"root","password":"x"}"#),
    post("/v3/auth/disable", "{}"),
    post("/v3/auth/enable", "{}"),
    by("nobody", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    // Users and roles.
    post("/v3/auth/user/add", r#"{"name":"root","password":"x"}"#),
    post("/v3/auth/user/add", r#"{"name":"root","password":"x"}"#),
    post("/v3/auth/user/add", r#"{"name":"ann","password":"y","options":{"no_password":false}}"#),
    post("/v3/auth/user/add", r#"{"name":"ben","options":{"noPassword":true}}"#),
    post("/v3/auth/user/add", "{}"),
    post("/v3/auth/enable", "{}"),
    post("/v3/auth/role/add", r#"{"name":"r"}"#),
    post("/v3/auth/role/add", r#"{"name":"r"}"#),
    post("/v3/auth/role/grant", r#"{"name":"r","perm":{"permType":"READ","key":"YQ=="}}"#),
    post(
        "/v3/auth/role/grant",
        r#"{"name":"r","perm":{"permType":2,"key":"Yg==","range_end":"Yw=="}}"#,
    ),
    post("/v3/auth/role/grant", r#"{"name":"r"}"#),
    post("/v3/auth/role/get", r#"{"role":"r"}"#),
    post("/v3/auth/role/list", "{}"),
    post("/v3/auth/user/grant", r#"{"user":"ann","role":"r"}"#),
    post("/v3/auth/user/grant", r#"{"user":"ann","role":"none"}"#),
    post("/v3/auth/user/grant", r#"{"user":"root","role":"root"}"#),
    post("/v3/auth/user/get", r#"{"name":"ann"}"#),
    post("/v3/auth/user/get", r#"{"name":"none"}"#),
    post("/v3/auth/user/list", "{}"),
    // Authentication is on.
    post("/v3/auth/enable", "{}"),
    post("/v3/auth/status", "{}"),
    post("/v3/auth/authenticate", r#"{"name":"root","password":"wrong"}"#),
    post("/v3/auth/authenticate", r#"{"name":"ben","password":"x"}"#),
    post("/v3/auth/authenticate", r#"{"name":"root","password":"x"}"#),
    post("/v3/auth/authenticate", r#"{"name":"ann","password":"y"}"#),
    post("/v3/kv/range", r#"{"key":"YQ=="}"#),
    by("nobody", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    by("ann", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    by("ann", post("/v3/kv/put", r#"{"key":"YQ==","value":"eA=="}"#)),
    by("ann", post("/v3/kv/put", r#"{"key":"Yg==","value":"eA=="}"#)),
    by("root", post("/v3/kv/put", r#"{"key":"YQ==","value":"eA=="}"#)),
    by("ann", stream("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#, 1)),
    by("ann", stream("/v3/watch", r#"{"create_request":{"key":"Yw=="}}"#, 1)),
    stream("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#, 1),
    stream("/v3/lease/keepalive", r#"{"ID":"5"}"#, 1),
    by("ann", post("/v3/maintenance/status", "{}")),
    post("/v3/maintenance/status", "{}"),
    by("ann", post("/v3/maintenance/defragment", "{}")),
    by("ann", post("/v3/auth/user/get", r#"{"name":"ann"}"#)),
    by("ann", post("/v3/auth/user/get", r#"{"name":"root"}"#)),
    by("ann", post("/v3/auth/role/get", r#"{"role":"r"}"#)),
    by("ann", post("/v3/auth/user/list", "{}")),
    by("root", post("/v3/auth/user/list", "{}")),
    post("/v3/auth/user/list", "{}"),
    by("nobody", post("/v3/auth/user/list", "{}")),
    by("nobody", post("/v3/auth/status", "{}")),
    by("root", post("/v3/auth/user/delete", r#"{"name":"root"}"#)),
    by("root", post("/v3/auth/user/revoke", r#"{"name":"root","role":"root"}"#)),
    by("root", post("/v3/auth/user/changepw", r#"{"name":"ann","password":"z"}"#)),
    by("ann", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    post("/v3/auth/authenticate", r#"{"name":"ann","password":"z"}"#),
    by("ann", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    by("root", post("/v3/auth/role/revoke", r#"{"role":"r","key":"YQ=="}"#)),
    by("ann", post("/v3/kv/range", r#"{"key":"YQ=="}"#)),
    by("root", post("/v3/auth/user/revoke", r#"{"name":"ann","role":"r"}"#)),
    by("root", post("/v3/auth/role/delete", r#"{"role":"r"}"#)),
    by("root", post("/v3/auth/user/delete", r#"{"name":"ann"}"#)),
    post("/v3/auth/disable", "{}"),
    get("/health"),
    by("root", post("/v3/auth/disable", "{}")),
    // What is not there.
    post("/v3/kv/nope", "{}"),
    post("/v3/kv/range/", r#"{"key":"YQ=="}"#),
    post("/v2/keys", "{}"),
    post("/", "{}"),
    get("/"),
    get("/nope"),
    get("/v3/kv/range"),
    with_method("PUT", "/v3/kv/range"),
    with_method("DELETE", "/v3/kv/put"),
    // Plain HTTP.
    get("/health"),
    get("/health?serializable=true"),
    get("/livez"),
    get("/livez?verbose"),
    get("/livez/serializable_read"),
    get("/livez/nope"),
    get("/readyz"),
    get("/readyz/data_corruption"),
    get("/readyz/linearizable_read?verbose"),
    get("/readyz?exclude=linearizable_read"),
    get("/readyz?exclude=nope"),
    with_method("POST", "/health"),
    with_method("POST", "/version"),
];

/// What is compared of an answer.
fn normal(side: &Side, case: &Case, answer: std::io::Result<Answer>) -> Value {
    let answer = match answer {
        Ok(answer) => answer,
        Err(error) => return json!({ "no answer": error.to_string() }),
    };
    let text = answer.text();
    let lines = text.lines().filter(|line| !line.is_empty());
    let mut body: Vec<Value> = if answer.header("content-type").contains("json") {
        lines
            .map(|line| {
                serde_json::from_str(line).unwrap_or_else(|_| format!("not JSON: {line}").into())
            })
            .collect()
    } else if case.path.contains("verbose") {
        // etcd lists the checks in no order.
        let mut lines: Vec<Value> = lines.map(Value::from).collect();
        lines.sort_by_key(Value::to_string);
        lines
    } else {
        vec![text.clone().into()]
    };
    if case.lines > 0 {
        body.truncate(case.lines);
    }
    for line in &mut body {
        if case.except.is_some_and(|except| except.name == accepted::JSON_ERROR_TEXT.name)
            && let Some(message) = line.get_mut("message")
        {
            *message = accepted::JSON_ERROR_TEXT.name.into();
        }
        if case.path.ends_with("timetolive")
            && let Some(remaining) = line.get_mut("TTL")
            && remaining != "-1"
        {
            *remaining = "<remaining>".into();
        }
        if case.path.ends_with("/hash")
            && let Some(hash) = line.get_mut("hash")
        {
            *hash = "<hash>".into();
        }
        if case.path.ends_with("status")
            && let Some(fields) = line.as_object_mut()
        {
            fields.remove("storageVersion");
        }
        mask::sort(line, "/leases");
        side.identity.mask(line);
    }
    json!({
        "status": answer.status,
        "content-type": answer.header("content-type"),
        "location": answer.header("location"),
        "body": body,
    })
}

/// Sends a request. `tokens` has the tokens of all logins so far.
fn ask(side: &Side, case: &Case, tokens: &mut BTreeMap<String, String>) -> std::io::Result<Answer> {
    let enough = |body: &[u8]| {
        let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count();
        case.lines > 0 && lines >= case.lines && body.ends_with(b"\n")
    };
    let mut headers = vec![("content-type", "application/json")];
    if !case.user.is_empty() {
        let token = tokens.get(case.user).map_or("wrong", String::as_str);
        headers.push(("authorization", token));
    }
    let address = side.server.client_address();
    let body = case.body.as_bytes();
    let answer = http::request_until(&address, case.method, case.path, &headers, body, enough)?;
    if case.path == "/v3/auth/authenticate"
        && let Ok(Value::Object(login)) = serde_json::from_slice(&answer.body)
        && let Some(Value::String(token)) = login.get("token")
    {
        let request: Value = serde_json::from_str(case.body)?;
        tokens.insert(request["name"].as_str().unwrap_or_default().to_owned(), token.clone());
    }
    Ok(answer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd: just test-etcd"]
async fn the_gateway_answers_as_etcd_answers() {
    let judges = judge::find();
    let wire = Wire::new();
    let left = Side::start(&wire, &judges.etcd, &["--bcrypt-cost=4"]).await;
    let right = Side::start(&wire, &server::kvorum(), &["--bcrypt-cost=4"]).await;
    let mut tokens = [BTreeMap::new(), BTreeMap::new()];
    let mut differences = 0;
    for (index, case) in CASES.iter().enumerate() {
        let [left_tokens, right_tokens] = &mut tokens;
        let left = normal(&left, case, ask(&left, case, left_tokens));
        let right = normal(&right, case, ask(&right, case, right_tokens));
        assert!(left.get("no answer").is_none(), "etcd does not answer {}: {left}", case.path);
        if std::env::var_os("KVORUM_DIFF_SHOW").is_some() {
            eprintln!("{} {} {}: {left}", case.method, case.path, case.body);
        }
        let operation = || format!("{} {} {} {}", case.user, case.method, case.path, case.body);
        if let Err(mismatch) = same(operation, left, right) {
            differences += 1;
            eprintln!(
                "gateway case {index}: {}\n  etcd:   {}\n  kvorum: {}",
                mismatch.operation, mismatch.left, mismatch.right
            );
        }
    }
    assert_eq!(differences, 0, "of {} gateway requests", CASES.len());
}
