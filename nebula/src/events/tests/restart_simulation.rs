//! Simulates nodes that publish acknowledged events to each other and to a group during a rolling
//! restart, in every order. Messages have arbitrary delays. In every second run, some messages or
//! replies are also lost.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use macula::identity::NodeId;
use nebula_codec::Format;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::call::reply::NodeRef;
use crate::events::contract::HandleReply;
use crate::events::groups::logic::balancer::{WorkerBalancer, WorkerId};
use crate::events::groups::logic::queue::{DispatchFailure, GroupJob};
use crate::events::outcomes::logic::receipt::{DeliveryOutcome, EventDestination, Receipt};
use crate::events::publishing::logic::peer_queue::UnencodedBatch;
use crate::events::publishing::logic::subscribing_nodes::{
    EventTypeKeys, SubscribingNode, SubscribingNodes,
};
use crate::events::subscribing::logic::sequence::{BatchSequencer, UnknownSession};
use crate::events::topic::logic::outbox::{Outbox, OutgoingEvent};
use crate::events::wire::batch::{BATCH_BYTES, EventBatch};
use crate::events::wire::frames;
use crate::events::wire::frames::tests::encoded;

const GROUP: &str = "work";
const TYPES: EventTypeKeys = EventTypeKeys { event: Some(1), key: Some(2) };
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];

/// One incarnation of a node.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
struct ProcessId {
    node: usize,
    /// The number of earlier starts of the node.
    start: u64,
}

/// Each process has a subscription and a worker, which handles one event at a time.
struct Process {
    id: ProcessId,
    outbox: Outbox,
    workers: WorkerBalancer,
    /// The processes in this process's directory.
    known: BTreeMap<usize, ProcessId>,
    version: u64,
    /// Received batches, by publishing node.
    sequences: BTreeMap<usize, BatchSequencer>,
    is_handling: bool,
    is_stopping: bool,
}

struct Message {
    from: ProcessId,
    to: ProcessId,
    content: Content,
}

enum Content {
    /// A batch for the subscription, and its source queue.
    Batch(EventBatch, Arc<Notify>),
    /// A delayed copy of a batch that the sender has treated as lost.
    LateBatch(EventBatch),
    Job(WorkerId, GroupJob),
    /// The worker has handled the job.
    HandledJob(WorkerId, GroupJob),
    /// Asks a worker whether it is free.
    Probe(WorkerId),
}

/// The outcome reported to a publisher for its event.
struct Acknowledgement {
    event: u64,
    /// `None` for the group.
    to: Option<ProcessId>,
    receipt: Option<Receipt>,
    delivery: Option<DeliveryOutcome>,
}

struct World {
    rng: SmallRng,
    loses: bool,
    is_idempotent: bool,
    processes: Vec<Process>,
    messages: Vec<Message>,
    events: u64,
    acknowledgements: Vec<Acknowledgement>,
    /// How many times each subscription, or the group, has received each event.
    got: BTreeMap<(Option<ProcessId>, u64), u32>,
}

fn node_id(node: usize) -> NodeId {
    NodeId::from_bytes([node as u8; 32])
}

fn event_of(body: &[u8]) -> u64 {
    u64::from_le_bytes(*body.first_chunk().unwrap())
}

impl ProcessId {
    fn worker(self) -> WorkerId {
        let started = SystemTime::UNIX_EPOCH + Duration::from_secs(self.start);
        WorkerId { node: node_id(self.node), started }
    }
}

impl Process {
    fn new(id: ProcessId) -> Self {
        Self {
            id,
            outbox: Outbox::new(id.start * 10 + id.node as u64, None),
            workers: WorkerBalancer::default(),
            known: BTreeMap::new(),
            version: 0,
            sequences: BTreeMap::new(),
            is_handling: false,
            is_stopping: false,
        }
    }

