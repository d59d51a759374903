//! The routes to a peer: its URLs, and the reverse connection that it has offered.
//!
//! A *reverse connection* is a tunnel to the peer through a connection that the peer has opened. A URL is *listed* if
//! it is in the member list. *Calls* are the RPCs beside the stream of raft messages, and use `status.calls`.
//!
//! A link prefers the URLs in the member list. It keeps any other connection that works, to an earlier URL or a
//! reverse one, until one of these URLs works. It makes no new connection to an earlier URL.
//!
//! Calls have a separate channel. That channel reconnects by itself, and can then reach another server that has taken
//! over the address. Such a server rejects each call but keeps the connection open, so the link checks the channel
//! regularly.

use std::collections::VecDeque;
use std::convert::Infallible;

use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tonic::transport::Channel;

use super::{LinkError, LinkState};
use crate::pb::kvorumpb::{Identity, RollingHashesRequest};
use crate::peer::identity::{Caller, Secret};
use crate::peer::reverse::Reverse;
use crate::peer::{
    ACCEPT_TIMEOUT, Client, Contact, ContactKind, PROBE_INTERVAL, REFUSED_BACKOFF, client,
};

/// How a link reaches its peer.
#[derive(Clone, PartialEq, Eq)]
pub(super) enum Route {
    Url(String),
    Reverse,
}

impl Route {
    fn is_among(&self, urls: &[String]) -> bool {
        matches!(self, Route::Url(url) if urls.contains(url))
    }

    /// The name of the route in log messages.
    pub(super) fn name(&self) -> &str {
        match self {
            Route::Url(url) => url,
            Route::Reverse => "(the connection that the peer has opened)",
        }
    }
}

/// A channel on a route.
#[derive(Clone)]
pub(super) struct Connection {
    pub(super) route: Route,
    channel: Channel,
    caller: Caller,
}

impl Connection {
    /// A client for calls of this member, or on behalf of one of its clients.
    pub(super) fn client(&self, on_behalf_of: Option<&Identity>) -> Client {
        client(self.channel.clone(), self.caller.clone().for_client(on_behalf_of))
    }
}

impl LinkState {
    /// The routes for one round of attempts: the listed URLs, beginning with the one that worked last, and then an open
    /// reverse connection. A reverse connection that arrives later waits for the next round. The peer may just have
    /// begun to listen, so its URLs get another attempt first.
    pub(super) fn routes(&self, last_working: Option<&Route>) -> VecDeque<Route> {
        let mut routes: VecDeque<Route> =
            self.urls.borrow().iter().cloned().map(Route::Url).collect();
        let first = routes.iter().position(|route| Some(route) == last_working).unwrap_or(0);
        routes.rotate_left(first);
        if self.status.lock().reverse.as_ref().is_some_and(Reverse::is_open) {
            routes.push_back(Route::Reverse);
        }
        routes
    }

    /// Creates a connection on `route`. Each one has a new channel, so that problems of the previous one do not
    /// persist. A reverse connection is consumed, so the next attempt needs a new offer from the peer.
    pub(super) fn connect(&self, route: &Route) -> Result<Connection, LinkError> {
        let shared = &self.shared;
        let (channel, caller) = match route {
            Route::Url(url) => ((shared.connector)(url)?, shared.caller(self.id)),
            Route::Reverse => {
                let reverse = self.status.lock().reverse.take().ok_or(LinkError::Ended)?;
                // Without authentication, anybody may have offered the connection, and must not learn the proof with
                // which this member authenticates itself. A throwaway key is enough, because the peer needs no proof
                // on a connection that it has opened.
                let caller = Caller::new(shared.identity, &Secret::random(), self.id);
                (reverse.channel, caller.with(shared.directories.clone()))
            }
        };
        Ok(Connection { route: route.clone(), channel, caller })
    }

