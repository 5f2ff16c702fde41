//! The sans-I/O logic of the DHT.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

pub(super) mod cache;
pub(super) mod lookup;
pub(super) mod message;
pub(super) mod placement;
pub(super) mod publisher;
pub(super) mod store;

use std::sync::Arc;

use tokio::time::Instant;

use self::message::{Reply, Request};
use self::placement::Placement;
use self::publisher::Publisher;
use self::store::Store;
use crate::identity::NodeId;

/// The state of a participant: its own records, and the replicas that it stores.
pub(super) struct Participant {
    pub(super) publisher: Publisher,
    pub(super) store: Store,
}

impl Participant {
    pub(super) fn new(me: NodeId) -> Self {
        Self { publisher: Publisher::new(me), store: Store::default() }
    }

    pub(super) fn set_placement(&mut self, placement: &Arc<Placement>) {
        self.publisher.set_placement(placement);
        self.store.set_placement(placement);
    }

    /// Answers a request of the authenticated node `from`.
    pub(super) fn handle(&mut self, from: NodeId, request: Request, now: Instant) -> Reply {
        match request {
            Request::Update(update) => self.store.apply(from, update, now),
            Request::Find { key, epoch } => Reply::Found(self.store.find(&key, epoch, now)),
            Request::GetOwn { key } => Reply::Own(self.publisher.get(&key).cloned()),
        }
    }
}
