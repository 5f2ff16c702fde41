//! The publisher's side of a tap, which copies events for an operator and never delays them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::mpsc;

use crate::events::wire::frames::EncodedEvent;

/// The sending half of a tap, held by a topic.
#[derive(Clone, Debug)]
pub(crate) struct TapSender {
    /// The index of the topic in the tap's topic list.
    pub(crate) topic: usize,
    pub(crate) events: mpsc::Sender<(usize, EncodedEvent)>,
    /// The copies that were dropped since the tap last returned an event.
    pub(crate) missed: Arc<AtomicU64>,
}

impl TapSender {
    /// Sends a copy, unless the tap is full.
    pub(crate) fn send(&self, event: &EncodedEvent) {
        if self.events.try_send((self.topic, event.clone())).is_err() {
            self.missed.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.events.is_closed()
    }
}
