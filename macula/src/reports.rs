//! What a node reports about other nodes, and about its traffic with them.

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::identity::NodeId;

/// A change of the membership.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub enum MemberEvent {
    /// The node is alive.
    Up(NodeId),
    /// The node has left or died.
    Down(NodeId),
}

/// The state of a peer, as this node sees it.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct PeerState {
    /// There is a connection.
    pub connected: bool,
    /// The peer does not answer, or the last dials failed. It should be chosen last.
    pub suspect: bool,
    /// Calls of this node that wait for a reply of the peer.
    pub in_flight: usize,
    /// Replies and deadline extensions that arrived after their callers had gone.
    pub late_replies: u64,
    /// The load that the peer reported with a reply within the last two seconds, else 0. It is the
    /// number of calls of other nodes that run or wait there, without the answered call.
    pub load: u16,
    /// The part of `load` that other nodes than this one cause.
    pub foreign_load: u16,
    /// The smoothed round-trip time; `None` without a connection.
    pub round_trip: Option<Duration>,
}

/// A peer that was not admitted.
#[derive(Clone, Debug)]
pub struct Refusal {
    /// The address of the peer.
    pub addr: SocketAddr,
    /// The reason for the refusal. It is never sent to the peer.
    pub reason: String,
}

/// A number of messages and their bytes.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub struct TrafficCount {
    /// Messages.
    pub messages: u64,
    /// Bytes in them.
    pub bytes: u64,
}

/// The traffic that a node has sent since its start to keep up with its cluster. It counts the
/// messages without the overhead of QUIC.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
#[non_exhaustive]
pub struct Traffic {
    /// Probes, their answers, and membership updates.
    pub membership: TrafficCount,
    /// Records of nodes, and messages that compare directories.
    pub directory: TrafficCount,
    /// Facts such as machine samples, see [`share_fact`](crate::Mesh::share_fact).
    pub facts: TrafficCount,
    /// The number of dials that this node began.
    pub dials: u64,
    /// The number of connections that this node closed because no calls used them.
    pub unused: u64,
    /// Packets that this node has passed on as a relay.
    pub relayed: TrafficCount,
    /// Packets that it did not pass on, because a node sent more than its share, or the other one was not there.
    pub not_relayed: u64,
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

    pub(crate) fn sent(&self) -> TrafficCount {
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
    pub(crate) unused: AtomicU64,
}

impl ControlTrafficCounters {
    pub(crate) fn read(&self) -> Traffic {
        Traffic {
            membership: self.membership.sent(),
            directory: self.directory.sent(),
            facts: self.facts.sent(),
            dials: self.dials.load(Relaxed),
            unused: self.unused.load(Relaxed),
            relayed: TrafficCount::default(),
            not_relayed: 0,
        }
    }
}
