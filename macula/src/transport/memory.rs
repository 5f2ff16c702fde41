//! An in-memory datagram network with fault injection, for tests and simulations.
//!
//! Addresses have no meaning outside the network, and the unspecified address (`0.0.0.0`) is not
//! special. Without faults, a datagram arrives intact, exactly once, immediately and without
//! reordering. Faults are set per direction between two addresses, apply to datagrams sent
//! afterwards, and may change at any time.
//!
//! Delays use tokio's clock, so they take no real time when it is paused. Random decisions are
//! derived from the seed, per direction and in send order.
//!
//! Limits: a socket queues at most 4096 datagrams, including those in flight; more are dropped, as
//! by a full kernel buffer. Datagrams to an unbound address are also dropped. The network keeps
//! state for every pair of addresses that has carried traffic.

mod delivery;
mod fault;
mod flows;
mod links;
mod nat;
mod socket;
mod streams;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use nebula_util::sync::Mutex;
use quinn::AsyncUdpSocket;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

pub(crate) use self::delivery::MemoryNetworkRuntime;
use self::delivery::SocketInbox;
pub use self::fault::Faults;
use self::fault::{ArrivalDelays, SimulatedPath};
use self::flows::Flows;
use self::links::MemoryLink;
use self::nat::Nat;
pub use self::nat::NatMapping;
use self::socket::MemorySocket;
use self::streams::ListenerEntry;
pub(crate) use self::streams::MemoryListener;
use crate::reports::TrafficCount;

/// The first port assigned when binding port 0, from the IANA dynamic range.
const FIRST_FREE_PORT: u16 = 49152;

/// A source and a destination address.
type LinkDirection = (SocketAddr, SocketAddr);

/// An in-memory datagram network with fault injection.
///
/// Clones share the same network.
#[derive(Clone)]
pub struct MemoryNetwork {
    state: Arc<Mutex<MemoryNetworkState>>,
}

struct MemoryNetworkState {
    seed: u64,
    inboxes: BTreeMap<SocketAddr, Arc<SocketInbox>>,
    next_port: u16,
    nats: Vec<Nat>,
    flows: Flows,
    cuts: BTreeSet<LinkDirection>,
    /// The cuts that refuse probes.
    rejecting: BTreeSet<LinkDirection>,
    udp_blocked: BTreeSet<SocketAddr>,
    listeners: BTreeMap<SocketAddr, ListenerEntry>,
    link_listeners: BTreeMap<SocketAddr, mpsc::UnboundedSender<MemoryLink>>,
    links_blocked: BTreeSet<SocketAddr>,
    /// Resets the current TCP connections.
    tcp_reset: CancellationToken,
    faults: Faults,
    /// Per-direction overrides of `faults`.
    link_faults: BTreeMap<LinkDirection, Faults>,
    paths: BTreeMap<LinkDirection, SimulatedPath>,
    sent: TrafficCount,
    /// At most one value of each type.
    shared: Vec<Arc<dyn Any + Send + Sync>>,
}

