//! Delivers the events that hubs relay to this node.
//!
//! A hub sends the events of all its leaves in one session. In place of its key, each event has a
//! `LeafOrigin` with the leaf and the leaf's sequence number, by which this node drops duplicates
//! and counts gaps (`logic/positions.rs`). The real key is taken from the decoded event.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use bytes::Bytes;
use macula::HUB;
use nebula_codec::Format;

use super::logic::positions::Discarded;
use crate::call::reply::NodeRef;
use crate::contract::context::Context;
use crate::contract::fields::RelayedFrom;
use crate::events::event::{EventInfo, SharedEvent};
use crate::events::outcomes::missed::{Missed, MissedReason};
use crate::events::subscribing::logic::sequence::OrderedBatch;
use crate::events::topic::Topic;
use crate::events::topic::sessions::PublisherState;
use crate::events::topic::subscribers::{DeferredWork, DeliveredEvent};
use crate::events::wire::frames;
use crate::events::wire::leaf_protocol::{LeafOrigin, Millis, owner};

/// The time in which all hubs learn of a new subscriber.
const ANNOUNCE_TIME: Millis = 5000;

impl EventInfo {
    /// Whether the caller may name a leaf as the publisher.
    pub(crate) fn accepts_relay(&self, cx: &Context) -> bool {
        self.from_leaves && cx.caller().is_some_and(|hub| hub.tags.iter().any(|tag| &**tag == HUB))
    }

    /// Checks that a leaf may use this key, if the type has `own_keys`.
    pub(crate) fn check_owner(&self, leaf: &str, key: &[u8]) -> Result<(), String> {
        if self.own_keys && owner(key) != Some(leaf) {
            return Err(format!(
                "`{}` has `own_keys`, so the key must be `{leaf}` or start with `{leaf}/`",
                self.name
            ));
        }
        Ok(())
    }
}

/// Returns the leaf that has published a worker's event, which the caller claims to relay.
pub(crate) fn relayed_publisher(
    info: EventInfo,
    cx: &Context,
    key: &[u8],
) -> Result<NodeRef, String> {
    let leaf = cx.unrecorded_headers().field().and_then(|RelayedFrom(leaf)| leaf);
    let (id, name) = leaf
        .filter(|_| info.accepts_relay(cx))
        .ok_or("only a hub may relay events, and only those with `from_leaves`")?;
    info.check_owner(&name, key)?;
    Ok(NodeRef { id, name: name.into() })
}

impl Topic {
    /// Decodes an event with field names. This runs application code, which may panic.
    pub(crate) fn decode_with_key(&self, body: &[u8]) -> Option<(SharedEvent, Bytes)> {
        let decode = || {
            let event = (self.decode)(body, Format::Cbor)?;
            let key = (self.encoded_key)(&event).ok_or("cannot encode the key")?;
            Ok((event, key))
        };
        let decoded =
            catch_unwind(AssertUnwindSafe(decode)).unwrap_or_else(|_| Err("panicked".to_owned()));
        let log = |error: &String| tracing::debug!(target: "nebula::pubsub::transfer", event = self.info.name, error, "cannot decode event");
        decoded.inspect_err(log).ok()
    }

    /// Delivers the new events of a hub's batch. The caller has reported the losses of the session.
    pub(crate) fn deliver_relayed(
        &self,
        state: &PublisherState,
        ordered: &OrderedBatch,
        deferred: &mut DeferredWork,
    ) {
        let OrderedBatch { missed, batch, first_new_seq } = ordered;
        self.leaf_positions.lock().on_hub_loss(missed.saturating_add(batch.head.lost));
        let age =
            self.timeline.receiver_started_at.lock().map(|at| at.elapsed()).unwrap_or_default();
        // Counts from the time at which all hubs knew of this subscriber, so it is negative at
        // first.
        let now = age.as_millis() as Millis - ANNOUNCE_TIME;

        let frames = frames::read(&batch.events).unwrap_or_default();
        for frame in frames.iter().filter(|frame| frame.seq >= *first_new_seq) {
            let Some(origin) = LeafOrigin::read(frame.key) else { continue };

            let leaf = &Arc::new(NodeRef { id: origin.id, name: origin.name.into() });
            let decoded = self.decode_with_key(frame.body);
            let decoded =
                decoded.filter(|(_, key)| self.info.check_owner(origin.name, key).is_ok());

            // Held during the delivery, so that events through two hubs stay in order.
            let mut positions = self.leaf_positions.lock();
            let expects_previous = origin
                .times
                .is_some_and(|times| positions.expects_previous(batch.head.run, times, now));
            let accepted = positions.accept(&origin, expects_previous);
            if decoded.is_none() || accepted == Err(Discarded::Overtaken) {
                // This fails the event's receipt.
                state.undecodable.lock().push((batch.head.run, frame.seq));
            }
            let Ok(gap) = accepted else { continue };
            self.report_missed(Missed::new(leaf, gap, MissedReason::Disconnected), deferred);
            if let Some((event, key)) = &decoded {
                let event = DeliveredEvent::new(leaf, frame, key, event);
                self.metrics.received(self.subscribers.read().deliver(&[event], deferred) as u64);
            } else {
                self.report_missed(Missed::new(leaf, 1, MissedReason::Unreadable), deferred);
            }
        }
    }
}
