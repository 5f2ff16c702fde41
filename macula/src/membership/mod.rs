//! Membership and failure detection: SWIM with suspicion (using [`foca`]) over QUIC datagrams.
//!
//! Guarantee: a node that responds to its peers remains a member. A node that stops is reported
//! down within a few probe periods. A restarted node has a higher generation, which distinguishes
//! it from its earlier run. Views may differ between nodes while updates propagate. Third-party
//! claims are verified before they are accepted (see `claims`).
//!
//! The extensions follow memberlist and Lifeguard (Dadgar et al., 2018):
//! - An unacknowledged probe is repeated as a reliable ping, so packet loss causes no suspicion.
//! - Local health: a node that receives nothing does not gossip the deaths that it declares.
//! - Buddy system: a suspect that answers a ping is told of the suspicion, so that it can refute it.
//!
//! After a mass failure, the survivors also ping many members concurrently (see `machine::sweep`).
//!
//! With datagram probes alone, 10 % packet loss causes false deaths and ten times the traffic.
//! Unlike in Lifeguard, an unhealthy node does not slow its probes, because every receiver verifies
//! a death, and the survivors of a mass failure must speed up.

mod claims;
mod codec;
mod driver;
mod machine;

use std::net::SocketAddr;
use std::num::{NonZeroU8, NonZeroU32, NonZeroUsize};
use std::time::Duration;

use bytes::Bytes;
use foca::{Config, PeriodicParams};
use tokio::sync::oneshot;

pub(crate) use crate::identity::Member;
use crate::identity::NodeId;
use crate::limits;
#[cfg(feature = "fuzzing")]
pub(crate) use claims::MemberClaim;
pub(crate) use claims::{Packet, RecordVersionHint};
pub(crate) use driver::MembershipHandle;
#[cfg(feature = "fuzzing")]
pub(crate) use driver::feed;
pub(crate) use machine::{MembershipMachine, read_members};

/// An input to the membership state machine.
#[derive(Debug)]
pub(crate) enum MembershipInput {
    /// A packet from a peer.
    Datagram(Bytes),
    /// This peer has just been admitted on a connection, so it is alive.
    Alive(Member),
    /// This peer sent a goodbye message, or its process has exited.
    Left(Member),
    /// This member is unreachable, and is missing from another member's directory.
    Dead(Member),
    /// This member has stopped responding to heartbeats. Unlike `Dead`, this is gossiped.
    Lost(Member),
    /// This member has signed a new record, which proves its generation. In a partial mesh, it also
    /// counts as a sign of life.
    RecordUpdated(Member),
    /// The member table of this peer, through which this node joined.
    Table(NodeId, Bytes),
    /// The result of [`Verify`](MembershipOutput::Verify) for this generation of a node: whether the
    /// claim was true.
    Verified(Member, bool),
    /// The result of [`Ping`](MembershipOutput::Ping): whether the member answered.
    Pinged(Member, bool),
    /// This node must continue in this generation or a higher one.
    RaiseGeneration(u64),
    /// This node has a new address, and changes its identity. Completion is signalled on the
    /// oneshot channel.
    ChangeAddr(SocketAddr, oneshot::Sender<()>),
    /// Return the member table.
    GetTable(oneshot::Sender<Bytes>),
    /// The record of this node has a new version.
    Announce(RecordVersionHint),
    /// Leave the cluster. The oneshot channel is signalled once the resulting events have been
    /// emitted.
    Leave(oneshot::Sender<()>),
}

