//! Named clients of a test cluster, and the faults between them and the members.
//!
//! ```text
//! client ──▶ its endpoint for m1 ── `network` ──▶ m1
//! ```
//!
//! An endpoint passes bytes on, so TLS reaches the member unchanged.

use std::io;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kvorum_member::os::listening::Listening;
use kvorum_member::os::same_user::{Ancestor, SameUser};
use kvorum_member::os::task;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{sleep, timeout};

use super::Cluster;
use crate::error::Error;
use crate::faults::named_clients::{Names, UNNAMED};
use crate::faults::network::{ClientRules, Network};
use crate::members::Member;
use crate::members::port::Port;
use crate::state::State;
use crate::trace::Event;
use crate::trace::journal::Journal;
use crate::trace::seen::Seen;
use crate::wait::POLL_INTERVAL;

/// The most named clients of a cluster. Each one has a port for each member.
const CLIENTS_MAX: usize = 100;
const NAME_BYTES_MAX: usize = 40;

/// The connections that wait until an endpoint accepts them.
const BACKLOG: u32 = 1024;
/// The time between two looks of an endpoint at the state of its member.
const STATE_INTERVAL: Duration = Duration::from_millis(10);

/// A member can read the last requests of a connection after its end. They are still the client's.
const CLAIM_AFTER_END: Duration = Duration::from_secs(2);

/// Means every named client.
const ALL: &str = "all";

impl Cluster {
    /// Returns endpoints for one client, so that faults can be for this client only. The member lists
    /// that it reads have these endpoints. A second call with the name returns the same ones.
    ///
    /// # Errors
    /// [`Error::Invalid`] unless the name has letters, digits, `-`, `_` and `.`; [`Error::Io`].
    pub async fn add_client(&self, name: &str) -> Result<Vec<String>, Error> {
        self.add_client_on(name, &[]).await
    }

    /// [`Cluster::add_client`] with these ports for the first members, such as 2379, instead of free ones.
    ///
    /// # Errors
    /// Those of [`Cluster::add_client`].
    pub async fn add_client_on(&self, name: &str, ports: &[u16]) -> Result<Vec<String>, Error> {
        self.add_client_for(Ancestor::Own, name, ports).await
    }

