//! Streamed ranges that are under way when users or roles change. etcd and kvorum are asked the same.

use std::path::Path;

use kvorum::pb::etcdserverpb::request_op::Request as Operation;
use kvorum::pb::etcdserverpb::*;
use test_common::cluster::Ask as _;
use test_common::judge;
use test_support::member::TestServer;
use tonic::Code;

use crate::auth::rig::{Caller, range, refused, txn};
use crate::auth::users::CHEAP;

/// More than servers and connections buffer for a client that does not read: 40 MiB.
const TXNS: usize = 32;
const PUTS_PER_TXN: usize = 20;
const VALUE_BYTES: usize = 64 * 1024;

async fn ends_with_the_error(program: &Path) {
    let server = TestServer::start(program, &[CHEAP, "--unsafe-no-fsync"]);
    let anyone = Caller::new(server.channel());
    for number in 0..TXNS {
        let put = |part| {
            let key = format!("{number}/{part}").into();
            let value = vec![b'v'; VALUE_BYTES].into();
            Operation::RequestPut(PutRequest { key, value, ..Default::default() })
        };
        anyone.done("KV/Txn", txn((0..PUTS_PER_TXN).map(put).collect())).await;
    }
    anyone.add_user("root", "secret", &[]).await;
    anyone.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    let root = anyone.login("root", "secret").await;

    let all = prost::Message::encode_to_vec(&range("\0", "\0")).into();
    let mut stream = root.open("etcdserverpb.KV/RangeStream", vec![all]).await.unwrap();
    assert!(stream.next().await.unwrap().is_some());
    root.done("Auth/RoleAdd", AuthRoleAddRequest { name: "new".to_owned() }).await;
    let end = loop {
        match stream.next().await {
            Ok(Some(_)) => {}
            end => break end,
        }
    };
    refused(end, Code::InvalidArgument, "etcdserver: revision of auth store is old");
}

judge::also_with_etcd!(async a_streamed_range_ends_when_a_role_changes);
async fn a_streamed_range_ends_when_a_role_changes(judges: Option<judge::Judges>) {
    ends_with_the_error(&judge::etcd_or_kvorum(judges)).await;
}
