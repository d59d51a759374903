//! The network between the members of a test cluster, and between them and named clients.
//!
//! Each connection between members passes a task of this module, which holds or delays what one
//! member sends to the other. Members in this process connect through [`Network::wire`], others through
//! a proxy that calls [`Network::join`]. As in a real network, a cut closes no connection: what was sent
//! before arrives after the cut ends, unless the members have given up the connection by then.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kvorum_member::os::faults::Gate;
use kvorum_member::os::task;
use kvorum_server::transport::connector::Wire;
use kvorum_server::transport::listener::Io;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, duplex, split};
use tokio::sync::{mpsc, watch};

/// Bytes that are read at once.
const CHUNK_BYTES: usize = 64 * 1024;
/// Maximum number of chunks on their way in one direction of a connection. Then the sender waits.
const CHUNKS_MAX: usize = 64;

/// The rules for all connections between members. Clones share them.
#[derive(Clone)]
pub(crate) struct Network {
    rules: watch::Sender<Rules>,
    /// The index of the member that listens for peers on a port.
    ports: Arc<Mutex<BTreeMap<u16, usize>>>,
}

/// Members are identified by their indexes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Rules {
    /// Senders and receivers between whom nothing passes.
    pub(crate) cuts: BTreeSet<(usize, usize)>,
    /// Members that neither send nor receive.
    pub(crate) paused: BTreeSet<usize>,
    /// Delays of all that these members send and receive.
    pub(crate) delays: BTreeMap<usize, Duration>,
    /// Until when nothing passes between any members.
    pub(crate) silent_until: Option<Instant>,
    /// The rules between named clients and all members. No other rule concerns clients.
    pub(crate) clients: BTreeMap<Arc<str>, ClientRules>,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ClientRules {
    pub(crate) is_isolated: bool,
    pub(crate) delay: Duration,
    /// Connections break when this number changes.
    pub(crate) drops: u64,
}

impl ClientRules {
    /// The faults in words.
    pub(crate) fn texts(self) -> Vec<String> {
        let isolated = self.is_isolated.then(|| "isolated".to_owned());
        let delayed = (!self.delay.is_zero()).then(|| format!("delayed by {:?}", self.delay));
        isolated.into_iter().chain(delayed).collect()
    }
}

impl Rules {
    /// Cuts the member `new` off from the same members as `of`.
    pub(crate) fn copy_cuts(&mut self, of: usize, new: usize) {
        let replace = |member| if member == of { new } else { member };
        let copies: Vec<_> =
            self.cuts.iter().map(|&(from, to)| (replace(from), replace(to))).collect();
        self.cuts.extend(copies);
    }

    /// How long nothing passes between any members.
    pub(crate) fn silence(&self) -> Duration {
        self.silent_until
            .map_or(Duration::ZERO, |end| end.saturating_duration_since(Instant::now()))
    }

    fn of(&self, client: &str) -> ClientRules {
        self.clients.get(client).copied().unwrap_or_default()
    }

    fn is_open(&self, from: usize, to: usize) -> bool {
        let is_paused = self.paused.contains(&from) || self.paused.contains(&to);
        !is_paused && !self.cuts.contains(&(from, to))
    }

    fn delay(&self, from: usize, to: usize) -> Duration {
        let of = |member| self.delays.get(&member).copied().unwrap_or_default();
        of(from).saturating_add(of(to))
    }
}

impl Network {
    pub(crate) fn new() -> Network {
        Network { rules: watch::Sender::new(Rules::default()), ports: Arc::default() }
    }

    /// Names the member that listens for peers on this port.
    pub(crate) fn add(&self, port: u16, member: usize) {
        self.ports.lock().insert(port, member);
    }

