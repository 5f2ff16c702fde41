//! The rate of gossip.

use std::time::Duration;

use foca::Timer;
use tokio::time::Instant;

use super::{Member, MembershipMachine};

/// The interval of gossip in foca's configuration for a LAN.
const GOSSIP_INTERVAL: Duration = Duration::from_millis(200);
/// Above this number of pending updates, which fill about five packets, the gossip rate doubles.
const LARGE_BACKLOG: usize = 128;

impl MembershipMachine {
    /// Sends a round of gossip, or two if the backlog is large, as when a partition heals and every
    /// member announces a new generation. Each update has a fixed number of transmissions, so the
    /// second round only sends packets sooner.
    ///
    /// Without a backlog, the timer is parked so that an idle node sleeps. It keeps running during
    /// a suspicion, because its delay measures a pause of this process.
    pub(super) fn gossip(&mut self, timer: Timer<Member>, now: Instant) {
        // After a change of identity there are two timers, and only foca knows which is stale.
        if self.parked_gossip.is_none() && !self.has_backlog() && !self.has_suspicion() {
            self.parked_gossip = Some((timer, now));
            return;
        }
        self.forward_timer(timer);
        if self.foca.updates_backlog() > LARGE_BACKLOG
            && let Err(error) = self.foca.gossip(&mut self.outputs)
        {
            tracing::debug!(target: "macula::membership::machine", %error, "cannot gossip");
        }
    }

    /// Restarts a parked timer if there is a backlog. The timer keeps its phase, so that the nodes
    /// that receive an update do not all forward it simultaneously.
    pub(super) fn resume_gossip(&mut self, now: Instant) {
        if self.has_backlog()
            && let Some((timer, fired_at)) = self.parked_gossip.take()
        {
            let phase = (now - fired_at).as_nanos() % GOSSIP_INTERVAL.as_nanos();
            let due = now + (GOSSIP_INTERVAL - Duration::from_nanos_u128(phase));
            self.schedule(timer, due);
        }
    }

    fn has_backlog(&self) -> bool {
        self.foca.updates_backlog() > 0 || self.foca.custom_broadcast_backlog() > 0
    }

    fn has_suspicion(&self) -> bool {
        self.timers.values().any(|timer| matches!(timer, Timer::ChangeSuspectToDown { .. }))
    }
}
