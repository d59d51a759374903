//! Faults of requests, watchers and leases. [`crate::faults::layer`] carries out the first two.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_member::pb::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use kvorum_member::pb::mvccpb::KeyValue;
use kvorum_member::pb::rpc;
use tokio::sync::oneshot;
use tonic::Status;

use crate::actions::Action;
use crate::actions::selector::{Selector, escaped};
use crate::cluster::Cluster;
use crate::error::Error;
use crate::faults::layer::{Fault, quietly};
use crate::members::admin::Admin;
use crate::saved_state::IDENTITY_LEASE;
use crate::wait::until;

/// How long `compact-watch` waits for events that a watcher lacks.
const EVENTS_MAX: Duration = Duration::from_secs(5);
const EVENTS_INTERVAL: Duration = Duration::from_millis(20);
/// How long `cancel-watch` waits until watchers are back, and then until their clients know that.
const RESUME_MAX: Duration = Duration::from_secs(8);
const RESUMED_FOR: Duration = Duration::from_millis(300);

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
    pub async fn fail_request(
        &self,
        error: kvorum_member::error::Error,
        requests: Selector,
    ) -> Result<(), Error> {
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

    /// Lets puts, deletes and transactions fail with `etcdserver: request timed out`, and applies them later: after
    /// the next other write to one of their keys, after 5 seconds, or with [`Cluster::quiet`].
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`].
    pub async fn late_write(&self, requests: Selector) -> Result<(), Error> {
        self.add_fault(Fault::LateWrite, &Action::LateWrite(requests.clone()), requests)
    }

    /// Lets requests take effect, and answers nothing, so that their clients meet their own deadlines. After 7 seconds,
    /// as in etcd, a request fails with `etcdserver: request timed out`.
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`].
    pub async fn hold_response(&self, requests: Selector) -> Result<(), Error> {
        self.add_fault(Fault::HoldResponse, &Action::HoldResponse(requests.clone()), requests)
    }

    /// Lets reads fail with `etcdserver: leader changed`, and also each repetition that follows within a second, for
    /// up to 6 seconds. Go's client hides a single failure. The other reads of the client work.
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`].
    pub async fn fail_read(&self, requests: Selector) -> Result<(), Error> {
        self.add_fault(Fault::FailRead, &Action::FailRead(requests.clone()), requests)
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
    /// leader, and otherwise with `etcdserver: server stopped`. With a count, it does so again when watchers
    /// are back, if that takes less than 8 seconds.
    ///
    /// # Errors
    /// Those of [`Cluster::hold_watch`].
    pub async fn cancel_watch(&self, watchers: Selector) -> Result<(), Error> {
        self.check_client(&watchers)?;
        let (action, count) = (Action::CancelWatch(watchers.clone()), watchers.count);
        let watchers = of_watchers(Selector { count: None, ..watchers })?;
        self.unmet.reader().add_of_method(&action);
        for left in (0..count.unwrap_or(1)).rev() {
            let (before, _) = self.layer.watchers();
            self.layer.cancel(watchers.clone(), &action);
            let are_back = || (self.layer.watchers().0 > before).then_some(());
            if left == 0 || until(RESUME_MAX, are_back).await.is_none() {
                break;
            }
            tokio::time::sleep(RESUMED_FOR).await;
        }
        Ok(())
    }

    /// Lets a compaction pass watchers. It holds them until one lacks an event before the current revision,
    /// compacts, and ends all holds of watchers. After 5 seconds without such an event it ends their streams
    /// instead, so that they resume at their old revisions.
    ///
    /// # Errors
    /// Those of [`Cluster::hold_watch`] and [`Cluster::compact`].
    pub async fn compact_watch(&self, watchers: Selector) -> Result<(), Error> {
        let (watchers, admin) = (of_watchers(watchers)?, self.admin().await?);
        let action = Action::CompactWatch(watchers.clone());
        self.add_fault(Fault::HoldWatch, &action, watchers.clone())?;
        let began = Instant::now();
        let passes = loop {
            let held = self.layer.rules.borrow().find(&action);
            match held {
                // `heal` has ended it.
                None => return Ok(()),
                Some(Some(first)) if admin.revision().await.is_ok_and(|now| now > first) => {
                    break true;
                }
                _ if began.elapsed() > EVENTS_MAX => break false,
                _ => tokio::time::sleep(EVENTS_INTERVAL).await,
            }
        };
        let compacted = self.compact().await;
        if !passes {
            self.layer.cancel(watchers, &action);
        }
        self.layer.change(|rules| rules.end_holds());
        compacted
    }

    /// Compacts the store up to its current revision. A held watcher that lacks an earlier revision is
    /// cancelled when its hold ends.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`]; [`Error::Request`].
    pub async fn compact(&self) -> Result<(), Error> {
        let admin = self.admin().await?;
        let compact = async { admin.compact(admin.revision().await?).await };
        self.layer.compacted(compact.await.map_err(|status| Error::request("compact", &status))?);
        Ok(())
    }

    /// Puts and deletes the key `kvorum-test-cluster/revision`. A compaction can then pass the last event of a watcher.
    ///
    /// # Errors
    /// Those of [`Cluster::compact`].
    pub async fn advance_revision(&self) -> Result<(), Error> {
        let (admin, key) =
            (self.admin().await?, Bytes::from_static(b"kvorum-test-cluster/revision"));
        let written = async {
            admin.call(rpc::PUT, PutRequest { key: key.clone(), ..Default::default() }).await?;
            admin
                .call(rpc::DELETE_RANGE, DeleteRangeRequest { key, ..Default::default() })
                .await
                .map(drop)
        };
        written.await.map_err(|status| Error::request("advance the revision", &status))
    }

    /// Lets whoever waits in [`Cluster::restart_request`] restart the program under test.
    pub(super) async fn restart_command(&self) -> Result<(), Error> {
        let (held, done) = oneshot::channel();
        let asked = self.command.lock().take().and_then(|command| command.send(held).ok());
        asked.ok_or(Error::Nobody("there is no command to restart; use `kvorum run`"))?;
        self.layer.met(&Action::RestartCommand, "the command".to_owned(), None);
        let _ = done.await;
        Ok(())
    }

    /// Waits for the action `restart-command`. It ends when the result is dropped.
    #[doc(hidden)]
    pub async fn restart_request(&self) -> impl Sized + use<> {
        let (sender, request) = oneshot::channel();
        *self.command.lock() = Some(sender);
        request.await
    }

    /// Revokes a lease that has time left. With etcd, only an operator can cause that, and programs may rely on
    /// it; see [`Cluster::hold_renewals`]. `lease` is a key that has the lease, its ID in hexadecimal or decimal
    /// digits, `one` for one with the shortest TTL, if possible that of a lock's holder, or `all`.
    ///
    /// # Errors
    /// Those of [`Cluster::leader`]; [`Error::Request`]; [`Error::NoLease`].
    pub async fn expire_lease(&self, lease: impl Into<Bytes>) -> Result<(), Error> {
        let (lease, admin) = (lease.into(), self.admin().await?);
        let action = Action::ExpireLease(lease.clone());
        let ids = self.leases_named(&admin, &lease).await?;
        self.unmet.reader().add_of_method(&action);
        for id in ids {
            self.layer.met(&action, format!("lease {id:x}"), None);
            admin.revoke(id).await.map_err(|status| Error::request("expire the lease", &status))?;
            self.layer.expired(&[id]);
        }
        Ok(())
    }

    /// Answers no renewal of a lease until it has expired, or until [`Cluster::heal`]. Later renewals in the same
    /// stream wait too. `lease` is as in [`Cluster::expire_lease`].
    ///
    /// # Errors
    /// Those of [`Cluster::expire_lease`] and [`Cluster::lose_response`].
    pub async fn hold_renewals(&self, lease: impl Into<Bytes>) -> Result<(), Error> {
        self.check_client(&Selector::default())?;
        let lease = lease.into();
        let ids = self.leases_named(&self.admin().await?, &lease).await?;
        let action = Arc::new(Action::HoldRenewals(lease));
        self.unmet.reader().add_of_method(&action);
        quietly(&self.layer.leases, |leases| {
            ids.into_iter().for_each(|id| leases.hold(id, &action))
        });
        Ok(())
    }

    /// Lets the tokens of all logins so far expire. A stream that is open goes on.
    ///
    /// # Errors
    /// Those of [`Cluster::lose_response`].
    pub async fn expire_tokens(&self) -> Result<(), Error> {
        self.check_client(&Selector::default())?;
        self.unmet.reader().add_of_method(&Action::ExpireTokens);
        let mut tokens = self.layer.tokens.lock();
        tokens.expired = tokens.last;
        Ok(())
    }

    /// The leases that a key, an ID, `one` or `all` means.
    async fn leases_named(&self, admin: &Admin, name: &Bytes) -> Result<Vec<i64>, Error> {
        let failed = |status: Status| Error::request("find the lease", &status);
        let mut all = admin.leases().await.map_err(failed)?;
        all.retain(|id| *id != IDENTITY_LEASE);
        let text = String::from_utf8_lossy(name).to_lowercase();
        if text == "all" {
            return Ok(all);
        }
        let found = admin.range(RangeRequest { key: name.clone(), ..Default::default() }).await;
        let kv = found.map_err(failed)?.kvs.into_iter().next();
        let kv = kv.and_then(|kv| <KeyValue as prost::Message>::decode(kv).ok());
        let hexadecimal = i64::from_str_radix(text.trim_start_matches("0x"), 16).ok();
        let mut ids = [kv.map(|kv| kv.lease), hexadecimal, text.parse().ok()].into_iter().flatten();
        match ids.find(|id| all.contains(id)) {
            None if text == "one" => {
                Ok(Vec::from_iter(self.layer.leases.borrow().one().map(|(id, _)| id)))
            }
            found => found.map(|id| vec![id]).ok_or_else(|| Error::NoLease(escaped(name))),
        }
    }

    /// Waits until a client has sent its first call.
    pub async fn first_request(&self) {
        self.layer.used().await;
    }

    fn add_fault(&self, fault: Fault, action: &Action, selector: Selector) -> Result<(), Error> {
        self.check_client(&selector)?;
        // This comes first, because a request can meet the fault at once.
        self.unmet.reader().add_of_method(action);
        let added = self.layer.change(|rules| rules.add(fault, selector, action));
        if added.is_err() {
            self.unmet.reader().remove(action);
        }
        added.map_err(Error::Invalid)
    }

    /// Refuses a fault that no request can meet.
    fn check_client(&self, selector: &Selector) -> Result<(), Error> {
        selector.clients.iter().try_for_each(|name| self.clients_named(Some(name)).map(drop))?;
        if self.settings.has_processes() {
            self.clients_named(None)?;
        }
        Ok(())
    }
}

fn of_watchers(selector: Selector) -> Result<Selector, Error> {
    match selector {
        Selector { count: None, parts: None, .. } if selector.methods.is_empty() => Ok(selector),
        _ => Err(Error::Invalid(
            "watchers are selected by prefix and client; leave out the rest".into(),
        )),
    }
}