    /// Changes the rules, at once for everything that has not arrived yet.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Rules) -> T) {
        self.rules.send_modify(|rules| {
            change(rules);
        });
    }

    /// The rules as they are now.
    pub(crate) fn rules(&self) -> Rules {
        self.rules.borrow().clone()
    }

    /// Whether what two members send to each other arrives, and earlier than after `delay`.
    pub(crate) fn connects(&self, one: usize, other: usize, delay: Duration) -> bool {
        let rules = self.rules.borrow();
        let arrives = |from, to| rules.is_open(from, to) && rules.delay(from, to) < delay;
        arrives(one, other) && arrives(other, one)
    }

    /// Leads the connections that a member makes to its peers through this network. They break when
    /// the member's `gate` is closed.
    pub(crate) fn wire(&self, from: usize, gate: Gate) -> Wire {
        let network = self.clone();
        Arc::new(move |url, connecting| {
            let port = url::Url::parse(url).ok().and_then(|url| url.port());
            let to = port.and_then(|port| network.ports.lock().get(&port).copied());
            let Some(to) = to else { return connecting };
            let (mut out, back) = (network.way(from, to), network.way(to, from));
            let gate = gate.clone();
            Box::pin(async move {
                out.pass(Instant::now()).await;
                let far = connecting.await?;
                let (near, ours) = duplex(CHUNK_BYTES);
                task::spawn(relay(ours, far, out, back, gate));
                let near: Box<dyn Io> = Box::new(near);
                Ok(near)
            })
        })
    }

    /// Waits until a connection that `from` opens now reaches `to`.
    pub(crate) async fn reach(&self, from: usize, to: usize) {
        self.way(from, to).pass(Instant::now()).await;
    }

    /// Carries a connection that `from` has opened to `to`, until it ends.
    pub(crate) async fn join(
        &self,
        from: usize,
        to: usize,
        near: impl Io + 'static,
        far: impl Io + 'static,
    ) {
        let (out, back) = (self.way(from, to), self.way(to, from));
        relay(near, Box::new(far), out, back, Gate::default()).await;
    }

    /// Carries a connection of a named client to a member, until it ends or is dropped.
    pub(crate) async fn join_client(
        &self,
        client: Arc<str>,
        near: impl Io + 'static,
        far: impl Io + 'static,
    ) {
        let way = || Way { ends: Ends::Client(Arc::clone(&client)), rules: self.rules.subscribe() };
        let mut rules = self.rules.subscribe();
        let drops = rules.borrow().of(&client).drops;
        tokio::select! {
            biased;
            _ = rules.wait_for(|rules| rules.of(&client).drops != drops) => {}
            () = relay(near, Box::new(far), way(), way(), Gate::default()) => {}
        }
    }

    fn way(&self, from: usize, to: usize) -> Way {
        Way { ends: Ends::Members { from, to }, rules: self.rules.subscribe() }
    }
}

/// One direction of a connection.
#[derive(Clone)]
struct Way {
    ends: Ends,
    rules: watch::Receiver<Rules>,
}

#[derive(Clone)]
enum Ends {
    Members { from: usize, to: usize },
    Client(Arc<str>),
}

impl Way {
    fn is_cut_between_members(&self) -> bool {
        matches!(self.ends, Ends::Members { from, to } if self.rules.borrow().cuts.contains(&(from, to)))
    }

    /// Waits until something that was sent at `sent` arrives.
    async fn pass(&mut self, sent: Instant) {
        loop {
            let (is_open, delay, silence) = match (&self.ends, self.rules.borrow_and_update()) {
                (&Ends::Members { from, to }, rules) => {
                    (rules.is_open(from, to), rules.delay(from, to), rules.silence())
                }
                (Ends::Client(name), rules) => {
                    (!rules.of(name).is_isolated, rules.of(name).delay, Duration::ZERO)
                }
            };
            let left = delay.saturating_sub(sent.elapsed()).max(silence);
            let changed = if !is_open {
                self.rules.changed().await
            } else if left.is_zero() {
                return;
            } else {
                tokio::select! {
                    changed = self.rules.changed() => changed,
                    () = tokio::time::sleep(left) => Ok(()),
                }
            };
            if changed.is_err() {
                // The cluster has ended.
                return;
            }
        }
    }
}

/// Carries the bytes of a connection until one end closes it.
async fn relay(near: impl Io + 'static, far: Box<dyn Io>, out: Way, back: Way, gate: Gate) {
    let (near_reads, near_writes) = split(near);
    let (far_reads, far_writes) = split(far);
    tokio::select! {
        () = carry(near_reads, far_writes, out) => {}
        () = carry(far_reads, near_writes, back) => {}
        () = gate.closed() => {}
    }
}