    /// [`Cluster::add_client_on`] for a service that descends from `ancestor`, and may run as another user.
    pub(super) async fn add_client_for(
        &self,
        ancestor: Ancestor,
        name: &str,
        ports: &[u16],
    ) -> Result<Vec<String>, Error> {
        let name = name.to_lowercase();
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len())
            || !name.bytes().all(is_valid)
            || [ALL, UNNAMED].contains(&&*name)
        {
            return Err(Error::Invalid(format!(
                "{name:?} cannot be the name of a client; use up to {NAME_BYTES_MAX} letters, digits, \
                 -, _ and ., but not {ALL} or {UNNAMED}"
            )));
        }
        let _change = self.changes.lock().await;
        let (name, known) = (Arc::from(name), self.names.all());
        if !known.contains(&name) {
            if known.len() >= CLIENTS_MAX {
                let text =
                    format!("a cluster has at most {CLIENTS_MAX} named clients; use one again");
                return Err(Error::Invalid(text));
            }
            for member in self.all() {
                self.open_endpoint(
                    &name,
                    &member,
                    ports.get(member.index()).copied().unwrap_or(0),
                    ancestor,
                )?;
            }
        }
        let members = self.all();
        let present = members.iter().filter(|member| member.state() != State::Removed);
        Ok(present.filter_map(|member| self.names.endpoint(&name, member.name())).collect())
    }

    /// Lets nothing pass between a named client, or `all` of them, and the members, until
    /// [`Cluster::heal`]. Its connections stay open.
    ///
    /// # Errors
    /// [`Error::NoClient`].
    pub async fn isolate_client(&self, name: &str) -> Result<(), Error> {
        self.change_clients(name, |rules| rules.is_isolated = true)
    }

    /// Delays what a named client, or `all` of them, sends and gets. Zero ends the delay.
    ///
    /// # Errors
    /// [`Error::NoClient`].
    pub async fn delay_client(&self, name: &str, delay: Duration) -> Result<(), Error> {
        self.change_clients(name, |rules| rules.delay = delay)
    }

    /// Breaks the connections of a named client, or of `all` of them. It can connect again.
    ///
    /// # Errors
    /// [`Error::NoClient`].
    pub async fn drop_connections(&self, name: &str) -> Result<(), Error> {
        self.change_clients(name, |rules| rules.drops += 1)
    }

    fn change_clients(&self, name: &str, change: impl Fn(&mut ClientRules)) -> Result<(), Error> {
        let names =
            self.clients_named(Some(name).filter(|name| !name.eq_ignore_ascii_case(ALL)))?;
        self.network.change(|rules| {
            names.into_iter().for_each(|name| change(rules.clients.entry(name).or_default()));
        });
        Ok(())
    }

    /// The client with this name, or all named ones. There is at least one.
    pub(crate) fn clients_named(&self, name: Option<&str>) -> Result<Vec<Arc<str>>, Error> {
        let mut names = self.names.all();
        let known = if names.is_empty() { "none".to_owned() } else { names.join(", ") };
        names.retain(|known| name.is_none_or(|name| name.eq_ignore_ascii_case(known)));
        if names.is_empty() {
            return Err(Error::NoClient { name: name.unwrap_or(ALL).to_owned(), known });
        }
        Ok(names)
    }

    /// Opens an endpoint of each named client for a new member.
    pub(super) fn open_endpoints(&self, member: &Arc<dyn Member>) -> Result<(), Error> {
        let endpoints = Vec::from_iter(self.endpoints.lock().iter().filter_map(Weak::upgrade));
        for client in self.names.all() {
            let earlier = endpoints.iter().find(|endpoint| endpoint.client == client);
            let ancestor = earlier.map_or(Ancestor::Own, |endpoint| endpoint.ancestor);
            self.open_endpoint(&client, member, 0, ancestor)?;
        }
        Ok(())
    }

    /// Opens the endpoint of a client for a member. It ends with the cluster's runtime.
    fn open_endpoint(
        &self,
        client: &Arc<str>,
        member: &Arc<dyn Member>,
        own_port: u16,
        ancestor: Ancestor,
    ) -> Result<(), Error> {
        let _runtime = self.runtime.handle().enter();
        let open = || {
            let url = member.layer_url();
            let target = url.host().zip(url.port()).filter(|_| !url.scheme().is_unix());
            let (host, port) =
                target.ok_or_else(|| io::Error::other("the member has no TCP port"))?;
            let endpoint = Arc::new(Endpoint {
                client: Arc::clone(client),
                member: Arc::clone(member),
                target: (host.to_owned(), port),
                port: Port::reserve_given(own_port)?,
                ancestor,
                is_closed: AtomicBool::new(false),
                is_used: AtomicBool::new(false),
                names: self.names.clone(),
                network: self.network.clone(),
                journal: self.journal.clone(),
            });
            let scheme = if url.scheme().is_tls() { "https" } else { "http" };
            let listener = endpoint.listen()?;
            let address = listener.local_addr()?;
            let same_user =
                if own_port == 0 { SameUser::of_listener(address, ancestor) } else { None };
            self.names.add(client, member.name(), format!("{scheme}://{address}"));
            self.endpoints.lock().push(Arc::downgrade(&endpoint));
            task::spawn(endpoint.serve(listener, same_user));
            Ok(())
        };
        open().map_err(|error: io::Error| {
            let next = match error.kind() {
                io::ErrorKind::AddrInUse if own_port != 0 => {
                    "stop the program that uses the port, or choose another one with --client-ports"
                }
                io::ErrorKind::PermissionDenied if own_port != 0 => {
                    "choose a port above 1023 with --client-ports"
                }
                _ => "check the limit of open files, and that the first client URL has a port",
            };
            Error::Io { what: "open an endpoint for the client", error, next }
        })
    }

    /// The named clients that are likely to connect to this member: they have done so before, or have not connected
    /// at all. The system refuses connections to a member that is down, so nobody can see whether they try.
    pub(super) fn callers_of(&self, member: usize) -> Vec<Arc<str>> {
        let endpoints = Vec::from_iter(self.endpoints.lock().iter().filter_map(Weak::upgrade));
        let has_connected = |client: &Arc<str>| {
            endpoints.iter().any(|one| one.client == *client && one.is_used.load(SeqCst))
        };
        let likely = endpoints.iter().filter(|one| {
            one.member.index() == member
                && (one.is_used.load(SeqCst) || !has_connected(&one.client))
        });
        likely.map(|one| Arc::clone(&one.client)).collect()
    }

    /// Whether all endpoints for a member listen.
    pub(crate) fn has_open_endpoints(&self, member: usize) -> bool {
        let endpoints = self.endpoints.lock();
        let mut closed =
            endpoints.iter().filter_map(Weak::upgrade).filter(|one| one.is_closed.load(SeqCst));
        closed.all(|one| one.member.index() != member)
    }
}