    /// Applies a directory update.
    fn set_known(&mut self, known: BTreeMap<usize, ProcessId>) {
        let others = known.values().filter(|other| other.node != self.id.node);
        let subscribing = |other: &ProcessId| SubscribingNode {
            node: NodeRef { id: node_id(other.node), name: "node".into() },
            type_keys: TYPES,
            started_at_ms: other.start,
        };
        let groups = known.values().map(|_| GROUP.to_owned()).collect();
        let nodes = SubscribingNodes { nodes: others.map(subscribing).collect(), groups };
        self.version += 1;
        self.outbox.set_subscribing_nodes(self.version, &nodes, TYPES);
        self.workers.set(&known.values().map(|one| (one.worker(), 1)).collect());
        self.known = known;
    }

    fn receive(&mut self, from: usize, batch: &EventBatch) -> Result<Vec<u64>, UnknownSession> {
        let ordered = self.sequences.entry(from).or_default().accept(batch.clone())?;
        let mut events = Vec::new();
        for one in ordered {
            let frames = frames::read(&one.batch.events).unwrap();
            let new = frames.iter().filter(|frame| frame.seq >= one.first_new_seq);
            events.extend(new.map(|frame| event_of(frame.body)));
        }
        Ok(events)
    }
}

impl World {
    fn new(seed: u64) -> Self {
        let start = |node| Process::new(ProcessId { node, start: 0 });
        let mut world = Self {
            rng: SmallRng::seed_from_u64(seed),
            loses: seed % 2 == 1,
            is_idempotent: seed.is_multiple_of(3),
            processes: (0..2 + seed as usize / 6 % 2).map(start).collect(),
            messages: Vec::new(),
            events: 0,
            acknowledgements: Vec::new(),
            got: BTreeMap::new(),
        };
        (0..world.processes.len()).for_each(|at| world.refresh_directory(at, 1.0));
        world
    }

    fn pick(&mut self) -> usize {
        self.rng.random_range(0..self.processes.len())
    }

    /// Updates a node's directory with the current record of each peer, with this probability.
    fn refresh_directory(&mut self, at: usize, probability: f64) {
        let mut known = self.processes[at].known.clone();
        for Process { id, is_stopping, .. } in &self.processes {
            if !self.rng.random_bool(probability) {
                continue;
            }
            if *is_stopping {
                known.remove(&id.node);
            } else {
                known.insert(id.node, *id);
            }
        }
        self.processes[at].set_known(known);
    }

    fn publish(&mut self, at: usize) {
        self.events += 1;
        let mut body = self.events.to_le_bytes().to_vec();
        if self.rng.random_bool(0.3) {
            // Several such batches are in flight at a time.
            body.resize(BATCH_BYTES, 0);
        }
        let event = encoded(Format::Postcard, None, &[], &body);
        let (compact, cbor) = (Some(event.clone()), Some(event));
        let Process { outbox, known, .. } = &mut self.processes[at];
        let queued =
            outbox.enqueue(&OutgoingEvent { key: Bytes::new(), compact, cbor }, true, false);
        for (to, receipt) in queued.receipts {
            let to = match to {
                EventDestination::Node(to) => {
                    known.values().find(|one| node_id(one.node) == to.id).copied()
                }
                EventDestination::Group(_) => None,
            };
            let (event, receipt) = (self.events, Some(receipt));
            self.acknowledgements.push(Acknowledgement { event, to, receipt, delivery: None });
        }
    }

    /// A publisher times out waiting for an acknowledgement.
    async fn abandon(&mut self, which: usize) {
        let acknowledgement = &mut self.acknowledgements[which];
        if let Some(receipt) = acknowledgement.receipt.take() {
            acknowledgement.delivery = Some(receipt.wait(Instant::now()).await);
        }
    }

    /// Sends all messages that a node has ready.
    fn send(&mut self, at: usize) {
        let present: Vec<_> = self.processes.iter().map(|process| process.id).collect();
        let Process { id: from, outbox, workers, .. } = &mut self.processes[at];
        let place = |node: NodeId| *present.iter().find(|one| node_id(one.node) == node).unwrap();
        let mut send = |to: NodeId, content| {
            self.messages.push(Message { from: *from, to: place(to), content });
        };
        for (to, peer) in &mut outbox.peers {
            while let Some(batch) = peer.queue.next_batch().map(UnencodedBatch::encode) {
                send(*to, Content::Batch(batch, Arc::clone(&peer.queue.wake)));
            }
        }
        let Some(group) = outbox.groups.get_mut(GROUP) else { return };
        while let Some((job, worker)) = group.queue.next(workers) {
            send(worker.node, Content::Job(worker, job));
        }
        if group.queue.needs_worker() {
            workers.probe_busy().for_each(|(worker, _)| send(worker.node, Content::Probe(worker)));
        }
    }