    /// Waits until the route of `current` is not listed and the peer accepts calls at a listed URL, and returns a
    /// connection to that URL. While `current` is listed, keeps the channel for calls connected to the peer.
    pub(super) async fn find_listed_url(&self, current: &Connection) -> Connection {
        let mut changes = self.urls.subscribe();
        let mut logged = Vec::new();
        loop {
            // Wait until the route of `current` is not listed. The second branch only runs meanwhile, and never ends.
            tokio::select! {
                biased;
                // The sender lives as long as `self`.
                _ = changes.wait_for(|urls| !current.route.is_among(urls)) => {}
                never = self.monitor_call_channel(current) => match never {},
            }
            // The peer may have left this address, so send calls over `current` too. Their own channel could
            // reconnect, and reach another server that has taken over the address.
            self.status.lock().calls = Some(current.clone());
            let urls = changes.borrow().clone();
            for url in &urls {
                match self.try_url(url).await {
                    Ok(connection) => return connection,
                    Err(_) if logged.contains(url) => {}
                    Err(error) => tracing::warn!(
                        peer = self.peer_id_hex(),
                        url,
                        %error,
                        in_use = current.route.name(),
                        "cannot connect to peer at its URL; using another connection while that lasts. Let \
                         the peer listen at this URL, or correct it with `etcdctl member update`"
                    ),
                }
            }
            // All of these URLs have failed and have had their warning, so the next round does not repeat it.
            logged = urls;
            sleep(REFUSED_BACKOFF).await;
        }
    }

    /// Checks the channel for calls periodically, and replaces it if it does not reach the peer. Falls back to
    /// `messages`, the connection of the raft messages, which is known to work.
    async fn monitor_call_channel(&self, messages: &Connection) -> Infallible {
        let mut calls = self.status.lock().calls.clone();
        loop {
            if let Some(calls) = &calls
                && self.check(calls).await.is_ok()
            {
                sleep(PROBE_INTERVAL).await;
                continue;
            }
            // This function runs only while the route is a listed URL, so the route's name is that URL. After a
            // failure, the local `calls` is `None`, and the next iteration tries the URL again.
            calls = self.try_url(messages.route.name()).await.ok();
            self.status.lock().calls = Some(calls.as_ref().unwrap_or(messages).clone());
            sleep(REFUSED_BACKOFF).await;
        }
    }

    /// Connects to `url`, and checks that the peer accepts calls there.
    async fn try_url(&self, url: &str) -> Result<Connection, LinkError> {
        let connection = self.connect(&Route::Url(url.to_owned()))?;
        self.check(&connection).await?;
        Ok(connection)
    }

    /// Checks that the peer accepts calls on this connection.
    async fn check(&self, connection: &Connection) -> Result<(), LinkError> {
        let mut client = connection.client(None);
        let limit = self.shared.timeouts.nested(ACCEPT_TIMEOUT);
        // This call has no effect, and passes the same checks as a stream of messages.
        let call = client.rolling_hashes(RollingHashesRequest::default());
        timeout(limit, call).await.map_err(|_| LinkError::Timeout(limit))??;
        Ok(())
    }

    /// Sends calls on the same route as the raft messages. At a URL, calls get a new channel: the earlier one may be
    /// connected to whoever had the address while the peer was away.
    pub(super) fn route_calls_like(&self, messages: &Connection) {
        let calls = match messages.route {
            Route::Url(_) => self.connect(&messages.route).ok(),
            Route::Reverse => Some(messages.clone()),
        };
        self.status.lock().calls = calls;
    }

    /// Directs calls to a URL in the member list, without checking that the peer responds there. The link uses this
    /// while it has no connection for messages.
    pub(super) fn route_calls_to_listed_url(&self) {
        let urls = self.urls.borrow().clone();
        // Keep the current channel if its URL is listed. Otherwise, use the first valid URL.
        let calls = self.status.lock().calls.clone().filter(|calls| calls.route.is_among(&urls));
        let first = || urls.into_iter().find_map(|url| self.connect(&Route::Url(url)).ok());
        let calls = calls.or_else(first);
        self.status.lock().calls = calls;
    }

    /// Publishes a [`Contact`] that says who responded at the peer's URL, and wakes the server's task that offers
    /// reverse connections and stops second clusters. Does nothing for a reverse connection.
    pub(super) fn publish_contact(&self, connection: &Connection, found: ContactKind) {
        if let Route::Url(_) = connection.route {
            // Nothing is sent on this channel. Clearing or replacing the contact drops the sender, which tells the
            // contact's users that the link has left this connection.
            let (in_use_sender, in_use) = watch::channel(());
            let contact = Contact { peer: self.id, found, client: connection.client(None), in_use };
            self.status.lock().contact = Some((contact, in_use_sender));
            self.shared.new_contact.notify_one();
        }
    }
}
