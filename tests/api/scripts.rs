//! Runs the scripts in `tests/api/scripts` against a server and compares the answers with those in the
//! script.
//!
//! ```text
//! put a 1                requests
//! ---
//! revision 2             the server's answers
//! ```
//!
//! After a deliberate change of behaviour, `UPDATE_GOLDENFILES=1 cargo test --test api scripts` writes the
//! new answers. Review the difference.

use std::collections::BTreeMap;
use std::error::Error;
use std::path::Path;
use std::time::Duration;

use goldenscript::{ArgumentConsumer, Command, Context};
use kvorum::pb::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use kvorum::pb::etcdserverpb::request_op::Request;
use kvorum::pb::etcdserverpb::response_op::Response;
use kvorum::pb::etcdserverpb::{
    CompactionRequest, Compare, DeleteRangeRequest, DeleteRangeResponse, LeaseGrantRequest,
    LeaseRevokeRequest, LeaseTimeToLiveRequest, PutRequest, PutResponse, RangeRequest,
    RangeResponse, ResponseHeader, TxnRequest, TxnResponse, WatchCreateRequest,
};
use kvorum::pb::mvccpb::KeyValue;
use kvorum::pb::mvccpb::event::EventType;
use prost::Message as _;
use tokio::runtime::{Builder, Runtime};

use crate::rig::{Rig, Watches, kvs, op, pass, prefix_end, seen, start, until};

type Output = Result<String, Box<dyn Error>>;

/// A server, and the watch streams that a script has opened.
struct Script {
    runtime: Runtime,
    rig: Rig,
    watches: BTreeMap<String, Watches>,
}

fn run(name: &str) {
    // Only a runtime with one thread has a clock that `pass` can advance.
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let rig = runtime.block_on(start());
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/api/scripts").join(name);
    let mut script = Script { runtime, rig, watches: BTreeMap::new() };
    goldenscript::run(&mut script, path).unwrap();
    let Script { runtime, rig, watches } = script;
    runtime.block_on(async {
        drop(watches);
        rig.server.shutdown().await.unwrap();
    });
}

#[test]
fn transactions() {
    run("transactions");
}

#[test]
fn watches() {
    run("watches");
}

#[test]
fn leases() {
    run("leases");
}

impl goldenscript::Runner for Script {
    type Command = Command;

    fn run(&mut self, command: &Command, _context: &Context) -> Output {
        let Script { runtime, rig, watches } = self;
        runtime.block_on(execute(rig, watches, command))
    }
}

async fn execute(rig: &Rig, watches: &mut BTreeMap<String, Watches>, command: &Command) -> Output {
    let mut args = command.consume_args();
    let answer = match command.name.as_str() {
        "put" => put_answer(&rig.kv().put(put(&mut args)?).await.map_err(text)?.into_inner()),
        "get" => range_answer(&rig.kv().range(get(&mut args)?).await.map_err(text)?.into_inner()),
        "delete" => {
            let deleted = rig.kv().delete_range(delete(&mut args)?).await.map_err(text)?;
            delete_answer(&deleted.into_inner())
        }
        "txn" => txn_answer(&rig.kv().txn(txn(&mut args)?).await.map_err(text)?.into_inner()),
        "compact" => {
            let request = CompactionRequest { revision: number(&mut args)?, physical: true };
            revision(&rig.kv().compact(request).await.map_err(text)?.into_inner().header)
        }
        "grant" => {
            let request = LeaseGrantRequest { id: number(&mut args)?, ttl: number(&mut args)? };
            let granted = rig.leases().lease_grant(request).await.map_err(text)?.into_inner();
            format!("lease {} ttl={}\n", granted.id, granted.ttl)
        }
        "revoke" => {
            let request = LeaseRevokeRequest { id: number(&mut args)? };
            revision(&rig.leases().lease_revoke(request).await.map_err(text)?.into_inner().header)
        }
        "lease" => {
            let request = LeaseTimeToLiveRequest { id: number(&mut args)?, keys: true };
            let lease = rig.leases().lease_time_to_live(request).await.map_err(text)?.into_inner();
            let keys = lease.keys.iter().map(|key| String::from_utf8_lossy(key));
            let keys = keys.collect::<Vec<_>>().join(",");
            let state = if lease.ttl < 0 { "does not exist" } else { "exists" };
            format!("lease {} {state} granted_ttl={} keys={keys}\n", lease.id, lease.granted_ttl)
        }
        "pass_seconds" => {
            pass(Duration::from_secs(number(&mut args)?.try_into()?)).await;
            String::new()
        }
        "wait_for_deletion" => {
            let key = word(&mut args)?;
            until("the key to be deleted", || async {
                rig.get(&key).await.is_none().then_some(())
            })
            .await;
            format!("{key} is deleted\n")
        }
        "watch" => {
            let name = word(&mut args)?;
            let key = word(&mut args)?;
            let flags = flags(&mut args);
            let request = WatchCreateRequest {
                range_end: range_end(&key, &flags),
                key: key.into(),
                start_revision: flag(&flags, "rev")?,
                prev_kv: flags.contains_key("prev"),
                ..WatchCreateRequest::default()
            };
            let watch = watches.entry(name).or_insert_with(|| rig.watches());
            let created = watch.create(request).await;
            let id = created.watch_id;
            let canceled =
                created.canceled.then(|| format!(" canceled: {}", created.cancel_reason));
            format!("watch {id}{} {}", canceled.unwrap_or_default(), revision(&created.header))
        }
        "next" => {
            let watch = watches.get_mut(&word(&mut args)?).ok_or("there is no such watch")?;
            let response = watch.next().await;
            let mut answer = format!("watch {} {}", response.watch_id, revision(&response.header));
            if response.canceled {
                let reason = &response.cancel_reason;
                answer += &format!("canceled compacted={} {reason}\n", response.compact_revision);
            }
            for event in seen(&response) {
                let kind = if event.kind == EventType::Put { "put" } else { "delete" };
                let previous = event.previous.map(|value| format!(" prev={value}"));
                let previous = previous.unwrap_or_default();
                answer += &format!(
                    "{kind} {}={} mod={}{previous}\n",
                    event.key, event.value, event.revision
                );
            }
            answer
        }
        "progress" => {
            let watch = watches.get(&word(&mut args)?).ok_or("there is no such watch")?;
            watch.request_progress().await;
            String::new()
        }
        "cancel" => {
            let watch = watches.get(&word(&mut args)?).ok_or("there is no such watch")?;
            watch.cancel(number(&mut args)?).await;
            String::new()
        }
        name => return Err(format!("unknown command {name}").into()),
    };
    args.reject_next()?;
    Ok(answer)
}

