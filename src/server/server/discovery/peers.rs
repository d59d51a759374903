//! Asks the peers for the cluster's member list before a member with `--initial-cluster-state=existing` creates its
//! data. The member gets its ID from the answer, and does not start without one.
//!
//! It needs a linearizable answer: the list that a single peer remembers may be stale, so a quorum has to confirm it,
//! as when the member was added.

use std::error::Error;
use std::time::Duration;

use kvorum_member::pb::kvorumpb::peer_client::PeerClient;
use kvorum_member::pb::kvorumpb::{MembersRequest, MembersResponse};
use kvorum_member::peer::{Timeouts, refusal};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::transport::Channel;

/// Time limit for a peer to answer a joining member, per attempt; etcd's value.
const EXISTING_TIMEOUT: Duration = Duration::from_secs(10);
/// Pause between attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(250);
/// No new attempt starts later than this after the first one.
const ATTEMPTS_FOR: Duration = Duration::from_secs(30);

/// Creates the channel to a peer URL. The channel connects on its first call. The error names the
/// URL.
pub(crate) type Connect<E> = dyn Fn(&str) -> Result<Channel, E> + Send + Sync;

/// No peer returned the member list.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot fetch cluster info from peer urls: could not retrieve cluster information from the \
     given URLs: {}; start the other members, or correct --initial-cluster and the --peer-* TLS \
     flags", .0.join("; ")
)]
pub struct NobodyAnswered(
    /// The error of each URL.
    pub Vec<String>,
);

/// Asks the peers for a joining member until one answers. Dropping the future cancels the calls.
///
/// # Errors
/// No peer answered within `ATTEMPTS_FOR` plus one attempt.
pub(crate) async fn when_joining<E: Error>(
    peer_urls: &[String],
    connect: &Connect<E>,
    timeouts: Timeouts,
) -> Result<MembersResponse, NobodyAnswered> {
    let began = Instant::now();
    let mut told = Vec::new();
    loop {
        let errors = match ask(peer_urls, connect, true, timeouts.nested(EXISTING_TIMEOUT)).await {
            Ok(answer) => return Ok(answer),
            Err(errors) => errors,
        };
        // Without peers there is nothing to wait for.
        if peer_urls.is_empty() || began.elapsed() >= ATTEMPTS_FOR {
            return Err(NobodyAnswered(errors));
        }
        // Log only new errors, because the member asks four times a second.
        for error in errors.iter().filter(|error| !told.contains(*error)) {
            tracing::warn!(error, "failed to get cluster response");
        }
        told = errors;
        sleep(RETRY_BACKOFF).await;
    }
}

/// Returns the first answer of any peer, or the error of each peer. If it should be linearizable, an answer that no
/// majority has confirmed is used only if there is no other.
pub(in crate::server) async fn ask<E: Error>(
    peer_urls: &[String],
    connect: &Connect<E>,
    linearizable: bool,
    time_limit: Duration,
) -> Result<MembersResponse, Vec<String>> {
    let mut errors = Vec::new();
    let mut calls = JoinSet::new();
    for url in peer_urls {
        match connect(url) {
            Ok(channel) => {
                let call = ask_one(channel, linearizable, time_limit);
                let url = url.clone();
                calls.spawn(async move { call.await.map_err(|error| format!("{url}: {error}")) });
            }
            Err(error) => errors.push(error.to_string()),
        }
    }
    let mut unconfirmed: Vec<MembersResponse> = Vec::new();
    let has_no_leader =
        |answer: &MembersResponse| answer.responder.as_ref().is_some_and(|peer| !peer.has_leader);
    while let Some(ended) = calls.join_next().await {
        match ended {
            Ok(Ok(answer)) if linearizable && has_no_leader(&answer) => unconfirmed.push(answer),
            Ok(Ok(answer)) => return Ok(answer),
            Ok(Err(error)) => errors.push(error),
            Err(error) => errors.push(error.to_string()),
        }
    }
    unconfirmed.into_iter().max_by_key(|answer| answer.applied_index).ok_or(errors)
}

async fn ask_one(
    channel: Channel,
    linearizable: bool,
    time_limit: Duration,
) -> Result<MembersResponse, String> {
    let mut peer = PeerClient::new(channel);
    let request = MembersRequest { linearizable, ..MembersRequest::default() };
    let answer = match timeout(time_limit, peer.members(request)).await {
        Ok(Ok(answer)) => answer.into_inner(),
        Ok(Err(status)) => return Err(refusal::reason(&status)),
        Err(_) => return Err(format!("no answer within {time_limit:?}")),
    };
    // The peer is itself about to join and has no member list yet.
    if answer.members.is_empty() {
        return Err("failed to get raft cluster member(s) from the given URLs".to_owned());
    }
    Ok(answer)
}

#[cfg(test)]
pub(in crate::server) mod tests {
    use std::io;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use axum::routing::post;
    use bytes::Bytes;
    use http_body_util::{BodyExt as _, Full};
    use kvorum_member::pb::kvorumpb::{MemberRecord, Responder};
    use kvorum_member::pb::rpc;
    use prost::Message as _;
    use tonic::transport::{Endpoint, Uri};

