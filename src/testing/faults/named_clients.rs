//! The named clients of a test cluster: their endpoints, and which connections are theirs.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::Mutex;

pub(crate) use crate::trace::UNNAMED;

/// The addresses of a connection to a member: its source and its destination.
pub(crate) type Addresses = (SocketAddr, SocketAddr);

/// See the module documentation. Clones are the same.
#[derive(Clone, Default)]
pub(crate) struct Names(Arc<Mutex<Known>>);

/// By the names of the members.
type Endpoints = BTreeMap<String, String>;

#[derive(Default)]
struct Known {
    /// The name of each client, and its endpoints.
    clients: Vec<(Arc<str>, Endpoints)>,
    /// By the ports. An address can look different to both ends.
    connections: BTreeMap<(u16, u16), Arc<str>>,
    /// The number of connections that each client has open.
    open: BTreeMap<Arc<str>, isize>,
}

/// Lets a connection belong to a client until this is dropped.
pub(crate) struct Claim(Names, (u16, u16));

impl Names {
    /// The names, in the order in which they were added.
    pub(crate) fn all(&self) -> Vec<Arc<str>> {
        self.0.lock().clients.iter().map(|(name, _)| Arc::clone(name)).collect()
    }

    /// Adds the endpoint of a client for a member, and the client if it is new.
    pub(crate) fn add(&self, client: &Arc<str>, member: &str, endpoint: String) {
        let (clients, entry) = (&mut self.0.lock().clients, (member.to_owned(), endpoint));
        match clients.iter_mut().find(|(name, _)| name == client) {
            Some((_, endpoints)) => endpoints.extend([entry]),
            None => clients.push((Arc::clone(client), [entry].into())),
        }
    }

    /// Where a client reaches a member.
    pub(crate) fn endpoint(&self, client: &str, member: &str) -> Option<String> {
        let known = self.0.lock();
        let (_, endpoints) = known.clients.iter().find(|(name, _)| **name == *client)?;
        endpoints.get(member).cloned()
    }

    pub(crate) fn claim(&self, (from, to): Addresses, client: Arc<str>) -> Claim {
        let ports = (from.port(), to.port());
        self.0.lock().connections.insert(ports, client);
        Claim(self.clone(), ports)
    }

    /// Counts a connection that opens (1) or closes (-1).
    pub(crate) fn count(&self, client: &Arc<str>, change: isize) {
        *self.0.lock().open.entry(Arc::clone(client)).or_default() += change;
    }

    /// The clients that have an open connection.
    pub(crate) fn connected(&self) -> Vec<Arc<str>> {
        let known = self.0.lock();
        known
            .open
            .iter()
            .filter(|(_, count)| **count > 0)
            .map(|(name, _)| Arc::clone(name))
            .collect()
    }

    /// The client of a connection.
    pub(crate) fn of(&self, addresses: Option<Addresses>) -> Arc<str> {
        let ports = addresses.map(|(from, to)| (from.port(), to.port()));
        let name = ports.and_then(|ports| self.0.lock().connections.get(&ports).cloned());
        name.unwrap_or_else(|| UNNAMED.into())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        self.0.0.lock().connections.remove(&self.1);
    }
}
