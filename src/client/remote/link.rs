//! The connections to one server.
//!
//! Calls, watches and renewals have a connection each, which is made when it is first needed. On a shared
//! one, a renewal would wait behind megabytes of watch data, and two streams would count against the
//! server's limit for the calls.

use tonic::transport::Channel;

use super::methods::{KEEP_ALIVE, WATCH};
use crate::peer::BadUrl;
use crate::tls::client::ClientTls;
use crate::transport::connector::{Dial, lazy_connector};
use crate::transport::counted::ReceivedBytes;

/// See the module documentation.
#[derive(Debug, Clone)]
pub struct Link {
    calls: Channel,
    watches: Channel,
    renewals: Channel,
    watch_bytes: ReceivedBytes,
    other_bytes: ReceivedBytes,
}

impl Link {
    /// Does not connect yet. Call it within a tokio runtime.
    ///
    /// # Errors
    /// The URL is invalid, or it needs `tls`.
    pub fn new(url: &str, dial: Dial, tls: Option<ClientTls>) -> Result<Link, BadUrl> {
        // etcd closes a connection that is pinged while it has no stream.
        let dial = Dial { pings_while_idle: false, ..dial };
        let channel = |received: &ReceivedBytes| {
            let tls = tls.clone();
            lazy_connector(dial, Some(received.wire()), move || tls.clone())(url)
        };
        let watch_bytes = ReceivedBytes::default();
        let other_bytes = ReceivedBytes::default();
        Ok(Link {
            calls: channel(&other_bytes)?,
            watches: channel(&watch_bytes)?,
            renewals: channel(&other_bytes)?,
            watch_bytes,
            other_bytes,
        })
    }

    /// Sends everything over one channel, and counts no bytes.
    pub(super) fn over(channel: Channel) -> Link {
        Link {
            calls: channel.clone(),
            watches: channel.clone(),
            renewals: channel,
            watch_bytes: ReceivedBytes::default(),
            other_bytes: ReceivedBytes::default(),
        }
    }

    pub(super) fn channel_for(&self, method: &str) -> &Channel {
        match method {
            WATCH => &self.watches,
            KEEP_ALIVE => &self.renewals,
            _ => &self.calls,
        }
    }

    /// The bytes that have arrived on all its connections.
    pub(super) fn received_bytes(&self) -> u64 {
        self.watch_bytes.get() + self.other_bytes.get()
    }

    /// The bytes that have arrived for watches.
    pub(super) fn received_watch_bytes(&self) -> u64 {
        self.watch_bytes.get()
    }
}
