//! A subscribing node's state for each publisher, and for each hub that relays the events of leaves.
//!
//! A publisher sends its batches in a *session*, and opens a new one after an interruption. In the
//! other direction, this node *announces* its interests: the keys by which the publisher filters.
//! The state outlives a session, so that the events between two sessions can be counted as missed.

use std::sync::atomic::{AtomicBool, AtomicU64};

use nebula_util::sync::Mutex;

use crate::events::imports::logic::positions::SenderLosses;
use crate::events::subscribing::logic::sequence::BatchSequencer;
use crate::events::wire::interest::InterestPosition;

/// A subscribing node's state for one publisher.
#[derive(Debug, Default)]
pub(crate) struct PublisherState {
    /// Locked while events are decoded and delivered, to preserve their order. The mutex is async
    /// because decoding runs application code, which must not block other threads.
    pub(crate) sequencer: tokio::sync::Mutex<BatchSequencer>,
    /// The interests announced to the publisher so far. Locked during an announcement.
    pub(crate) announced: tokio::sync::Mutex<Option<AnnouncedInterests>>,
    /// How many sessions the publisher has opened. Each new session resets its copy of the
    /// interests.
    pub(crate) session_count: AtomicU64,
    /// Whether the publisher's key type matches the local one, according to its last session.
    pub(crate) has_same_key_type: AtomicBool,
    /// Whether the access policy denied this node the subscription shortly before the last session
    /// opened. The gap before that session is then reported as `Denied`, not `Disconnected`.
    pub(crate) was_denied: AtomicBool,
    /// How many empty sessions the publisher has tried to open while a full lossless subscription
    /// blocks it. Such a session only reports a gap, so the first few are exempt from backpressure.
    pub(crate) exempt_sessions: AtomicU64,
    /// The losses in this publisher's sessions. If it is a bridge, the same losses also show as
    /// gaps in the original publishers' sequence numbers, and must not be reported twice.
    pub(crate) losses: Mutex<SenderLosses>,
    /// The run and the sequence number of each undecodable or overtaken event. Every reply repeats
    /// them until the publisher confirms them, because replies can be lost.
    pub(crate) undecodable: Mutex<Vec<(u64, u64)>>,
}

/// The interests that were announced to a publisher.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AnnouncedInterests {
    /// The publisher's session count at that time.
    pub(crate) session_count: u64,
    /// How much of the interests the publisher has. `None` if it has replied that it does not
    /// publish this type. If it starts to, it opens a session, which causes a new announcement.
    pub(crate) position: Option<InterestPosition>,
}
