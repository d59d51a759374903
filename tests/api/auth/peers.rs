//! Who may call what on the peer port: a table of all routes, with the result for each kind of caller. An
//! RPC without an entry fails the test.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::join_all;
use kvorum::pb::etcdserverpb::*;
use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use kvorum_member::pb::kvorumpb::{
    Command, Identity, Proposal, PullImageRequest, RaftMessages, ReverseBytes, command,
};
use kvorum_member::peer::identity::{Caller as Metadata, Identity as Ids, Secret};
use kvorum_server::server::peer_port::confirming_router;
use prost::Message as _;
use test_common::ca::Ca;
use test_common::cluster::{Ask as _, Cluster};
use test_common::grpc::RawCodec;
use test_support::http;
use test_support::process::messages;
use test_support::wait::{soon, until};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Interceptor as _;
use tonic::{Code, Request, Status};

use self::Who::*;
use crate::auth::rig::{Caller, WIRE, put, range};
use crate::auth::stand_in::{StandIn, Voter};
use crate::auth::users::CHEAP;

const LEASE: i64 = 1;
const WARNING: &str = "peers are not verified";

/// Who calls.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Who {
    /// Names no member, and has root's token.
    Client,
    /// Names the member that it calls.
    Itself,
    /// Names a member that does not exist.
    Unknown,
    /// Names a member that was removed.
    Removed,
    /// Names a member that does not run.
    Down,
    /// Names a running member, without a proof.
    NoProof,
    /// Names a running member, with a proof of another key.
    WrongProof,
    /// Names a member that runs a build without proofs.
    Earlier,
    /// A member.
    Member,
    /// A member on behalf of this user.
    For(&'static str),
}

/// Those that are refused come both before and after the member has confirmed its proof.
const CALLERS: &[Who] = &[
    NoProof,
    Member,
    Client,
    Itself,
    Unknown,
    Removed,
    Down,
    NoProof,
    WrongProof,
    Earlier,
    For(""),
    For("plain"),
    For("root"),
];

