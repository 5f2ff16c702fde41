//! The sequence numbers that a hub's relay has spent on uploads which it then rejected.
//!
//! A subscriber counts the numbers between two of its sessions as missed. But a leaf repeats a
//! rejected upload under new numbers, so the hub begins the later session earlier by as many.

use macula::identity::NodeId;
use nebula_util::event_store::CompactedLog;

/// Beyond these limits, a subscriber counts too many events as missed.
const MAX_UPLOADS: usize = 1 << 16;
const MAX_SUBSCRIBERS: usize = 1024;

#[derive(Debug, Default)]
pub(crate) struct RejectedUploads {
    /// The length of each upload, under its first sequence number.
    uploads: CompactedLog<u64, u64>,
    /// The number up to which each subscriber that has left had acknowledged.
    subscribers: CompactedLog<NodeId, u64>,
}

impl RejectedUploads {
    pub(crate) fn add(&mut self, first: u64, count: u64) {
        self.uploads.insert(first, first, count, 0);
        self.uploads.pop_excess(MAX_UPLOADS, usize::MAX);
    }

    pub(crate) fn on_session_closed(&mut self, subscriber: NodeId, acked_until: u64) {
        self.subscribers.push(subscriber, acked_until, 0);
        self.subscribers.pop_excess(MAX_SUBSCRIBERS, usize::MAX);
    }

    /// How many sequence numbers rejected uploads have used since this subscriber last acknowledged
    /// an event. Its next session starts that much earlier.
    pub(crate) fn count_for(&self, subscriber: &NodeId) -> u64 {
        let Some((_, acked_until)) = self.subscribers.get(subscriber) else { return 0 };
        self.uploads.since(*acked_until).map(|(.., count)| count).sum()
    }
}
