//! The rate of gossip.

use foca::Timer;

use super::{Member, MembershipMachine};

/// Above this number of pending updates, which fill about five packets, the gossip rate doubles.
const LARGE_BACKLOG: usize = 128;

impl MembershipMachine {
    /// Sends a round of gossip, or two if the backlog is large, as when a partition heals and every
    /// member announces a new generation. Each update has a fixed number of transmissions, so the
    /// second round only sends packets sooner.
    pub(super) fn gossip(&mut self, timer: Timer<Member>) {
        self.forward_timer(timer);
        if self.foca.updates_backlog() > LARGE_BACKLOG
            && let Err(error) = self.foca.gossip(&mut self.outputs)
        {
            tracing::debug!(target: "macula::membership::machine", %error, "cannot gossip");
        }
    }
}
