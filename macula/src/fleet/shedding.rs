//! How a hub without its cluster treats the leaves that ask to attach.
//!
//! The hub cannot tell whether it is partitioned or the only survivor. So it makes each leaf look
//! for another hub for a while, and stays the last resort of those that find none.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use crate::identity::NodeId;

/// How long a redirected leaf must try other hubs. It stays attached meanwhile.
const SEARCH_TIME: Duration = Duration::from_secs(30);
/// A leaf that returns later than this has been elsewhere, and must search again.
const RETURN_TIME: Duration = Duration::from_secs(150);
/// Twice the leaves of the largest hub.
const MAX_REMEMBERED: usize = 1 << 17;

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Verdict {
    Attach,
    AttachAndRedirect,
    Reject,
}

/// When each leaf was redirected.
pub(super) struct Shedding(BTreeMap<NodeId, Instant>);

impl Shedding {
    pub(super) fn new(redirected: impl Iterator<Item = NodeId>, now: Instant) -> Self {
        Self(redirected.map(|leaf| (leaf, now)).collect())
    }

    pub(super) fn on_request(&mut self, leaf: NodeId, now: Instant) -> Verdict {
        match self.0.get(&leaf).map(|at| now.saturating_duration_since(*at)) {
            Some(searched) if searched < SEARCH_TIME => Verdict::Reject,
            Some(searched) if searched < RETURN_TIME => Verdict::Attach,
            None if self.0.len() >= MAX_REMEMBERED => Verdict::Attach,
            _ => {
                self.0.insert(leaf, now);
                Verdict::AttachAndRedirect
            }
        }
    }
}