impl MemoryNetwork {
    /// Creates a network without sockets or faults.
    ///
    /// With the same seed, the same datagrams are lost, delayed and duplicated in each direction,
    /// provided that the datagram count and the faults of that direction are the same.
    pub fn new(seed: u64) -> Self {
        let state = MemoryNetworkState {
            seed,
            inboxes: BTreeMap::new(),
            next_port: FIRST_FREE_PORT,
            nats: Vec::new(),
            flows: Flows::default(),
            cuts: BTreeSet::new(),
            rejecting: BTreeSet::new(),
            udp_blocked: BTreeSet::new(),
            listeners: BTreeMap::new(),
            link_listeners: BTreeMap::new(),
            links_blocked: BTreeSet::new(),
            tcp_reset: CancellationToken::new(),
            faults: Faults::none(),
            link_faults: BTreeMap::new(),
            paths: BTreeMap::new(),
            sent: TrafficCount::default(),
            shared: Vec::new(),
        };
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Binds a socket to `addr` until the socket is dropped. Port 0 selects a free port.
    ///
    /// # Errors
    ///
    /// Returns [`io::ErrorKind::AddrInUse`] if the address is taken or, for port 0, if no port is
    /// free.
    pub fn bind(&self, addr: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let mut state = self.state.lock();
        let addr = if addr.port() == 0 { state.free_addr(addr)? } else { addr };
        if state.inboxes.contains_key(&addr) {
            return Err(io::ErrorKind::AddrInUse.into());
        }
        let inbox = Arc::new(SocketInbox::new(addr));
        state.inboxes.insert(addr, inbox.clone());
        Ok(Arc::new(MemorySocket { network: self.clone(), inbox }))
    }

    /// Places the `inside` addresses behind a NAT with the external address `outside`. They reach
    /// each other directly, and all other addresses through the NAT.
    ///
    /// ```
    /// use macula::{MemoryNetwork, NatMapping};
    ///
    /// let network = MemoryNetwork::new(1);
    /// let home = "10.0.0.2:7000".parse().unwrap();
    /// network.add_nat("203.0.113.1".parse().unwrap(), &[home], NatMapping::EndpointIndependent);
    /// ```
    pub fn add_nat(&self, outside: IpAddr, inside: &[SocketAddr], mapping: NatMapping) {
        self.state.lock().nats.push(Nat::new(outside, inside, mapping));
    }

    /// Places this address behind a stateful firewall, which accepts packets only from addresses
    /// that it has sent to.
    pub fn add_firewall(&self, inside: SocketAddr) {
        self.state.lock().nats.push(Nat::firewall(inside));
    }

    /// Clears all mappings of the NAT with this address, as a restart would.
    pub fn restart_nat(&self, outside: IpAddr) {
        self.state.lock().nats.iter_mut().filter(|nat| nat.is_at(outside)).for_each(Nat::restart);
    }

    /// Drops all traffic between `a` and `b`, in both directions, until [`heal`](Self::heal).
    pub fn partition(&self, a: SocketAddr, b: SocketAddr) {
        self.state.lock().cuts.extend([(a, b), (b, a)]);
    }

    /// Like [`partition`](Self::partition), but each side finds the other's port closed, as behind a
    /// firewall that sends ICMP "port unreachable".
    pub fn reject(&self, a: SocketAddr, b: SocketAddr) {
        self.partition(a, b);
        self.state.lock().rejecting.extend([(a, b), (b, a)]);
    }

    pub(crate) fn is_rejecting(&self, from: SocketAddr, to: SocketAddr) -> bool {
        self.state.lock().rejecting.contains(&(from, to))
    }

    /// Drops all traffic from `from` to `to` until [`heal`](Self::heal). The reverse direction is
    /// unaffected.
    pub fn cut(&self, from: SocketAddr, to: SocketAddr) {
        self.state.lock().cuts.insert((from, to));
    }

    /// Reverts every [`partition`](Self::partition), [`reject`](Self::reject), [`cut`](Self::cut),
    /// [`block_udp`](Self::block_udp) and [`block_tcp_links`](Self::block_tcp_links). Other
    /// faults remain.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.cuts.clear();
        state.rejecting.clear();
        state.udp_blocked.clear();
        state.links_blocked.clear();
    }

    /// Sets the loss rate of all directions, replacing earlier rates, including per-direction ones.
    /// `share` is clamped to the range from 0 (no loss) to 1 (total loss).
    pub fn loss(&self, share: f64) {
        self.state.lock().change_all(|faults| faults.loss(share));
    }

    /// Sets the loss rate from `from` to `to`, until [`loss`](Self::loss) replaces it.
    pub fn link_loss(&self, from: SocketAddr, to: SocketAddr, share: f64) {
        self.state.lock().change((from, to), |faults| faults.loss(share));
    }

    /// Sets the one-way delay of all directions, replacing earlier delays, including per-direction
    /// ones. A round trip takes twice as long.
    pub fn delay(&self, delay: Duration) {
        self.state.lock().change_all(|faults| faults.delay(delay));
    }

    /// Sets the delay from `from` to `to`, until [`delay`](Self::delay) replaces it.
    pub fn link_delay(&self, from: SocketAddr, to: SocketAddr, delay: Duration) {
        self.state.lock().change((from, to), |faults| faults.delay(delay));
    }

    /// Changes the faults of every direction, including directions first used later:
    /// `network.faults(|faults| faults.loss(0.1))`.
    pub fn faults(&self, change: impl Fn(Faults) -> Faults) {
        self.state.lock().change_all(change);
    }

    /// Changes the faults from `from` to `to`. The direction gets its own fault settings, initially
    /// copied from the global [`faults`](Self::faults).
    pub fn link_faults(
        &self,
        from: SocketAddr,
        to: SocketAddr,
        change: impl FnOnce(Faults) -> Faults,
    ) {
        self.state.lock().change((from, to), change);
    }

