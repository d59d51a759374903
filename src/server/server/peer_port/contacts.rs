//! Acts on what the links have found at the URLs of the peers ([`Contact`]).
//!
//! The links cannot do this themselves: they outlive the member, and must not keep its state open.

use std::collections::BTreeSet;
use std::convert::Infallible;

use axum::Router;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use kvorum_member::engine::Engine;
use kvorum_member::error::status::status;
use kvorum_member::pb::kvorumpb::MembersRequest;
use kvorum_member::peer::{Client, Contact, ContactKind, REFUSED_BACKOFF};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::reverse;

/// Runs until the future is dropped. Each contact has one action at a time, which is repeated while the contact
/// lasts. `router` is that of the peer port.
pub(in crate::server) async fn follow(engine: &Engine, router: &Router) -> Infallible {
    let (mut running, mut actions) = (BTreeSet::new(), FuturesUnordered::new());
    loop {
        for contact in engine.peers().contacts() {
            let key = (contact.peer, contact.found);
            if running.insert(key) {
                actions.push(async move {
                    act(engine, router, contact).await;
                    key
                });
            }
        }
        tokio::select! {
            () = engine.peers().next_contact() => {}
            Some(key) = actions.next() => {
                running.remove(&key);
            }
        }
    }
}

async fn act(engine: &Engine, router: &Router, contact: Contact) {
    let Contact { peer, found, client, mut in_use } = contact;
    let ended = match found {
        ContactKind::Member => tokio::select! {
            ended = offer_reverse(engine, router, peer, client) => ended,
            // The server at the other end counts as the peer only while the link uses this connection.
            _ = in_use.changed() => return,
        },
        ContactKind::OtherDirectory => announce_leader(engine, client).await,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, peer = format!("{peer:x}"), "a call to a peer has failed");
    }
    sleep(REFUSED_BACKOFF).await;
}

/// A joining member gets its data only at its URLs. After a first start at a wrong address, it can therefore start
/// again with an empty directory.
async fn offer_reverse(
    engine: &Engine,
    router: &Router,
    peer: u64,
    client: Client,
) -> Result<(), Status> {
    engine.joined().await.map_err(status)?;
    reverse::offer(peer, client, router.clone()).await
}

/// Lets a peer that has created a second cluster stop. The known leader is not enough for that: it may be the
/// process that the peer has just replaced.
async fn announce_leader(engine: &Engine, mut client: Client) -> Result<(), Status> {
    engine.linearizable_barrier().await.map_err(status)?;
    let call = client.members(MembersRequest { has_leader: true, ..MembersRequest::default() });
    let answer = timeout(engine.request_timeout(), call).await;
    answer.map_err(|elapsed| Status::deadline_exceeded(elapsed.to_string()))?.map(drop)
}
