use std::collections::BTreeMap;

use bytes::Bytes;

use super::cluster::{Event, machine};
use super::pings::PendingPing;
use super::records::PendingClaim;
use crate::identity::NodeId;
use crate::membership::{Member, MembershipMachine};
use crate::sim::invariants::Highest;
use crate::sim::world::Time;

/// A simulated process with its connections and its view.
pub(super) struct Node {
    pub(super) life: u32,
    pub(super) me: Member,
    pub(super) machine: MembershipMachine,
    pub(super) up: bool,
    pub(super) paused: bool,
    pub(super) introduced: bool,
    /// Events that arrived while the process was paused.
    pub(super) waiting: Vec<Event>,
    /// The live nodes of the published view.
    pub(super) alive: BTreeMap<NodeId, Member>,
    pub(super) links: BTreeMap<usize, Link>,
    /// Dials in progress, with the packets that wait for them.
    pub(super) dials: BTreeMap<usize, Vec<Bytes>>,
    /// By peer: the number of failed dials, and the time of the next one.
    pub(super) pauses: BTreeMap<usize, (u32, Time)>,
    /// By seed: the number of failed dials, and the time of the next one.
    pub(super) seeds: BTreeMap<usize, (u32, Time)>,
    /// Outstanding pings.
    pub(super) questions: BTreeMap<u64, PendingPing>,
    /// By node: the latest generation for which this node has the signed record.
    pub(super) records: BTreeMap<usize, u64>,
    /// Claims about later generations whose records have not arrived.
    pub(super) pending_records: BTreeMap<u64, PendingClaim>,
    /// The time of the next wake-up, and the sequence number of its event.
    pub(super) wake: Option<(Time, u64)>,
    /// Sent packets and bytes.
    pub(super) sent: (u64, u64),
    /// The number of dials.
    pub(super) dialled: u64,
    /// Sent packets and bytes, by the purpose of the packets.
    pub(super) purposes: BTreeMap<&'static str, (u64, u64)>,
    /// The number of times that the node learned that it was declared dead.
    pub(super) renewals: u32,
    pub(super) highest: BTreeMap<NodeId, Highest>,
}

/// One end of a connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link {
    /// The peer's restart count, and the generation that it announced on connecting.
    pub(super) life: u32,
    pub(super) generation: u64,
    /// The send time of the oldest unacknowledged packet.
    pub(super) unanswered: Option<Time>,
}

impl Node {
    pub(super) fn new(index: usize, life: u32, seed: u64) -> Self {
        let me = member(index, life);
        Self {
            life,
            me,
            machine: machine(me, seed),
            up: true,
            paused: false,
            introduced: false,
            waiting: Vec::new(),
            alive: BTreeMap::new(),
            links: BTreeMap::new(),
            dials: BTreeMap::new(),
            pauses: BTreeMap::new(),
            seeds: BTreeMap::new(),
            questions: BTreeMap::new(),
            records: BTreeMap::from([(index, me.generation)]),
            pending_records: BTreeMap::new(),
            wake: None,
            sent: (0, 0),
            dialled: 0,
            purposes: BTreeMap::new(),
            renewals: 0,
            highest: BTreeMap::new(),
        }
    }

    pub(super) fn count_packet(&mut self, purpose: &'static str, bytes: u64) {
        for sum in [&mut self.sent, self.purposes.entry(purpose).or_default()] {
            *sum = (sum.0 + 1, sum.1 + bytes);
        }
    }

    pub(super) fn is_backing_off(&self, peer: usize, now: Time) -> bool {
        self.pauses.get(&peer).is_some_and(|(_, until)| now < *until)
    }

    /// Records the answer of a peer, if it is a seed.
    pub(super) fn seed_met(&mut self, seed: usize, due: Time) {
        self.seeds.insert(seed, (0, due));
    }

    /// Records a failure to reach a peer, if it is a seed.
    pub(super) fn seed_failed(&mut self, seed: usize, now: Time, round: Time, longest: Time) {
        let (failures, due) = self.seeds.entry(seed).or_insert((0, 0));
        *due = now + (round << (*failures).min(8)).min(longest);
        *failures += 1;
    }
}

/// Returns the identity of a node in this run. Each start raises the generation by a large step, as
/// a clock would, so that it exceeds any renewal in the previous run.
pub(super) fn member(index: usize, life: u32) -> Member {
    let port = u16::try_from(1000 + index).unwrap();
    let addr = ([127, 0, 0, 1], port).into();
    Member { id: id_of(index), addr, generation: 1 + 1000 * u64::from(life) }
}

/// Returns the id of the node with this index.
pub(super) fn id_of(index: usize) -> NodeId {
    let mut bytes = [7; 32];
    bytes[24..].copy_from_slice(&(index as u64).to_be_bytes());
    NodeId::from_bytes(bytes)
}

/// Returns the index of the node with this id.
pub(super) fn index_of(id: &NodeId) -> usize {
    u64::from_be_bytes(id.as_bytes()[24..].try_into().unwrap()) as usize
}