fn text(status: tonic::Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

// Requests.

type Flags = BTreeMap<String, String>;

fn word(args: &mut ArgumentConsumer<'_>) -> Result<String, Box<dyn Error>> {
    Ok(args.next_pos().ok_or("an argument is missing")?.to_owned())
}

fn number(args: &mut ArgumentConsumer<'_>) -> Result<i64, Box<dyn Error>> {
    Ok(word(args)?.parse()?)
}

fn flags(args: &mut ArgumentConsumer<'_>) -> Flags {
    std::iter::from_fn(|| args.next_key()).map(|(key, value)| (key.into(), value.into())).collect()
}

fn flag(flags: &Flags, name: &str) -> Result<i64, Box<dyn Error>> {
    Ok(flags.get(name).map_or(Ok(0), |value| value.parse())?)
}

fn range_end(key: &str, flags: &Flags) -> bytes::Bytes {
    match flags.get("end") {
        Some(end) => end.clone().into(),
        None if flags.contains_key("prefix") => prefix_end(key).into(),
        None => bytes::Bytes::new(),
    }
}

fn put(args: &mut ArgumentConsumer<'_>) -> Result<PutRequest, Box<dyn Error>> {
    let (key, value, flags) = (word(args)?, word(args)?, flags(args));
    Ok(PutRequest {
        key: key.into(),
        value: value.into(),
        lease: flag(&flags, "lease")?,
        prev_kv: flags.contains_key("prev"),
        ..PutRequest::default()
    })
}

fn get(args: &mut ArgumentConsumer<'_>) -> Result<RangeRequest, Box<dyn Error>> {
    let (key, flags) = (word(args)?, flags(args));
    Ok(RangeRequest {
        range_end: range_end(&key, &flags),
        key: key.into(),
        revision: flag(&flags, "rev")?,
        limit: flag(&flags, "limit")?,
        ..RangeRequest::default()
    })
}

fn delete(args: &mut ArgumentConsumer<'_>) -> Result<DeleteRangeRequest, Box<dyn Error>> {
    let (key, flags) = (word(args)?, flags(args));
    let (range_end, prev_kv) = (range_end(&key, &flags), flags.contains_key("prev"));
    Ok(DeleteRangeRequest { range_end, key: key.into(), prev_kv })
}

/// `txn if="mod a = 0" then="put a 1" else="get a"`; each may be given several times.
fn txn(args: &mut ArgumentConsumer<'_>) -> Result<TxnRequest, Box<dyn Error>> {
    let mut request = TxnRequest::default();
    while let Some((part, text)) = args.next_key() {
        match part {
            "if" => request.compare.push(compare(text)?),
            "then" => request.success.push(op(operation(text)?)),
            "else" => request.failure.push(op(operation(text)?)),
            _ => return Err(format!("a transaction has no part {part}").into()),
        }
    }
    Ok(request)
}

fn compare(text: &str) -> Result<Compare, Box<dyn Error>> {
    let words: Vec<&str> = text.split(' ').collect();
    let [field, key, sign, value] = words[..] else { return Err("write: mod KEY = NUMBER".into()) };
    let (target, union) = match field {
        "version" => (CompareTarget::Version, TargetUnion::Version(value.parse()?)),
        "create" => (CompareTarget::Create, TargetUnion::CreateRevision(value.parse()?)),
        "mod" => (CompareTarget::Mod, TargetUnion::ModRevision(value.parse()?)),
        "value" => (CompareTarget::Value, TargetUnion::Value(value.to_owned().into())),
        "lease" => (CompareTarget::Lease, TargetUnion::Lease(value.parse()?)),
        _ => return Err(format!("keys have no {field}").into()),
    };
    let result = match sign {
        "=" => CompareResult::Equal,
        "!=" => CompareResult::NotEqual,
        "<" => CompareResult::Less,
        ">" => CompareResult::Greater,
        _ => return Err(format!("unknown comparison {sign}").into()),
    };
    Ok(Compare {
        result: result.into(),
        target: target.into(),
        key: key.to_owned().into(),
        target_union: Some(union),
        ..Compare::default()
    })
}

fn operation(text: &str) -> Result<Request, Box<dyn Error>> {
    let words: Vec<&str> = text.split(' ').collect();
    Ok(match words[..] {
        ["put", key, value] | ["put", key, value, _] => Request::RequestPut(PutRequest {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            lease: words.get(3).map_or(Ok(0), |lease| lease.parse())?,
            ..PutRequest::default()
        }),
        ["get", key] => Request::RequestRange(RangeRequest {
            key: key.to_owned().into(),
            ..RangeRequest::default()
        }),
        ["delete", key] => Request::RequestDeleteRange(DeleteRangeRequest {
            key: key.to_owned().into(),
            ..DeleteRangeRequest::default()
        }),
        _ => return Err(format!("unknown operation {text:?}").into()),
    })
}

// Answers.

fn revision(header: &Option<ResponseHeader>) -> String {
    format!("revision {}\n", header.as_ref().expect("a header").revision)
}

fn key_value(kv: &KeyValue) -> String {
    let text = |bytes| String::from_utf8_lossy(bytes).into_owned();
    let lease = if kv.lease == 0 { String::new() } else { format!(" lease={}", kv.lease) };
    let (key, value) = (text(&kv.key), text(&kv.value));
    let KeyValue { create_revision, mod_revision, version, .. } = kv;
    format!("{key}={value} create={create_revision} mod={mod_revision} version={version}{lease}\n")
}

fn put_answer(response: &PutResponse) -> String {
    // Empty if there was none, or if the client did not ask for it.
    let previous = Some(&response.prev_kv).filter(|kv| !kv.is_empty());
    let previous = previous.map(|kv| format!("prev {}", key_value(&decoded(kv))));
    revision(&response.header) + &previous.unwrap_or_default()
}

fn range_answer(response: &RangeResponse) -> String {
    let more = if response.more { " more" } else { "" };
    let found: String = kvs(response).iter().map(key_value).collect();
    format!("{}count {}{more}\n{found}", revision(&response.header), response.count)
}

fn delete_answer(response: &DeleteRangeResponse) -> String {
    let previous = response.prev_kvs.iter().map(|kv| format!("prev {}", key_value(&decoded(kv))));
    let previous: String = previous.collect();
    format!("{}deleted {}\n{previous}", revision(&response.header), response.deleted)
}

fn txn_answer(response: &TxnResponse) -> String {
    let mut answer = revision(&response.header);
    answer += if response.succeeded { "succeeded\n" } else { "failed\n" };
    for response in &response.responses {
        let answered = match response.response.as_ref().expect("a response") {
            Response::ResponseRange(range) => range_answer(range),
            Response::ResponsePut(put) => put_answer(put),
            Response::ResponseDeleteRange(deleted) => delete_answer(deleted),
            Response::ResponseTxn(txn) => txn_answer(txn),
        };
        answer.extend(answered.lines().map(|line| format!("  {line}\n")));
    }
    answer
}

fn decoded(kv: &bytes::Bytes) -> KeyValue {
    KeyValue::decode(kv.clone()).expect("a key-value pair")
}