    /// Freezes the socket at `addr` until [`resume`](Self::resume), like a suspended process.
    ///
    /// Outgoing datagrams are lost, and incoming datagrams are queued. Does nothing if there is no
    /// socket. [`heal`](Self::heal) does not revert a pause.
    pub fn pause(&self, addr: SocketAddr) {
        if let Some(inbox) = self.state.lock().inboxes.get(&addr) {
            inbox.set_paused(true);
        }
    }

    /// Reverts a [`pause`](Self::pause), and delivers the queued datagrams.
    pub fn resume(&self, addr: SocketAddr) {
        if let Some(inbox) = self.state.lock().inboxes.get(&addr) {
            inbox.set_paused(false);
        }
    }

    /// Disconnects the socket at `addr`, like a process crash: its outgoing datagrams are lost, it
    /// receives nothing more, and the address is freed immediately.
    pub fn unplug(&self, addr: SocketAddr) {
        if let Some(inbox) = self.state.lock().inboxes.remove(&addr) {
            inbox.set_paused(true);
        }
    }

    /// Whether a datagram from `from` can reach `to`: both sockets exist, neither is paused, and
    /// the path is neither cut nor has total loss.
    pub fn is_open(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let state = self.state.lock();
        let is_up = |addr| state.inboxes.get(addr).is_some_and(|inbox| !inbox.is_paused());
        let direction = (from, to);
        let has_total_loss = state.faults_for(&direction).is_total();
        is_up(&from) && is_up(&to) && !state.cuts.contains(&direction) && !has_total_loss
    }

    /// The network's one value of this type, which is created at its first use. It can stand in for
    /// a server that all nodes share, such as a database.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        let shared = &mut self.state.lock().shared;
        shared.iter().find_map(|value| Arc::clone(value).downcast().ok()).unwrap_or_else(|| {
            let value = Arc::<T>::default();
            shared.push(value.clone());
            value
        })
    }

    /// The total traffic sent so far, including QUIC overhead and lost datagrams.
    ///
    /// Each datagram, and each write to a TCP link, counts as one message. UDP and IP headers (28
    /// bytes per datagram with IPv4) are not counted.
    pub fn sent(&self) -> TrafficCount {
        self.state.lock().sent
    }
}

impl fmt::Debug for MemoryNetwork {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.state.lock();
        f.debug_struct("MemoryNetwork")
            .field("sockets", &Vec::from_iter(state.inboxes.keys()))
            .field("cuts", &state.cuts)
            .field("faults", &state.faults)
            .field("link_faults", &state.link_faults)
            .finish_non_exhaustive()
    }
}

impl MemoryNetworkState {
    fn free_addr(&mut self, mut addr: SocketAddr) -> io::Result<SocketAddr> {
        for _ in FIRST_FREE_PORT..=u16::MAX {
            addr.set_port(self.next_port);
            self.next_port = self.next_port.checked_add(1).unwrap_or(FIRST_FREE_PORT);
            if !self.inboxes.contains_key(&addr) {
                return Ok(addr);
            }
        }
        Err(io::ErrorKind::AddrInUse.into())
    }

    fn faults_for(&self, direction: &LinkDirection) -> &Faults {
        self.link_faults.get(direction).unwrap_or(&self.faults)
    }

    fn change(&mut self, direction: LinkDirection, change: impl FnOnce(Faults) -> Faults) {
        let faults = change(*self.faults_for(&direction));
        self.link_faults.insert(direction, faults);
    }

    fn change_all(&mut self, change: impl Fn(Faults) -> Faults) {
        for faults in self.link_faults.values_mut().chain([&mut self.faults]) {
            *faults = change(*faults);
        }
    }

    /// Routes a datagram. Returns its apparent source, its destination and its
    /// arrival times.
    fn route(
        &mut self,
        source: SocketAddr,
        to: SocketAddr,
        datagram: &[u8],
    ) -> Option<(SocketAddr, Arc<SocketInbox>, ArrivalDelays)> {
        let bytes = datagram.len();
        self.sent.messages += 1;
        self.sent.bytes += bytes as u64;
        let (apparent_source, to) = nat::translate(&mut self.nats, source, to)?;
        let direction = (source, to);
        let faults = *self.faults_for(&direction);
        let (from, to) = direction;
        let path =
            self.paths.entry(direction).or_insert_with(|| SimulatedPath::new(self.seed, from, to));
        let arrivals = path.next(&faults, bytes, Instant::now());
        if self.cuts.contains(&direction)
            || !self.flows.forwards(direction, datagram)
            || [from, to].iter().any(|addr| self.udp_blocked.contains(addr))
        {
            return None;
        }
        Some((apparent_source, self.inboxes.get(&to)?.clone(), arrivals))
    }
}

#[cfg(test)]
mod tests;
