//! Pub/sub tests for each guarantee in `docs/features/events.md`.

mod buffers;
mod busy_workers;
mod delivery;
mod faults;
mod first_events;
mod gaps;
mod groups;
mod keep_last;
mod key_types;
mod keys;
mod outcomes;
mod restarts;
mod shutdown;
mod types;

use std::time::Duration;

use nebula::event;
use nebula::pubsub::{Event, Missed, Received, Subscription};
use serde::{Deserialize, Serialize};

/// An event without a key.
#[event]
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Tick {
    number: u64,
}

/// An event with a string key.
#[event(key = room)]
#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct Message {
    room: String,
    text: String,
}

fn message(room: &str, text: &str) -> Message {
    Message { room: room.into(), text: text.into() }
}

/// Returns the next event or loss report. Panics after a minute.
async fn next<E: Event>(subscription: &mut Subscription<E>) -> Result<Received<E>, Missed> {
    let next = tokio::time::timeout(Duration::from_secs(60), subscription.next()).await;
    next.expect("timed out waiting for an event").expect("the subscription closed")
}

/// Whether no event is waiting, and none arrives within a second.
async fn is_quiet<E: Event>(subscription: &mut Subscription<E>) -> bool {
    tokio::time::timeout(Duration::from_secs(1), subscription.next()).await.is_err()
}
