//! Faults of requests, watchers and leases. [`crate::testing::faults::layer`] carries out the first two.

use std::time::Duration;

use bytes::Bytes;
use tonic::{Code, Status};

use super::table::Action;
use crate::pb::etcdserverpb::{CompactionRequest, CompactionResponse, RangeRequest};
use crate::pb::mvccpb::KeyValue;
use crate::testing::cluster::Cluster;
use crate::testing::error::Error;
use crate::testing::faults::layer::Fault;
use crate::testing::faults::selector::{Selector, escaped};
use crate::testing::members::admin::Admin;

impl Cluster {
    /// Lets requests take effect, and fail with `etcdserver: request timed out` nevertheless.
    ///
    /// Like all faults of requests and watchers, this concerns [`Cluster::endpoints`],
    /// [`Cluster::channel`] and named clients, but not [`Cluster::client`]. If the members are processes,
    /// it concerns only named clients. [`Cluster::heal`] ends it.
    ///
    /// # Errors
    /// [`Error::NoClient`]; [`Error::Invalid`] for an unknown method.
    pub async fn lose_response(&self, requests: Selector) -> Result<(), Error> {
        self.add_fault(Fault::LoseResponse, &Action::LoseResponse(requests.clone()), requests)
    }

    /// Lets requests fail without an effect. The default is the next write, or the next read if etcd
    /// returns this error only to reads.
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`]; [`Error::Invalid`] if etcd never returns it to this method.
    pub async fn fail_request(&self, error: crate::Error, requests: Selector) -> Result<(), Error> {
        let action = Action::FailRequest(error.clone(), requests.clone());
        self.add_fault(Fault::FailRequest(error), &action, requests)
    }

    /// Lets requests reach the member later. They take effect even if their client has given up by then.
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`].
    pub async fn delay_request(&self, delay: Duration, requests: Selector) -> Result<(), Error> {
        let action = Action::DelayRequest(delay, requests.clone());
        self.add_fault(Fault::DelayRequest(delay), &action, requests)
    }

    /// Lets watchers get no events until [`Cluster::heal`], also those that are created meanwhile.
    ///
    /// # Errors
    /// [`Error::NoClient`]; [`Error::Invalid`] if the selector has more than a prefix and a client.
    pub async fn hold_watch(&self, watchers: Selector) -> Result<(), Error> {
        let watchers = of_watchers(watchers)?;
        self.add_fault(Fault::HoldWatch, &Action::HoldWatch(watchers.clone()), watchers)
    }

    /// Lets watchers get their events later, until [`Cluster::heal`].
    ///
    /// # Errors
    /// Those of [`Cluster::hold_watch`].
    pub async fn delay_watch(&self, delay: Duration, watchers: Selector) -> Result<(), Error> {
        let watchers = of_watchers(watchers)?;
        let action = Action::DelayWatch(delay, watchers.clone());
        self.add_fault(Fault::DelayWatch(delay), &action, watchers)
    }

    /// Ends the streams that have such a watcher: with `etcdserver: no leader` if the stream requires a
    /// leader, and otherwise with `etcdserver: server stopped`.
    ///
    /// # Errors
    /// Those of [`Cluster::hold_watch`].
    pub async fn cancel_watch(&self, watchers: Selector) -> Result<(), Error> {
        self.check_client(&watchers)?;
        self.layer.cancel(of_watchers(watchers)?);
        Ok(())
    }

    /// Compacts the store up to its current revision. A held watcher that lacks an earlier revision is
    /// cancelled when its hold ends.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`]; [`Error::Request`].
    pub async fn compact(&self) -> Result<(), Error> {
        let admin = self.admin().await?;
        let compact = async {
            let now = admin.range(RangeRequest { key: "\0".into(), ..Default::default() }).await?;
            let revision = now.header.map_or(0, |header| header.revision);
            let request = CompactionRequest { revision, physical: false };
            match admin.call::<CompactionResponse>("/etcdserverpb.KV/Compact", request).await {
                // Otherwise it was compacted before.
                Err(status) if status.code() != Code::OutOfRange => Err(status),
                _ => Ok(revision),
            }
        };
        self.layer.compacted(compact.await.map_err(|status| Error::request("compact", &status))?);
        Ok(())
    }

    /// Ends a lease as if it had expired. `lease` is a key that has the lease, its ID in hexadecimal or
    /// decimal digits, or `all` for every lease.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`]; [`Error::Request`]; [`Error::NoLease`].
    pub async fn expire_lease(&self, lease: impl Into<Bytes>) -> Result<(), Error> {
        let (lease, admin) = (lease.into(), self.admin().await?);
        let failed = |status| Error::request("expire the lease", &status);
        let ids = leases_named(&admin, &lease).await.map_err(failed)?;
        for id in ids.ok_or_else(|| Error::NoLease(escaped(&lease)))? {
            admin.revoke(id).await.map_err(failed)?;
            self.journal
                .each(|timeline, now| timeline.clients.record_leases(now, now, |one| one != id));
        }
        Ok(())
    }

    /// Waits until a client has sent its first call.
    pub async fn first_request(&self) {
        self.layer.used().await;
    }

    pub(crate) async fn admin(&self) -> Result<Admin, Error> {
        Ok(self.member(self.leader().await?)?.admin().clone())
    }

    fn add_fault(&self, fault: Fault, action: &Action, selector: Selector) -> Result<(), Error> {
        self.check_client(&selector)?;
        self.layer.add(fault, selector, action.to_string()).map_err(Error::Invalid)
    }

    /// Refuses a fault that no request can meet.
    fn check_client(&self, selector: &Selector) -> Result<(), Error> {
        if selector.client.is_some() || self.settings.has_processes() {
            self.clients_named(selector.client.as_deref())?;
        }
        Ok(())
    }
}

fn of_watchers(selector: Selector) -> Result<Selector, Error> {
    match selector {
        Selector { method: None, count: None, parts: None, .. } => Ok(selector),
        _ => Err(Error::Invalid(
            "watchers are selected by prefix and client; leave out the rest".into(),
        )),
    }
}

/// The leases that a key, an ID or `all` means; `None` if it means none.
async fn leases_named(admin: &Admin, name: &Bytes) -> Result<Option<Vec<i64>>, Status> {
    let all = admin.leases().await?;
    let text = String::from_utf8_lossy(name).to_lowercase();
    if text == "all" {
        return Ok(Some(all));
    }
    let found = admin.range(RangeRequest { key: name.clone(), ..Default::default() }).await?;
    let kv =
        found.kvs.into_iter().next().and_then(|kv| <KeyValue as prost::Message>::decode(kv).ok());
    let hexadecimal = i64::from_str_radix(text.trim_start_matches("0x"), 16).ok();
    let mut ids = [kv.map(|kv| kv.lease), hexadecimal, text.parse().ok()].into_iter().flatten();
    Ok(ids.find(|id| all.contains(id)).map(|id| vec![id]))
}
