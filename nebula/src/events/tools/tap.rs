//! Event taps, which give operators a copy of the events that this node publishes.
//!
//! A tap is not a subscriber: publishers neither wait for it nor count it, and a slow tap misses
//! events.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{self, Stream};
use nebula_codec::Format;
use tokio::sync::mpsc;
use tokio::time::{MissedTickBehavior, interval};

use super::logic::tap_sender::TapSender;
use crate::contract::codec;
use crate::events::topic::Topic;
use crate::events::topic::registry::Topics;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::keys::Pattern;
use crate::events::wire::leaf_protocol::LeafOrigin;
use crate::node::Node;
use crate::node::report::{TappedEvent, TimedEvent, WantedEvents};

/// The buffer capacity of a tap, in events.
const BUFFER_CAPACITY: usize = 256;

/// Copies of the events with one name, in all its versions.
struct EventTap {
    registry: Arc<Topics>,
    wanted: WantedEvents,
    /// The tapped versions of the type. Each queued event is paired with its index in this list.
    topics: Vec<Arc<Topic>>,
    /// The template of the senders that the topics get.
    sender: TapSender,
    events: mpsc::Receiver<(usize, EncodedEvent)>,
    /// The retained events that were requested, and not yet returned.
    retained: VecDeque<(usize, EncodedEvent)>,
}

impl EventTap {
    /// Begins to copy events.
    fn new(node: &Node, wanted: WantedEvents) -> Self {
        let (events, receiver) = mpsc::channel(BUFFER_CAPACITY);
        let sender = TapSender { topic: 0, events, missed: Arc::default() };
        let registry = Topics::for_node(node);
        let topics = Vec::new();
        let retained = VecDeque::new();
        let mut tap = Self { registry, wanted, topics, sender, events: receiver, retained };
        tap.attach_to_new_types();
        tap
    }

    /// Attaches to newly registered event types with this name. Their first event may still be
    /// waiting for its receivers.
    fn attach_to_new_types(&mut self) {
        for topic in self.registry.topics_where(|topic| topic.info.name == self.wanted.name) {
            if !self.topics.iter().any(|known| Arc::ptr_eq(known, &topic)) {
                let index = self.topics.len();
                let mut outbox = topic.outbox.lock();
                if self.wanted.replays_retained {
                    let events = outbox.store.iter().flat_map(|store| store.annotated());
                    self.retained.extend(events.map(|(_, event)| (index, event)));
                }
                outbox.add_tap(TapSender { topic: index, ..self.sender.clone() });
                drop(outbox);
                topic.refresh_cached_flags();
                self.topics.push(topic);
            }
        }
    }

    /// The next event. The tap holds a sender itself, so there always is one.
    async fn next(&mut self) -> Option<TimedEvent> {
        loop {
            let (topic, event) = match self.retained.pop_front() {
                Some(retained) => retained,
                None => self.events.recv().await?,
            };
            let topic = self.topics.get(topic)?;

            // A hub cannot decode the real key of an event that it relays for a leaf, so the leaf's
            // name serves as the key.
            let key = match LeafOrigin::read(&event.key()).filter(|_| topic.is_relay()) {
                Some(leaf) => codec::encode(&leaf.name.to_owned(), Format::Cbor).ok(),
                None => topic.cbor_key(&event),
            };
            let key = key.unwrap_or_default();
            if self.wanted.key.as_deref().is_none_or(|wanted| key_matches(&key, wanted)) {
                let missed = self.sender.missed.swap(0, Ordering::Relaxed);
                let copy = TappedEvent { key, body: event.body(), missed };
                return Some(TimedEvent { event: copy, time: event.time() });
            }
        }
    }
}

/// Whether a CBOR key matches `wanted`, which may be a literal string, a pattern or an integer.
fn key_matches(key: &[u8], wanted: &str) -> bool {
    if let Ok(key) = codec::decode::<String>(key, Format::Cbor) {
        return key == wanted
            || wanted.parse::<Pattern>().is_ok_and(|pattern| pattern.matches(&key));
    }
    let number = codec::decode::<i128>(key, Format::Cbor);
    number.is_ok_and(|key| wanted.trim().parse() == Ok(key))
}

impl Drop for EventTap {
    fn drop(&mut self) {
        self.events.close();
        for topic in &self.topics {
            topic.outbox.lock().remove_closed_taps();
            topic.refresh_cached_flags();
        }
    }
}

/// How often an event stream polls for new types and for node shutdown.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Streams the matching events that a node publishes, until the node stops.
pub(crate) fn events_of(node: Node, filter: WantedEvents) -> impl Stream<Item = TimedEvent> + Send {
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let tap = EventTap::new(&node, filter);

    stream::unfold((tap, node, ticks), |(mut tap, node, mut ticks)| async move {
        loop {
            tokio::select! {
                event = tap.next() => return Some((event?, (tap, node, ticks))),
                _ = ticks.tick() => {
                    if node.mesh().is_draining() {
                        return None;
                    }
                    tap.attach_to_new_types();
                }
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_matches_by_string_pattern_or_number() {
        let text = codec::encode(&"sensors.kitchen".to_owned(), Format::Cbor).unwrap();
        for (wanted, is_meant) in [
            ("sensors.kitchen", true),
            ("sensors.*", true),
            ("#", true),
            ("sensors", false),
            ("", false),
        ] {
            assert_eq!(key_matches(&text, wanted), is_meant, "{wanted}");
        }
        let number = codec::encode(&42_u8, Format::Cbor).unwrap();
        assert!(
            key_matches(&number, "42") && !key_matches(&number, "4") && !key_matches(&number, "#")
        );
        let negative = codec::encode(&-7_i64, Format::Cbor).unwrap();
        assert!(key_matches(&negative, "-7"));
        let none = codec::encode(&(), Format::Cbor).unwrap();
        assert!(!key_matches(&none, "0") && !key_matches(b"", "0"));
    }
}