/// Carries bytes in one direction until the sender has closed the connection and everything has
/// arrived, or the receiver is gone. If a member closes it during a cut, the bytes that wait are lost.
async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, mut way: Way) {
    let (sender, mut chunks) = mpsc::channel(CHUNKS_MAX);
    let mut way_of_end = way.clone();
    let read = async move {
        loop {
            let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
            let is_over = !matches!(from.read_buf(&mut chunk).await, Ok(1..));
            if is_over || sender.send((Instant::now(), chunk)).await.is_err() {
                break;
            }
        }
        if way_of_end.is_cut_between_members() {
            while way_of_end.is_cut_between_members() && way_of_end.rules.changed().await.is_ok() {}
            return;
        }
        // The other future ends when it has written everything.
        drop(sender);
        std::future::pending::<()>().await;
    };
    let write = async move {
        while let Some((sent, chunk)) = chunks.recv().await {
            way.pass(sent).await;
            if to.write_all(&chunk).await.is_err() || to.flush().await.is_err() {
                return;
            }
        }
        if matches!(way.ends, Ends::Client(_)) {
            // An isolated client does not learn that its member has ended.
            way.pass(Instant::now()).await;
        }
        // The receiver may be gone.
        let _ = to.shutdown().await;
    };
    tokio::select! {
        biased;
        () = read => {}
        () = write => {}
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::DuplexStream;
    use tokio::time::timeout;

    use super::*;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
    const SILENCE: Duration = Duration::from_millis(50);

    /// A connection from member 0 to member 1 in a network.
    async fn connection(network: &Network, gate: &Gate) -> (Box<dyn Io>, DuplexStream) {
        network.add(2380, 1);
        let (near, far) = duplex(1024);
        let connecting = async move {
            let near: Box<dyn Io> = Box::new(near);
            Ok(near)
        };
        let wire = network.wire(0, gate.clone());
        let near = wire("http://127.0.0.1:2380", Box::pin(connecting)).await.unwrap();
        (near, far)
    }

    #[tokio::test]
    async fn a_cut_holds_one_direction_only() {
        let (network, gate) = (Network::new(), Gate::default());
        let (mut near, mut far) = connection(&network, &gate).await;
        near.write_all(b"1").await.unwrap();
        assert_eq!(far.read_u8().await.unwrap(), b'1');

        network.change(|rules| rules.cuts.insert((0, 1)));
        let connects = |one, other| network.connects(one, other, SILENCE);
        assert!(!connects(0, 1) && !connects(1, 0) && connects(0, 2));
        near.write_all(b"2").await.unwrap();
        timeout(SILENCE, far.read_u8()).await.unwrap_err();
        far.write_all(b"3").await.unwrap();
        assert_eq!(timeout(WAIT_TIMEOUT, near.read_u8()).await.unwrap().unwrap(), b'3');

        network.change(|rules| *rules = Rules::default());
        assert_eq!(timeout(WAIT_TIMEOUT, far.read_u8()).await.unwrap().unwrap(), b'2');
    }

    #[tokio::test]
    async fn a_connection_that_was_given_up_during_a_cut_delivers_nothing() {
        let network = Network::new();
        let (mut near, mut far) = connection(&network, &Gate::default()).await;
        network.change(|rules| rules.cuts.insert((0, 1)));
        near.write_all(b"1").await.unwrap();
        drop(near);
        timeout(SILENCE, far.read_u8()).await.unwrap_err();
        network.change(|rules| *rules = Rules::default());
        assert_eq!(timeout(WAIT_TIMEOUT, far.read(&mut [0])).await.unwrap().unwrap(), 0);
    }

    #[tokio::test]
    async fn what_is_delayed_arrives_late_in_both_directions() {
        let (network, gate) = (Network::new(), Gate::default());
        let (mut near, mut far) = connection(&network, &gate).await;
        network.change(|rules| rules.delays.insert(1, SILENCE));
        let began = Instant::now();
        near.write_all(b"1").await.unwrap();
        far.read_u8().await.unwrap();
        assert!(began.elapsed() >= SILENCE);
        far.write_all(b"2").await.unwrap();
        near.read_u8().await.unwrap();
        assert!(began.elapsed() >= 2 * SILENCE);
        assert!(!network.connects(0, 1, SILENCE) && network.connects(0, 1, 2 * SILENCE));
    }

    #[tokio::test]
    async fn a_connection_ends_with_either_end_and_with_the_member() {
        let (network, gate) = (Network::new(), Gate::default());
        let (near, mut far) = connection(&network, &gate).await;
        drop(near);
        assert_eq!(timeout(WAIT_TIMEOUT, far.read(&mut [0])).await.unwrap().unwrap(), 0);
        let (mut near, far) = connection(&network, &gate).await;
        drop(far);
        assert_eq!(timeout(WAIT_TIMEOUT, near.read(&mut [0])).await.unwrap().unwrap(), 0);
        let (mut near, _far) = connection(&network, &gate).await;
        gate.set(kvorum_member::os::faults::Passage::Closed);
        assert_eq!(timeout(WAIT_TIMEOUT, near.read(&mut [0])).await.unwrap().unwrap(), 0);
    }
}