/// A method, a request, and who may send it.
type Case = (&'static str, Vec<u8>, fn(Who) -> bool);

fn cases() -> Vec<Case> {
    let anyone = |_| true;
    let members = |who| matches!(who, Member | For(_));
    let users = |who| matches!(who, Member | For("plain" | "root"));
    let root = |who| matches!(who, Member | For("root"));
    let time_to_live = |keys| LeaseTimeToLiveRequest { id: LEASE, keys }.encode_to_vec();
    vec![
        ("Messages", RaftMessages { probe: 1, ..Default::default() }.encode_to_vec(), members),
        ("Reverse", Vec::new(), members),
        ("Snapshot", Vec::new(), members),
        ("PullImage", Vec::new(), members),
        ("LeaseKeepAlive", LeaseKeepAliveRequest { id: LEASE }.encode_to_vec(), root),
        ("LeaseTimeToLive", time_to_live(false), users),
        ("LeaseTimeToLive", time_to_live(true), root),
        ("MemberPromote", MemberPromoteRequest { id: 1 }.encode_to_vec(), root),
        ("HashKV", Vec::new(), members),
        ("RollingHashes", Vec::new(), members),
        ("CanServe", Vec::new(), members),
        ("Probe", Vec::new(), members),
        // It needs root's password.
        ("Join", Vec::new(), |_| false),
        ("Members", Vec::new(), anyone),
        ("Confirm", Vec::new(), anyone),
    ]
}

/// Whether a call was refused because of its caller. Other errors are about the request.
fn is_refusal(status: &Status) -> bool {
    assert!(![Code::Unimplemented, Code::Unavailable].contains(&status.code()), "{status}");
    let texts = ["who calls whom", "permanently removed", "user name is empty"];
    status.code() == Code::PermissionDenied
        || texts.iter().any(|text| status.message().contains(text))
}

async fn enable_auth(anyone: &Caller) -> Caller {
    anyone.add_user("root", "root's", &[]).await;
    anyone.add_user("plain", "plain's", &[]).await;
    anyone.put_leased(LEASE, "root/leased").await;
    anyone.done("Auth/AuthEnable", AuthEnableRequest {}).await;
    anyone.login("root", "root's").await
}

/// A request of a member that has this key.
fn proved<T>(
    voter: &Voter,
    from: u64,
    secret: &Secret,
    user: Option<&str>,
    message: T,
) -> Request<T> {
    let ids = Ids { cluster_id: voter.cluster_id, member_id: from };
    let client = user.map(|user| Identity { user: user.to_owned(), auth_revision: 1 });
    let mut metadata = Metadata::new(ids, secret, voter.id).for_client(client.as_ref());
    metadata.call(Request::new(())).unwrap().map(|()| message)
}

struct Rig {
    voter: Voter,
    root: Caller,
    secret: Secret,
    /// Those of [`Member`], [`Earlier`], [`Down`] and [`Removed`].
    others: Vec<StandIn>,
}

impl Rig {
    async fn start(is_encrypted: bool) -> Rig {
        let voter = Voter::start(is_encrypted).await;
        let mut others = Vec::new();
        for _ in 0..4 {
            others.push(voter.add().await);
        }
        voter.anyone.done("Cluster/MemberRemove", MemberRemoveRequest { id: others[3].id }).await;
        let (root, secret) = (enable_auth(&voter.anyone).await, Secret::random());
        others[0].serve(confirming_router(secret.clone())).await;
        others[1].serve_earlier().await;
        Rig { voter, root, secret, others }
    }

    fn request<T>(&self, who: Who, message: T) -> Request<T> {
        let (voter, member) = (&self.voter, self.others[0].id);
        match who {
            Client => crate::auth::users::with(self.root.token(), message),
            Itself => voter.named(voter.id, message),
            Unknown => proved(voter, 1, &Secret::random(), None, message),
            Earlier => voter.named(self.others[1].id, message),
            Down => proved(voter, self.others[2].id, &Secret::random(), None, message),
            Removed => voter.named(self.others[3].id, message),
            NoProof => voter.named(member, message),
            WrongProof => proved(voter, member, &Secret::random(), None, message),
            Member => proved(voter, member, &self.secret, None, message),
            For(user) => proved(voter, member, &self.secret, Some(user), message),
        }
    }

    async fn is_allowed(&self, who: Who, (method, message, _): &Case) -> bool {
        let request = self.request(who, tokio_stream::once(Bytes::from(message.clone())));
        let path = format!("/kvorumpb.Peer/{method}").parse().unwrap();
        let mut grpc = tonic::client::Grpc::new(self.voter.peer_port());
        let answer = async {
            grpc.ready().await.unwrap();
            grpc.streaming(request, path, RawCodec).await?.into_inner().message().await
        };
        !soon(method, answer).await.is_err_and(|status| is_refusal(&status))
    }
}

#[test]
fn every_rpc_of_the_peer_port_has_an_entry() {
    let service = WIRE.method("kvorumpb.Peer/Members").unwrap().parent_service().clone();
    let all: BTreeSet<String> = service.methods().map(|method| method.name().to_owned()).collect();
    assert_eq!(all, cases().into_iter().map(|case| case.0.to_owned()).collect());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_peer_port_allows_each_caller_what_the_table_says() {
    let (mut rig, cases) = (Rig::start(false).await, cases());
    for &who in CALLERS {
        let allowed = join_all(cases.iter().map(|case| rig.is_allowed(who, case))).await;
        for ((method, _, may), is_allowed) in cases.iter().zip(allowed) {
            assert_eq!(is_allowed, may(who), "{who:?} calls {method}");
        }
    }
    let address = format!("127.0.0.1:{}", rig.voter.cluster[0].peer_port);
    for (path, status) in [
        ("/version", 200),
        ("/members", 200),
        ("/downgrade/enabled", 200),
        ("/metrics", 404),
        ("/v3/kv/range", 404),
        ("/etcdserverpb.KV/Range", 404),
    ] {
        assert_eq!(http::get(&address, path).unwrap().status, status, "{path}");
    }

    let page = [("origin", "https://news.example")];
    let client_port = rig.voter.cluster[0].client_address();
    let range = http::request(&client_port, "POST", "/v3/kv/range", &page, b"{}").unwrap();
    assert_eq!(range.status, 403);
    let join = http::request(&address, "POST", "/kvorumpb.Peer/Join", &page, &[0; 5]).unwrap();
    assert_eq!(join.status, 403);

    let member = format!("{:x}", rig.others[0].id);
    for (text, method) in [
        ("denied request", "/kvorumpb.Peer/PullImage".into()),
        ("sending a snapshot to a member that requested it", serde_json::Value::Null),
    ] {
        let is_it = |line: &serde_json::Value| {
            line["msg"] == text
                && line["method"] == method
                && line["logger"] == "kvorum::audit"
                && line["member"] == *member
                && line["remote"].is_string()
        };
        let has_it = |log: String| messages(log.rsplit_once('\n').unwrap().0).iter().any(is_it);
        until(text, || async { has_it(rig.voter.cluster[0].log()).then_some(()) }).await;
    }

    assert!(!rig.voter.cluster[0].log().contains(WARNING));
    rig.voter.cluster[0].restart();
    rig.voter.cluster[0].wait_for_log(WARNING);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_a_shared_ca_replaces_neither_the_proof_nor_the_user() {
    let (mut rig, cases) = (Rig::start(true).await, cases());
    for who in [NoProof, WrongProof, Member, Client, Itself, Removed, For(""), For("plain")] {
        let allowed = join_all(cases.iter().map(|case| rig.is_allowed(who, case))).await;
        for ((method, _, may), is_allowed) in cases.iter().zip(allowed) {
            assert_eq!(is_allowed, may(who), "{who:?} calls {method}");
        }
    }
    rig.voter.cluster[0].restart();
    assert!(rig.voter.cluster[0].terminate().success());
    assert!(!rig.voter.cluster[0].log().contains(WARNING));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_certificate_of_the_peers_own_ca_replaces_the_proof_but_not_the_user() {
    let (mut rig, cases) = (Rig::start(true).await, cases());
    let member = &mut rig.voter.cluster[0];
    std::fs::write(member.directory().join("clients.pem"), Ca::new("clients").pem).unwrap();
    member.flags.push("--trusted-ca-file=clients.pem".to_owned());
    member.restart();
    for (who, like) in [(Down, Member), (Removed, Removed), (Client, Client), (For(""), For(""))] {
        let allowed = join_all(cases.iter().map(|case| rig.is_allowed(who, case))).await;
        for ((method, _, may), is_allowed) in cases.iter().zip(allowed) {
            assert_eq!(is_allowed, may(like), "{who:?} calls {method}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_demands_client_certificates_demands_proofs_without_authentication() {
    let (voter, secret) = (Voter::start(true).await, Secret::random());
    let mut member = voter.add().await;
    member.serve(confirming_router(secret.clone())).await;
    let mut peer = PeerClient::new(voter.peer_port());
    let hash = peer.hash_kv(voter.named(member.id, HashKvRequest::default())).await;
    assert!(is_refusal(&hash.unwrap_err()));
    let image = peer.pull_image(voter.named(member.id, PullImageRequest::default())).await;
    assert!(is_refusal(&image.unwrap_err()));
    let request = proved(&voter, member.id, &secret, None, PullImageRequest::default());
    peer.pull_image(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_is_alone_sends_its_store_to_nobody() {
    let voter = Voter::start(false).await;
    for from in [voter.id, 1] {
        let request = voter.named(from, PullImageRequest::default());
        let refused = PeerClient::new(voter.peer_port()).pull_image(request).await.unwrap_err();
        assert!([Code::PermissionDenied, Code::FailedPrecondition].contains(&refused.code()));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_open_stream_needs_a_proof_as_soon_as_authentication_is_enabled() {
    let (voter, secret) = (Voter::start(false).await, Secret::random());
    let mut member = voter.add().await;
    let term = voter.cluster[0].status().await.unwrap().raft_term;
    let mut streams = Vec::new();
    for (key, secret) in [("stranger", &Secret::random()), ("member", &secret)] {
        let (batches, stream) = mpsc::channel(1);
        let request = proved(&voter, member.id, secret, None, ReceiverStream::new(stream));
        let replies = PeerClient::new(voter.peer_port()).messages(request).await.unwrap();
        streams.push((key, batches, replies.into_inner()));
    }
    member.serve(confirming_router(secret)).await;
    let root = enable_auth(&voter.anyone).await;
    for (key, batches, replies) in &mut streams {
        let command =
            Command { request: Some(command::Request::Put(put(key))), ..Default::default() };
        let proposal =
            Proposal { command: command.encode_to_vec().into(), term, ..Default::default() };
        let batch = RaftMessages { probe: 1, proposals: vec![proposal], ..Default::default() };
        batches.send(batch).await.unwrap();
        let reply = soon("the reply", replies.message()).await.map_err(|status| status.code());
        assert_eq!(reply.err(), (*key == "stranger").then_some(Code::PermissionDenied));
    }
    let count =
        async |key| root.call::<RangeResponse>("KV/Range", range(key, "")).await.unwrap().count;
    until("the member's put", || async { (count("member").await == 1).then_some(()) }).await;
    assert_eq!(count("stranger").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_reverse_connection_needs_a_proof_as_soon_as_authentication_is_enabled() {
    let voter = Voter::start(false).await;
    let member = voter.add().await;
    let (bytes, stream) = mpsc::channel(1);
    let request = proved(&voter, member.id, &Secret::random(), None, ReceiverStream::new(stream));
    let mut replies =
        PeerClient::new(voter.peer_port()).reverse(request).await.unwrap().into_inner();
    enable_auth(&voter.anyone).await;
    // An empty HTTP/2 SETTINGS frame. A connection that still works would acknowledge it.
    let settings = |flags| [0, 0, 0, 4, flags, 0, 0, 0, 0];
    let _ = bytes.send(ReverseBytes { data: settings(0).to_vec().into() }).await;
    while let Some(ReverseBytes { data }) = soon("the end", replies.message()).await.unwrap() {
        assert!(!data.windows(9).any(|frame| frame == settings(1)));
    }
}

/// It cannot know whether the others have enabled authentication.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_without_a_leader_needs_a_proof() {
    let cluster = Cluster::start(&[]).await;
    let header = cluster[0].status().await.unwrap().header.unwrap();
    let (cluster_id, id, other) = (header.cluster_id, header.member_id, cluster[1].id().await);
    let anyone = Caller::new(cluster[0].channel());
    let mut voter = Voter { cluster, anyone, cluster_id, id };
    let pull = async |voter: &Voter| {
        let request = proved(voter, other, &Secret::random(), None, PullImageRequest::default());
        PeerClient::new(voter.peer_port()).pull_image(request).await.err().map(|error| error.code())
    };
    assert_eq!(pull(&voter).await, Some(Code::PermissionDenied), "also with a leader");
    voter.cluster[1].kill();
    voter.cluster[2].kill();
    for is_restarted in [false, true] {
        if is_restarted {
            voter.cluster[0].kill();
            voter.cluster[0].spawn();
        }
        until("the refusal", || async {
            let request = voter.named(other, HashKvRequest::default());
            let refused = PeerClient::new(voter.peer_port()).hash_kv(request).await.err()?;
            (refused.code() == Code::PermissionDenied).then_some(())
        })
        .await;
        let request = voter.named(other, PullImageRequest::default());
        let refused = PeerClient::new(voter.peer_port()).pull_image(request).await.unwrap_err();
        assert_eq!(refused.code(), Code::PermissionDenied);
    }
}

/// It calls its peers for both before it serves them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_repairs_and_checks_its_data_while_authentication_is_enabled() {
    let mut cluster = Cluster::start(&[CHEAP]).await;
    let root = enable_auth(&Caller::new(cluster[0].channel())).await;
    cluster[2].kill();
    let directory = cluster[2].data_dir().join("member");
    let current = std::fs::read_to_string(directory.join("CURRENT")).unwrap();
    std::fs::remove_dir_all(directory.join(current.lines().next().unwrap())).unwrap();
    cluster[2].spawn_with(&["--feature-gates=InitialCorruptCheck=true"]);
    cluster[2].wait_until_healthy();
    cluster[2].wait_for_log("ready to serve client requests");
    let log = cluster[2].log();
    assert!(log.contains("repaired the database from a peer"), "{log}");
    assert!(log.contains("initial corruption check"), "{log}");
    assert!(!log.contains("cannot fetch hash from remote peer\""), "{log}");
    for member in &cluster.members {
        let root = Caller::new(member.channel()).with_token(Some(root.token().to_owned()));
        root.done("KV/Put", put("k")).await;
        root.done("Lease/LeaseKeepAlive", LeaseKeepAliveRequest { id: LEASE }).await;
        root.done("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id: LEASE, keys: true }).await;
    }
}
