//! Membership events, peer state and traffic metrics that a node reports.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::directory::NodeRecord;
use crate::identity::NodeId;
use crate::incidents::IncidentCause;

/// A membership change.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The node is alive.
    Up(NodeId),
    /// The node has left or died.
    Down(NodeId),
}

/// A membership change, with the last record of a node that is down.
pub type MemberChange = (MemberEvent, Option<Arc<NodeRecord>>);

/// The state of a peer, as this node sees it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct PeerState {
    /// There is a connection.
    pub connected: bool,
    /// The peer is unresponsive, or the last dials failed. It should be chosen last.
    pub suspect: bool,
    /// The number of in-flight calls from this node to the peer.
    pub in_flight: usize,
    /// Replies and deadline extensions that arrived after the caller abandoned the call.
    pub late_replies: u64,
    /// The load that the peer reported with a reply in the last two seconds, else 0: its running or
    /// queued remote calls, excluding the answered call.
    pub load: u16,
    /// The part of `load` caused by nodes other than this one.
    pub foreign_load: u16,
    /// The smoothed round-trip time; `None` without a connection.
    pub round_trip: Option<Duration>,
}

/// A peer that was not admitted.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The address of the peer.
    pub addr: SocketAddr,
    /// Why the peer was rejected. This is never sent to the peer. The wording may change.
    pub reason: String,
    /// The reason as a type, for programs.
    pub cause: IncidentCause,
}

/// A message count and its total size.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct TrafficCount {
    /// The number of messages.
    pub messages: u64,
    /// Their total size in bytes.
    pub bytes: u64,
}

/// The control traffic that a node has sent since it started, excluding QUIC overhead.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Traffic {
    /// Probes, their answers, and membership updates.
    pub membership: TrafficCount,
    /// Node records and anti-entropy messages.
    pub directory: TrafficCount,
    /// Facts such as machine samples, see [`share_fact`](crate::Mesh::share_fact).
    pub facts: TrafficCount,
    /// The number of dials that this node started.
    pub dials: u64,
    /// The number of idle connections that this node closed.
    pub unused: u64,
    /// Packets that this node forwarded as a relay.
    pub relayed: TrafficCount,
    /// The number of TCP and Unix links that were opened.
    pub links: u64,
    /// The number of links that failed or stalled, so that their calls continued on QUIC.
    pub link_failures: u64,
}

/// Counts the messages of one kind.
#[derive(Debug, Default)]
pub(crate) struct TrafficCounter {
    messages: AtomicU64,
    bytes: AtomicU64,
}

impl TrafficCounter {
    pub(crate) fn add(&self, bytes: usize) {
        self.messages.fetch_add(1, Relaxed);
        self.bytes.fetch_add(bytes as u64, Relaxed);
    }

    pub(crate) fn total(&self) -> TrafficCount {
        TrafficCount { messages: self.messages.load(Relaxed), bytes: self.bytes.load(Relaxed) }
    }
}

/// Counts the messages of all kinds.
#[derive(Debug, Default)]
pub(crate) struct ControlTrafficCounters {
    pub(crate) membership: TrafficCounter,
    pub(crate) directory: TrafficCounter,
    pub(crate) facts: TrafficCounter,
    pub(crate) dials: AtomicU64,
    pub(crate) closed_idle: AtomicU64,
    pub(crate) links: AtomicU64,
    pub(crate) link_failures: AtomicU64,
}

impl ControlTrafficCounters {
    pub(crate) fn read(&self) -> Traffic {
        Traffic {
            membership: self.membership.total(),
            directory: self.directory.total(),
            facts: self.facts.total(),
            dials: self.dials.load(Relaxed),
            unused: self.closed_idle.load(Relaxed),
            relayed: TrafficCount::default(),
            links: self.links.load(Relaxed),
            link_failures: self.link_failures.load(Relaxed),
        }
    }
}