    use super::*;
    use crate::transport::in_process::in_process_channel;

    /// How a test peer handles the request.
    #[derive(Clone)]
    enum Peer {
        Answers(Box<MembersResponse>),
        Silent,
        Refuses,
        NoUrl,
    }

    fn connect(
        peer: impl Fn(&str) -> Peer + Send + Sync,
    ) -> impl Fn(&str) -> Result<Channel, io::Error> + Send + Sync {
        move |url: &str| match peer(url) {
            Peer::Answers(answer) => Ok(in_process_channel(answering(Some(*answer)))),
            Peer::Silent => Ok(in_process_channel(answering(None))),
            Peer::Refuses => Ok(refusing()),
            Peer::NoUrl => Err(io::Error::other(format!("{url} is none"))),
        }
    }

    /// The type of a connection that is never made.
    type Never = hyper_util::rt::TokioIo<tokio::io::DuplexStream>;

    /// The channel to a peer that refuses the connection.
    pub(in crate::server) fn refusing() -> Channel {
        let refused = |_: Uri| async { Err::<Never, _>(io::Error::other("refused")) };
        let refuses = tower::service_fn(refused);
        Endpoint::from_static("http://peer").connect_with_connector_lazy(refuses)
    }

    /// A peer that returns this member list; `None`: it never answers.
    pub(in crate::server) fn answering(answer: Option<MembersResponse>) -> axum::Router {
        let answers = move || async move {
            let Some(answer) = answer else { return std::future::pending().await };
            let mut frame = vec![0];
            frame.extend_from_slice(&(answer.encoded_len() as u32).to_be_bytes());
            answer.encode(&mut frame).expect("a vector grows");
            let mut trailers = http::HeaderMap::new();
            trailers.insert("grpc-status", http::HeaderValue::from_static("0"));
            let body =
                Full::new(Bytes::from(frame)).with_trailers(std::future::ready(Some(Ok(trailers))));
            let response = http::Response::builder().header("content-type", "application/grpc");
            response.body(axum::body::Body::new(body)).expect("a response")
        };
        axum::Router::new().route(rpc::PEER_MEMBERS.path, post(answers))
    }

    fn cluster(id: u64) -> MembersResponse {
        let members = vec![MemberRecord { id: 1, ..MemberRecord::default() }];
        MembersResponse { cluster_id: id, members, ..Default::default() }
    }

    fn urls(urls: &[&str]) -> Vec<String> {
        urls.iter().map(|url| (*url).to_owned()).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn one_answer_is_enough() {
        let connect = connect(|url| match url {
            "a" => Peer::Silent,
            "b" => Peer::Refuses,
            "c" => Peer::NoUrl,
            "d" => Peer::Answers(Box::default()),
            _ => Peer::Answers(Box::new(cluster(7))),
        });
        let urls = urls(&["a", "b", "c", "d", "e"]);
        assert_eq!(
            when_joining(&urls, &connect, Timeouts::default()).await.expect("an answer"),
            cluster(7)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_joins_prefers_a_confirmed_list_and_then_the_newest() {
        let answer = |applied_index, has_leader| {
            let responder = Some(Responder { has_leader, ..Responder::default() });
            MembersResponse { applied_index, responder, ..cluster(7) }
        };
        let connect = connect(move |url| match url {
            "old" => Peer::Answers(Box::new(answer(1, false))),
            "new" => Peer::Answers(Box::new(answer(3, false))),
            _ => Peer::Answers(Box::new(answer(2, true))),
        });
        for (asked, expected) in [(["old", "new", "confirmed"], 2), (["old", "new", "old"], 3)] {
            let answer = when_joining(&urls(&asked), &connect, Timeouts::default()).await.unwrap();
            assert_eq!(answer.applied_index, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_joins_asks_until_there_is_an_answer() {
        let asked = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&asked);
        let connect = connect(move |_| match counted.fetch_add(1, Ordering::Relaxed) {
            0..3 => Peer::Refuses,
            _ => Peer::Answers(Box::new(cluster(7))),
        });
        let answer =
            when_joining(&urls(&["a"]), &connect, Timeouts::default()).await.expect("an answer");
        assert_eq!((answer, asked.load(Ordering::Relaxed)), (cluster(7), 4));
    }

    #[tokio::test(start_paused = true)]
    async fn one_that_joins_gives_up_and_says_whom_it_asked() {
        let began = Instant::now();
        let connect = connect(|url| if url == "http://a:1" { Peer::Refuses } else { Peer::NoUrl });
        let urls = urls(&["http://a:1", "http://b:1"]);
        let error = when_joining(&urls, &connect, Timeouts::default())
            .await
            .expect_err("nobody answers")
            .to_string();
        assert!(began.elapsed() >= ATTEMPTS_FOR);
        assert!(error.contains("could not retrieve cluster information from the given URLs"));
        assert!(error.contains("http://a:1: ") && error.contains("refused"), "{error}");
        assert!(error.contains("http://b:1 is none"), "{error}");
    }
}