    /// Delivers or drops a random message.
    fn deliver_any(&mut self) {
        if self.messages.is_empty() {
            return;
        }
        let which = self.rng.random_range(0..self.messages.len());
        let Message { from, to, content } = self.messages.swap_remove(which);
        let is_there = self.processes[to.node].id == to;
        let has_sender = self.processes[from.node].id == from;
        let is_lost = !is_there || self.loses && self.rng.random_bool(0.1);
        let arrives = is_there && (!is_lost || self.rng.random_bool(0.5));
        let target = &mut self.processes[to.node];
        match content {
            Content::HandledJob(worker, job) => {
                target.is_handling &= !is_there;
                let answer = if is_lost {
                    Err(DispatchFailure::MayHaveRun { timed_out: false, error: String::new() })
                } else {
                    Ok(HandleReply::Done)
                };
                self.worker_answers(from, worker, job, answer);
            }
            // The sender's connections closed when it exited.
            _ if !has_sender => {}
            Content::Job(worker, job) => {
                let answer = if !arrives {
                    Err(DispatchFailure::MayHaveRun { timed_out: false, error: String::new() })
                } else if target.is_stopping {
                    Err(DispatchFailure::NotRun)
                } else if target.is_handling {
                    Ok(HandleReply::Busy)
                } else {
                    target.is_handling = true;
                    *self.got.entry((None, event_of(&job.event.body()))).or_default() += 1;
                    let content = Content::HandledJob(worker, job);
                    return self.messages.push(Message { from, to, content });
                };
                self.worker_answers(from, worker, job, answer);
            }
            Content::Probe(worker) => {
                let is_free = !is_lost && !target.is_stopping && !target.is_handling;
                self.processes[from.node].workers.on_reply(worker, is_free);
                self.send(from.node);
            }
            Content::LateBatch(batch) => drop(self.receive(from, to, &batch)),
            Content::Batch(batch, queue) => {
                let answer = arrives.then(|| self.receive(from, to, &batch));
                if is_lost && is_there {
                    let content = Content::LateBatch(batch.clone());
                    self.messages.push(Message { from, to, content });
                }
                let peer = self.processes[from.node].outbox.peers.get_mut(&node_id(to.node));
                if let Some(peer) = peer.filter(|peer| Arc::ptr_eq(&peer.queue.wake, &queue)) {
                    match answer.filter(|_| !is_lost) {
                        Some(Ok(next)) => peer.queue.on_ack(batch, next),
                        Some(Err(UnknownSession)) => peer.queue.reopen(batch),
                        None => peer.queue.retransmit(batch),
                    }
                }
                self.send(from.node);
            }
        }
    }

    /// Delivers a batch to a node's subscription. Returns the next expected sequence number.
    fn receive(
        &mut self,
        from: ProcessId,
        to: ProcessId,
        batch: &EventBatch,
    ) -> Result<u64, UnknownSession> {
        if self.processes[to.node].id != to {
            return Err(UnknownSession);
        }
        for event in self.processes[to.node].receive(from.node, batch)? {
            *self.got.entry((Some(to), event)).or_default() += 1;
        }
        Ok(self.processes[to.node].sequences[&from.node].next())
    }

    fn worker_answers(
        &mut self,
        publisher: ProcessId,
        worker: WorkerId,
        job: GroupJob,
        answer: Result<HandleReply, DispatchFailure>,
    ) {
        let Process { id, outbox, workers, .. } = &mut self.processes[publisher.node];
        if *id != publisher {
            return;
        }
        workers.finished(worker, matches!(&answer, Ok(reply) if *reply != HandleReply::Busy));
        let queue = &mut outbox.groups.get_mut(GROUP).unwrap().queue;
        queue.on_reply(job, worker, &answer, self.is_idempotent);
        self.send(publisher.node);
    }

