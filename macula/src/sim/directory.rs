//! Simulates directory replicas on nodes that start and stop. The network loses, duplicates and
//! reorders messages, and one node forges records.
//!
//! The simulation processes messages as `mesh/directory_sync.rs` does. It tells each node which
//! nodes are alive, with a different delay per node. Even messages that production sends on
//! reliable streams can be lost here.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

mod scenario;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rand::{Rng, RngExt};

use super::invariants::{SignedRecords, Stamps};
use super::link::{Conditions, Network, chance};
use super::seeds;
use super::trace::Trace;
use super::world::{MS, SECOND, Time, World};
use crate::directory::record::{NodeRecord, NodeStatus, SignedRecord};
use crate::directory::replica::{
    DirectoryReplica, NodeRecordVersion, RecordInsertResult, decode_digest, encode_digest,
};
use crate::identity::{NodeId, SecretKey};

const REALM: [u8; 8] = [3; 8];
/// Minimum and maximum delay before a node learns that a peer is up or down.
const MEMBERSHIP_DELAY: (Time, Time) = (SECOND, 10 * SECOND);

#[derive(Clone, Debug)]
enum Message {
    Record(Bytes),
    Summary(u64),
    Digest(Bytes),
    Pull(Vec<NodeId>),
    Hint(NodeRecordVersion),
}

#[derive(Debug)]
enum Event {
    Arrives {
        from: usize,
        to: usize,
        run_id: u64,
        message: Message,
    },
    Round {
        node: usize,
        run_id: u64,
    },
    /// `observer` learns whether `subject` is up or down.
    MembershipUpdate {
        observer: usize,
        subject: usize,
    },
}

struct Node {
    key: SecretKey,
    run_id: u64,
    up: bool,
    local_record: SignedRecord,
    replica: DirectoryReplica,
    alive: BTreeSet<NodeId>,
    stamps: Stamps,
}

struct Directory {
    world: World<Event>,
    network: Network,
    nodes: Vec<Node>,
    by_id: BTreeMap<NodeId, usize>,
    genuine: SignedRecords,
    violation: Option<String>,
    forged: u64,
    refused: u64,
}

impl Directory {
    fn new(count: usize, seed: u64, conditions: Conditions, trace: Trace) -> Self {
        let mut world = World::new(seed, trace);
        let mut genuine = SignedRecords::default();
        let mut nodes = Vec::new();
        for _ in 0..count {
            let mut bytes = [0; 32];
            world.rng.fill_bytes(&mut bytes);
            let key = SecretKey::from_bytes(bytes);
            let local_record = sealed(&key, 1000, 1, NodeStatus::Serving);
            genuine.signed(&local_record);
            nodes.push(Node {
                key,
                run_id: 1,
                up: false,
                local_record,
                replica: DirectoryReplica::default(),
                alive: BTreeSet::new(),
                stamps: Stamps::default(),
            });
        }
        let by_id = nodes.iter().enumerate().map(|(index, node)| (node.key.id(), index)).collect();
        let network = Network::new(conditions);
        let (forged, refused) = (0, 0);
        let mut directory =
            Self { world, network, nodes, by_id, genuine, violation: None, forged, refused };
        (0..count).for_each(|index| directory.start(index, 1000));
        directory
    }

    fn run(&mut self, time: Time) -> Result<(), String> {
        let end = self.world.now() + time;
        while let Some(event) = self.world.next(end) {
            match event {
                Event::Arrives { from, to, run_id, message } if self.runs(to, run_id) => {
                    self.arrives(from, to, message);
                }
                Event::Round { node, run_id } if self.runs(node, run_id) => self.round(node),
                Event::MembershipUpdate { observer, subject } if self.nodes[observer].up => {
                    self.learn(observer, subject);
                }
                _ => {}
            }
            if let Some(reason) = self.violation.take() {
                return Err(format!("at {} ms: {reason}", self.world.now() / MS));
            }
        }
        Ok(())
    }

    fn runs(&self, index: usize, run_id: u64) -> bool {
        self.nodes[index].up && self.nodes[index].run_id == run_id
    }

    /// Starts a process with an empty replica.
    fn start(&mut self, index: usize, incarnation: u64) {
        let node = &mut self.nodes[index];
        (node.up, node.run_id) = (true, node.run_id + 1);
        node.local_record = sealed(&node.key, incarnation, 1, NodeStatus::Serving);
        node.replica = DirectoryReplica::default();
        node.stamps = Stamps::default();
        node.alive.clear();
        let run_id = node.run_id;
        self.store_local_record(index);
        let first = self.world.now() + self.world.rng.random_range(0..SECOND);
        self.world.plan(first, Event::Round { node: index, run_id });
        for other in 0..self.nodes.len() {
            self.schedule_membership_update(other, index);
            self.schedule_membership_update(index, other);
        }
    }

