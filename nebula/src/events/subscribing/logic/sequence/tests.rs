//! Runs a queue and a sequencer over a network that drops, duplicates and reorders batches, and
//! closes sessions on both sides. Delivered events must keep their order, and lost events must be
//! counted.

use nebula_codec::Format;
use proptest::prelude::*;

use super::BatchSequencer;
use crate::events::publishing::logic::peer_queue::{PeerQueue, SendSession, UnencodedBatch};
use crate::events::wire::batch::{EventBatch, MAX_BYTES};
use crate::events::wire::frames;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::frames::tests::encoded;

#[derive(Clone, Debug)]
enum Step {
    /// Publishes this many events.
    Publish(u64),
    /// Publishes a large event.
    PublishLarge,
    /// An in-flight batch (the oldest or another) arrives, and its reply arrives or is lost.
    Arrive { which: usize, answered: bool },
    /// An in-flight batch is lost.
    Lose { which: usize },
    /// A copy of an earlier batch arrives late.
    Repeat { which: usize },
    /// The publisher drops the subscriber, and rediscovers it after this many events.
    Disconnect(u64),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let which = || 0..8_usize;
    let step = prop_oneof![
        6 => (1..400_u64).prop_map(Step::Publish),
        1 => Just(Step::PublishLarge),
        12 => (which(), prop::bool::weighted(0.8))
            .prop_map(|(which, answered)| Step::Arrive { which, answered }),
        2 => which().prop_map(|which| Step::Lose { which }),
        2 => which().prop_map(|which| Step::Repeat { which }),
        1 => (0..10_u64).prop_map(Step::Disconnect),
    ];
    prop::collection::vec(step, 1..60)
}

fn event(bytes: usize) -> EncodedEvent {
    encoded(Format::Postcard, None, &[], &vec![0; bytes])
}

/// A sender, a receiver and the batches in flight between them.
struct SimulatedConnection {
    next: u64,
    queue: PeerQueue,
    in_flight: Vec<EventBatch>,
    sent: Vec<EventBatch>,
    sequence: BatchSequencer,
    /// The sequence number after the last event that was received or counted as missed.
    expected: u64,
    /// Whether the publisher has dropped the subscriber.
    was_disconnected: bool,
}

impl SimulatedConnection {
    fn session(start: u64) -> PeerQueue {
        PeerQueue::new(SendSession { run: 7, start, type_key: None }, Vec::new())
    }

    fn publish(&mut self, bytes: usize) {
        self.queue.push(self.next, event(bytes), None);
        self.next += 1;
    }

    fn send(&mut self) {
        while let Some(batch) = self.queue.next_batch().map(UnencodedBatch::encode) {
            self.in_flight.push(batch.clone());
            self.sent.push(batch);
        }
    }

    /// Receives a batch. Returns the next expected sequence number, or `None` if the session must
    /// be reopened.
    fn receive(&mut self, batch: &EventBatch) -> Option<u64> {
        for one in self.sequence.accept(batch.clone()).ok()? {
            assert!(one.missed == 0 || self.was_disconnected, "events lost without a disconnect");
            self.expected += one.missed + one.batch.head.lost;
            for frame in frames::read(&one.batch.events).unwrap() {
                if frame.seq >= one.first_new_seq {
                    assert_eq!(frame.seq, self.expected, "out of order or not counted");
                    self.expected += 1;
                }
            }
        }
        Some(self.sequence.next())
    }

    fn arrive(&mut self, batch: EventBatch, answered: bool) {
        match self.receive(&batch) {
            _ if !answered => self.queue.retransmit(batch),
            Some(next) => self.queue.on_ack(batch, next),
            None => self.queue.reopen(batch),
        }
        self.send();
    }

    fn take(&mut self, which: usize) -> Option<EventBatch> {
        let length = self.in_flight.len();
        (length > 0).then(|| self.in_flight.remove(which % length))
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]
    #[test]
    fn events_arrive_in_order_or_are_counted_whatever_the_network_does(steps in steps()) {
        let mut link = SimulatedConnection {
            next: 1,
            queue: SimulatedConnection::session(1),
            in_flight: Vec::new(),
            sent: Vec::new(),
            sequence: BatchSequencer::default(),
            expected: 1,
            was_disconnected: false,
        };
        link.send();
        let opening = link.take(0).unwrap();
        link.arrive(opening, true);
        for step in steps {
            match step {
                Step::Publish(events) => (0..events).for_each(|_| link.publish(100)),
                Step::PublishLarge => link.publish(MAX_BYTES / 3),
                Step::Arrive { which, answered } => {
                    if let Some(batch) = link.take(which) { link.arrive(batch, answered) }
                }
                Step::Lose { which } => {
                    if let Some(batch) = link.take(which) { link.queue.retransmit(batch) }
                }
                Step::Repeat { which } => {
                    if let Some(batch) = link.sent.iter().rev().nth(which).cloned() {
                        link.receive(&batch);
                    }
                }
                Step::Disconnect(events) => {
                    link.was_disconnected = true;
                    link.in_flight.clear();
                    link.next += events;
                    link.queue = SimulatedConnection::session(link.next);
                }
            }
            link.send();
        }
        // The network recovers.
        while let Some(batch) = link.take(0) {
            link.arrive(batch, true);
        }
        prop_assert!(link.queue.is_idle());
        prop_assert_eq!(link.expected, link.next);
    }
}

#[test]
fn duplicate_batch_is_not_delivered_again() {
    let mut queue = SimulatedConnection::session(1);
    let mut sequence = BatchSequencer::default();
    for seq in 1..5 {
        queue.push(seq, event(10), None);
        let batch = queue.next_batch().unwrap().encode();
        assert_eq!(sequence.accept(batch.clone()).unwrap().len(), 1);
        assert_eq!(sequence.accept(batch.clone()).unwrap(), []);
        queue.on_ack(batch, sequence.next());
    }
}