    async fn step(&mut self) {
        let at = self.pick();
        match self.rng.random_range(0..20) {
            0 => self.refresh_directory(at, 0.5),
            1..5 => self.publish(at),
            5 if self.events > 0 => {
                let which = self.rng.random_range(0..self.acknowledgements.len());
                // Time out only in lossy runs. In the others, the eventual outcome shows whether
                // the event was lost.
                if self.loses {
                    self.abandon(which).await;
                }
            }
            _ => return self.deliver_any(),
        }
        self.send(at);
    }

    /// Stops a node gracefully, and starts it again.
    async fn restart(&mut self, at: usize) {
        self.processes[at].is_stopping = true;
        let id = self.processes[at].id;
        let mut steps = 0;
        loop {
            let Process { outbox, is_handling, .. } = &self.processes[at];
            let is_expected = !self.loses && self.messages.iter().any(|message| message.to == id);
            if outbox.is_idle() && !is_handling && !is_expected {
                break;
            }
            steps += 1;
            assert!(steps < 100_000, "{id:?} never finishes shutting down");
            match self.rng.random_range(0..10) {
                0 => self.step().await,
                1 => {
                    let looks = self.pick();
                    self.refresh_directory(looks, 1.0);
                    self.send(looks);
                }
                _ => self.deliver_any(),
            }
        }
        self.processes[at].outbox.close();
        self.processes[at] = Process::new(ProcessId { start: id.start + 1, ..id });
        self.refresh_directory(at, 1.0);
    }

    /// Delivers all messages, and resolves all acknowledgements.
    async fn settle(&mut self) {
        let has_lost = std::mem::take(&mut self.loses);
        (0..self.processes.len()).for_each(|at| self.refresh_directory(at, 1.0));
        (0..self.processes.len()).for_each(|at| self.send(at));
        while !self.messages.is_empty() {
            self.deliver_any();
        }
        for which in 0..self.acknowledgements.len() {
            self.abandon(which).await;
        }
        self.loses = has_lost;
    }

    /// Returns an error if an event was lost or duplicated, or if its outcome was misreported to
    /// its publisher.
    fn check(&self) -> Result<(), String> {
        for Acknowledgement { event, to, delivery, .. } in &self.acknowledgements {
            // A restarted node may receive an event that was addressed to its previous incarnation.
            let starts = if to.is_some() { 0..2 } else { 0..1 };
            let processes = starts.map(|start| to.map(|to| ProcessId { start, ..to }));
            let times: Vec<_> = processes
                .map(|process| self.got.get(&(process, *event)).copied().unwrap_or(0))
                .collect();
            let may_repeat = to.is_none() && self.is_idempotent && self.loses;
            let has_arrived = times.iter().any(|times| *times > 0);
            let is_true = match delivery {
                Some(DeliveryOutcome::Done) => has_arrived,
                Some(DeliveryOutcome::NotDelivered) => !has_arrived,
                _ => true,
            };
            // Events are lost if their subscription closes.
            let stays = to.is_none_or(|to| self.processes[to.node].id == to);
            let is_lost = !self.loses && stays && *delivery != Some(DeliveryOutcome::Done);
            let is_doubled = times.iter().any(|times| *times > 1) && !may_repeat;
            if !is_true || is_lost || is_doubled {
                return Err(format!(
                    "event {event} for {to:?}: {delivery:?}, delivered {times:?} times"
                ));
            }
        }
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn no_acknowledged_event_is_lost_or_duplicated_in_a_rolling_restart() {
    for seed in 0..1000 {
        let mut world = World::new(seed);
        let nodes = world.processes.len();
        let order = ORDERS[seed as usize % ORDERS.len()].into_iter().filter(|node| *node < nodes);
        for at in order {
            for _ in 0..30 {
                world.step().await;
            }
            world.restart(at).await;
        }
        world.settle().await;
        assert_eq!(world.check(), Ok(()), "seed {seed}");
    }
}
