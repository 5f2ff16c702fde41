//! Tracks which nodes are alive: SWIM with suspicion (by [`foca`]) over QUIC datagrams.
//!
//! Promise: a node that answers its peers remains a member. A node that stops is reported down
//! within a few probe periods. A restarted node has a higher generation than before, which
//! distinguishes it from its earlier run. The views of different nodes may differ while updates
//! travel. Claims of a member about a third node are verified before they are accepted (see
//! `claims`).

mod claims;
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

/// An input of the membership.
#[derive(Debug)]
pub(crate) enum MembershipInput {
    /// A packet from a peer.
    Datagram(Bytes),
    /// This peer has just been admitted on a connection, so it is alive.
    Alive(Member),
    /// This peer sent a goodbye message, or its process has ended.
    Left(Member),
    /// This member cannot be reached, and another one does not know it.
    Dead(Member),
    /// The member table of this peer, through which this node joined.
    Table(NodeId, Bytes),
    /// The result of [`Verify`](MembershipOutput::Verify) for this generation of a node: whether the
    /// claim was true.
    Settled(Member, bool),
    /// This node must continue in this generation or a higher one.
    RaiseGeneration(u64),
    /// This node has a new address, and changes its identity. The sender is notified when that is
    /// done.
    ChangeAddr(SocketAddr, oneshot::Sender<()>),
    /// Return the member table.
    GetTable(oneshot::Sender<Bytes>),
    /// The record of this node has a new version.
    Announce(RecordVersionHint),
    /// Leave the cluster. The sender is notified when the events for that have been emitted.
    Leave(oneshot::Sender<()>),
}

/// An event of the membership.
#[derive(Debug)]
pub(crate) enum MembershipOutput {
    Send {
        to: Member,
        packet: Bytes,
    },
    Up(Member),
    Down(Member),
    /// This member has been down for a while and must be dialled, because perhaps no other node can
    /// report that it is alive.
    Seek(Member),
    /// This node was declared dead, or has a new address, and continues under this identity.
    Renewed(Member),
    Hint {
        hint: RecordVersionHint,
        from: Option<Member>,
    },
    /// A member claims that this generation of a node has ended, or that a later one exists. Or the
    /// time of the node to refute a suspicion of this node has passed, and then `from` is `None`.
    /// The answer is [`Settled`](MembershipInput::Settled).
    Verify {
        claimed: Member,
        known: u64,
        dead: bool,
        from: Option<NodeId>,
    },
    /// The member table of a peer has been processed.
    Introduced,
    /// There are no more events for now.
    Idle,
}

/// The least number of times that each node forwards an update.
const MIN_TRANSMISSIONS: u8 = 10;
/// The time that a suspected node has to answer on its connection after its time to refute the
/// suspicion, and before it is declared dead. It is longer than a short network problem.
pub(crate) const SUSPECT_TIMEOUT: Duration = Duration::from_millis(1500);
/// The time that a node has to answer after other members claim that it is dead, or six round trips
/// if that is more.
pub(crate) const CLAIM_TIMEOUT: Duration = Duration::from_millis(400);
/// The part of the suspicion time of SWIM that is reserved for pings: by the node that suspects,
/// and then by the nodes that receive its claim and forward it. Most nodes learn of a death from
/// the latter.
const PING_TIME: Duration = SUSPECT_TIMEOUT.saturating_add(CLAIM_TIMEOUT.saturating_mul(2));
/// The interval at which a random node is asked for all members that it knows.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(20);
/// The interval at which one of the members that are down is contacted.
const SEEK_INTERVAL: Duration = Duration::from_secs(15);

fn config_for(size: u32) -> Config {
    let mut config = Config::new_lan(NonZeroU32::new(size).unwrap_or(NonZeroU32::MIN));
    config.max_packet_size = packet_size();
    config.suspect_to_down_after = config.suspect_to_down_after.saturating_sub(PING_TIME);
    // Each node forwards an update this many times, to random nodes. The share of nodes that miss
    // it is e to the power of minus this number. With four times the decimal logarithm, one of a
    // hundred nodes misses three of a hundred deaths, and keeps the dead node until its own probe
    // detects it.
    let transmissions = config.max_transmissions.get().saturating_mul(2).max(MIN_TRANSMISSIONS);
    config.max_transmissions = NonZeroU8::new(transmissions).unwrap_or(NonZeroU8::MAX);
    // Missed updates about live nodes are recovered by asking one node for its members.
    config.periodic_announce =
        Some(PeriodicParams { frequency: ANNOUNCE_INTERVAL, num_members: NonZeroUsize::MIN });
    // These packets only reach connected nodes. Other nodes are dialled.
    config.periodic_announce_to_down_members =
        Some(PeriodicParams { frequency: SEEK_INTERVAL, num_members: NonZeroUsize::MIN });
    config
}

/// One byte of each datagram contains its kind.
fn packet_size() -> NonZeroUsize {
    NonZeroUsize::new(limits::DATAGRAM - 1).unwrap_or(NonZeroUsize::MIN)
}