    fn stop(&mut self, index: usize) {
        self.nodes[index].up = false;
        (0..self.nodes.len()).for_each(|other| self.schedule_membership_update(other, index));
    }

    /// Publishes a node's final `Left` record, and stops the node.
    fn leave(&mut self, index: usize) {
        self.update(index, |record| record.status = NodeStatus::Left);
        self.stop(index);
    }

    /// After a random delay, `observer` learns whether `subject` is up or down at that time.
    fn schedule_membership_update(&mut self, observer: usize, subject: usize) {
        if observer != subject {
            let at = self.world.now()
                + self.world.rng.random_range(MEMBERSHIP_DELAY.0..MEMBERSHIP_DELAY.1);
            self.world.plan(at, Event::MembershipUpdate { observer, subject });
        }
    }

    fn learn(&mut self, observer: usize, subject: usize) {
        let reached = self.nodes[subject].up
            && !self.network.is_cut(observer, subject)
            && !self.network.is_cut(subject, observer);
        let id = self.nodes[subject].key.id();
        let node = &mut self.nodes[observer];
        if !reached {
            node.alive.remove(&id);
        } else if node.alive.insert(id) {
            node.replica.readmit(&id);
            node.stamps.readmit(&id);
            let (local_record, summary) =
                (node.local_record.bytes().clone(), node.replica.summary());
            self.send(observer, subject, Message::Record(local_record));
            self.send(observer, subject, Message::Summary(summary));
        }
    }

    fn update(&mut self, index: usize, change: impl FnOnce(&mut NodeRecord)) {
        let node = &mut self.nodes[index];
        let mut record = NodeRecord::clone(node.local_record.record());
        change(&mut record);
        record.version += 1;
        node.local_record =
            SignedRecord::sign(record, REALM, |bytes| node.key.sign(bytes)).unwrap();
        self.store_local_record(index);
        let local_record = self.nodes[index].local_record.clone();
        let (incarnation, version) = local_record.record().full_version();
        let hint = NodeRecordVersion { node: local_record.record().node, incarnation, version };
        for peer in self.peers(index) {
            self.send(index, peer, Message::Record(local_record.bytes().clone()));
            if chance(&mut self.world.rng, 500) {
                self.send(index, peer, Message::Hint(hint));
            }
        }
    }

    fn store_local_record(&mut self, index: usize) {
        let now = self.world.instant().into_std();
        let node = &mut self.nodes[index];
        self.genuine.signed(&node.local_record);
        node.replica.insert(node.local_record.clone(), now);
    }

    fn peers(&self, index: usize) -> Vec<usize> {
        self.nodes[index].alive.iter().map(|id| self.by_id[id]).collect()
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let (now, run_id) = (self.world.now(), self.nodes[to].run_id);
        let delays = self.network.packet_delays(from, to, now, &mut self.world.rng);
        for after in delays.into_iter().flatten() {
            let message = message.clone();
            self.world.plan(now + after, Event::Arrives { from, to, run_id, message });
        }
    }

    /// Runs a round as `DirectorySync::run_directory_sync` does.
    fn round(&mut self, index: usize) {
        let now = self.world.instant().into_std();
        let node = &mut self.nodes[index];
        let me = node.key.id();
        for gone in node.replica.expire(|id| *id == me || node.alive.contains(id), now) {
            node.stamps.removed(&gone);
            self.world
                .trace
                .line(self.world.now(), format_args!("{index} removes {}", self.by_id[&gone]));
        }
        let (summary, run_id) = (node.replica.summary(), node.run_id);
        let peers = self.peers(index);
        if !peers.is_empty() {
            let peer = peers[self.world.rng.random_range(0..peers.len())];
            self.send(index, peer, Message::Summary(summary));
        }
        self.world.plan(self.world.now() + SECOND, Event::Round { node: index, run_id });
    }