/// Where one client reaches one member. It refuses connections while the member is down.
pub(crate) struct Endpoint {
    client: Arc<str>,
    member: Arc<dyn Member>,
    /// The member's host and port.
    target: (String, u16),
    port: Port,
    ancestor: Ancestor,
    is_closed: AtomicBool,
    /// Whether its client has ever connected.
    is_used: AtomicBool,
    names: Names,
    network: Network,
    journal: Journal,
}

impl Endpoint {
    fn listen(&self) -> io::Result<Listening<TcpListener>> {
        let socket = TcpSocket::new_v4()?;
        socket.set_reuseport(true)?;
        socket.set_reuseaddr(true)?;
        socket.bind((Ipv4Addr::LOCALHOST, self.port.number).into())?;
        Ok(Listening::Exclusive(socket.listen(BACKLOG)?))
    }

    async fn serve(self: Arc<Self>, listener: Listening<TcpListener>, same_user: Option<SameUser>) {
        let mut listener = Some(listener);
        loop {
            if let Some(open) = &listener
                && let Ok(accepted) = timeout(STATE_INTERVAL, open.accept()).await
            {
                match accepted {
                    Ok((caller, from)) => match same_user.as_ref().map(|only| only.check(from)) {
                        Some(Err(refusal)) => self.journal.refused(refusal),
                        _ => drop(task::spawn(Arc::clone(&self).carry(caller))),
                    },
                    // There are too many open files, or the caller has hung up.
                    Err(_) => sleep(POLL_INTERVAL).await,
                }
            }
            // Before the look at the member, so that a restart that ends meanwhile waits for the listener.
            self.is_closed.store(true, SeqCst);
            listener = if self.member.is_listening() {
                listener.or_else(|| self.listen().ok())
            } else {
                None
            };
            self.is_closed.store(listener.is_none(), SeqCst);
            if listener.is_none() {
                sleep(STATE_INTERVAL).await;
            }
        }
    }

    fn record(&self, seen: Seen) {
        let (name, member) = (Arc::clone(&self.client), self.member.index());
        self.journal.write(&Event::Client { name, member, library: None, seen });
    }

    /// Carries a connection until it ends.
    async fn carry(self: Arc<Self>, caller: TcpStream) -> io::Result<()> {
        let callee = TcpStream::connect(self.target.clone()).await?;
        // All delays are caused by `network`.
        caller.set_nodelay(true)?;
        callee.set_nodelay(true)?;
        let addresses = (callee.local_addr()?, callee.peer_addr()?);
        let _claim = self.names.claim(addresses, Arc::clone(&self.client));
        self.is_used.store(true, SeqCst);
        self.names.count(&self.client, 1);
        self.record(Seen::Connected);
        self.network.join_client(Arc::clone(&self.client), caller, callee).await;
        self.record(Seen::Disconnected);
        self.names.count(&self.client, -1);
        while self.member.state() == State::Paused {
            sleep(CLAIM_AFTER_END).await;
        }
        sleep(CLAIM_AFTER_END).await;
        Ok(())
    }
}