/// An output of the membership state machine.
#[derive(Debug)]
pub(crate) enum MembershipOutput {
    Send {
        to: Member,
        packet: Bytes,
    },
    Up(Member),
    Down(Member),
    /// This member has been down for a while and must be dialled, because there may be no other
    /// node that can report it alive.
    Redial(Member),
    /// This node was declared dead, or has a new address, and continues under this identity.
    Renewed(Member),
    Hint {
        hint: RecordVersionHint,
        from: Option<Member>,
    },
    /// A member claims that this generation of a node is dead, or that a later one exists. If
    /// `from` is `None`, a local suspicion has instead expired unrefuted. Answer with
    /// [`Verified`](MembershipInput::Verified).
    Verify {
        claimed: Member,
        known_generation: u64,
        /// Set if the claim is a death, which an answer to this ping refutes.
        ping: Option<PingTimeouts>,
        from: Option<NodeId>,
    },
    /// Ping this member within [`PingTimeouts::PROBE`]. Answer with
    /// [`Pinged`](MembershipInput::Pinged).
    Ping(Member),
    /// The member table of a peer has been processed.
    MemberTableReceived,
    /// There are no more events for now.
    Idle,
}

/// The timeouts of a reliable ping, which QUIC retransmits, unlike the datagram of a probe.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) struct PingTimeouts {
    /// For the answer on an existing connection, or six round trips if that is longer.
    pub(crate) ping: Duration,
    /// For the dial that replaces the ping if there is no connection. `None` forbids the dial.
    pub(crate) dial: Option<Duration>,
}

impl PingTimeouts {
    /// Before a member is suspected. The result arrives within the same probe period.
    pub(crate) const PROBE: Self = Self::from_millis(750, 750);
    /// After a suspicion has expired. Long enough to outlast a brief network glitch.
    pub(crate) const SUSPECT: Self = Self::from_millis(1500, 1500);
    /// After another member has claimed the death of a suspect.
    pub(crate) const CLAIM: Self = Self::from_millis(400, 400);
    /// The same for a member that is not suspected, with enough time to dial another continent.
    pub(crate) const UNEXPECTED_CLAIM: Self = Self::from_millis(400, 1500);
    /// After another member has claimed a departure, which lost packets cannot cause.
    pub(crate) const DEPARTURE: Self = Self { dial: None, ..Self::CLAIM };

    const fn from_millis(ping: u64, dial: u64) -> Self {
        Self { ping: Duration::from_millis(ping), dial: Some(Duration::from_millis(dial)) }
    }
}

/// Minimum number of times that each node retransmits an update.
const MIN_TRANSMISSIONS: u8 = 10;
/// The share of SWIM's suspicion timeout reserved for pings: first the suspecting node pings, then
/// the nodes that receive and forward its claim. Most nodes learn of a death from a forwarded
/// claim.
const SUSPICION_PING_BUDGET: Duration =
    PingTimeouts::SUSPECT.ping.saturating_add(PingTimeouts::CLAIM.ping.saturating_mul(2));
/// Interval between requests for a random node's member list.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(20);
/// Interval between attempts to contact a down member.
const REDIAL_INTERVAL: Duration = Duration::from_secs(15);

fn config_for(size: u32) -> Config {
    let mut config = Config::new_lan(NonZeroU32::new(size).unwrap_or(NonZeroU32::MIN));
    config.max_packet_size = packet_size();
    config.suspect_to_down_after =
        config.suspect_to_down_after.saturating_sub(SUSPICION_PING_BUDGET);
    // Each node retransmits an update `n` times, to random nodes, so a fraction `e^-n` of the nodes
    // miss it. With `n = 4 * log10(size)`, each of a hundred nodes misses 3% of deaths, and keeps
    // the dead node until its own probe detects it.
    let transmissions = config.max_transmissions.get().saturating_mul(2).max(MIN_TRANSMISSIONS);
    config.max_transmissions = NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MAX);
    // Missed updates about live nodes are recovered by asking one node for its members.
    config.periodic_announce =
        Some(PeriodicParams { frequency: ANNOUNCE_INTERVAL, num_members: NonZeroUsize::MIN });
    // These packets only reach connected nodes. Other nodes are dialled.
    config.periodic_announce_to_down_members =
        Some(PeriodicParams { frequency: REDIAL_INTERVAL, num_members: NonZeroUsize::MIN });
    config
}

/// The maximum packet size. One byte of each datagram is reserved for its kind.
fn packet_size() -> NonZeroUsize {
    NonZeroUsize::new(limits::MAX_DATAGRAM_BYTES - 1).unwrap_or(NonZeroUsize::MIN)
}