    fn arrives(&mut self, from: usize, to: usize, message: Message) {
        match message {
            Message::Record(bytes) => self.record(to, bytes),
            Message::Summary(theirs) => {
                let replica = &self.nodes[to].replica;
                if replica.summary() != theirs {
                    let digest = encode_digest(&replica.digest()).unwrap();
                    self.send(to, from, Message::Digest(digest.into()));
                }
            }
            Message::Digest(bytes) => {
                let replica = &self.nodes[to].replica;
                let compared = replica.compare(&decode_digest(&bytes).unwrap());
                let newer = compared.to_send.iter().filter_map(|node| replica.get(node));
                let newer: Vec<_> = newer.map(|sealed| sealed.bytes().clone()).collect();
                newer.into_iter().for_each(|record| self.send(to, from, Message::Record(record)));
                self.pull(to, from, compared.to_request);
            }
            Message::Pull(wanted) => {
                let replica = &self.nodes[to].replica;
                let records = wanted.iter().filter_map(|node| replica.get(node));
                let records: Vec<_> = records.map(|sealed| sealed.bytes().clone()).collect();
                records.into_iter().for_each(|one| self.send(to, from, Message::Record(one)));
            }
            Message::Hint(hint) => {
                if !self.nodes[to].replica.compare(&[hint]).to_request.is_empty() {
                    self.pull(to, self.by_id[&hint.node], vec![hint.node]);
                }
            }
        }
    }

    fn pull(&mut self, from: usize, to: usize, wanted: Vec<NodeId>) {
        if !wanted.is_empty() {
            self.send(from, to, Message::Pull(wanted));
        }
    }

    fn record(&mut self, to: usize, bytes: Bytes) {
        let Ok(sealed) = SignedRecord::verify(bytes, REALM, NodeId::verify) else {
            self.refused += 1;
            return;
        };
        let (owner, stamp) = (sealed.record().node, sealed.record().full_version());
        if owner == self.nodes[to].key.id() {
            // Other nodes know a newer record of this node, so it continues with a higher
            // incarnation.
            if stamp > self.nodes[to].local_record.record().full_version() {
                self.update(to, |record| record.incarnation = stamp.0 + 1);
            }
            return;
        }
        let now = self.world.instant().into_std();
        let node = &mut self.nodes[to];
        if matches!(
            node.replica.insert(sealed, now),
            RecordInsertResult::New | RecordInsertResult::Updated
        ) {
            let kept = node.replica.get(&owner).unwrap();
            let checked = self.genuine.check(kept).and_then(|()| node.stamps.has(kept));
            self.violation = self.violation.take().or(checked.err());
            let owner = self.by_id[&owner];
            self.world
                .trace
                .line(self.world.now(), format_args!("{to} has {owner}.{}.{}", stamp.0, stamp.1));
        }
    }

    /// Sends a newer record of `victim` that `victim` did not sign.
    fn forge(&mut self, forger: usize, victim: usize, to: usize) {
        let mut record = NodeRecord::clone(self.nodes[victim].local_record.record());
        record.version += 1000;
        record.name = "forged".into();
        // With the key of the victim itself, the record would be authentic.
        let signer = if forger == victim { (victim + 1) % self.nodes.len() } else { forger };
        let key = &self.nodes[signer].key;
        let forged = SignedRecord::sign(record, REALM, |bytes| key.sign(bytes)).unwrap();
        let bytes = match self.world.rng.random_range(0..3) {
            // The record is signed with another key.
            0 => forged.bytes().to_vec(),
            // The record has the signature of another record of the victim.
            1 => {
                let (body, _) = forged.bytes().split_last_chunk::<64>().unwrap();
                let local_record = self.nodes[victim].local_record.bytes();
                [body, local_record.split_last_chunk::<64>().unwrap().1].concat()
            }
            // The record is authentic except for one bit. The other kinds stay intact, because a
            // flipped bit would get them rejected even without the check that they are meant to test.
            _ => {
                let mut bytes = self.nodes[victim].local_record.bytes().to_vec();
                let at = self.world.rng.random_range(32..bytes.len());
                bytes[at] ^= 1 << self.world.rng.random_range(0..8);
                bytes
            }
        };
        self.forged += 1;
        self.send(forger, to, Message::Record(bytes.into()));
    }
}

fn sealed(key: &SecretKey, incarnation: u64, version: u64, status: NodeStatus) -> SignedRecord {
    let record = NodeRecord {
        node: key.id(),
        incarnation,
        version,
        name: "node".into(),
        tags: BTreeSet::new(),
        addrs: Vec::new(),
        status,
        services: Vec::new(),
        topology: None,
        optional: Default::default(),
    };
    SignedRecord::sign(record, REALM, |bytes| key.sign(bytes)).unwrap()
}
