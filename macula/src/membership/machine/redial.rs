//! Redials lost members. Two nodes that declared each other dead normally reconnect through mutual
//! peers, which is impossible if all those peers have restarted since. Nodes that left are not
//! redialled.

use foca::Timer;
use nebula_util::collect::CollectMap as _;
use tokio::time::Instant;

use super::MembershipMachine;
use crate::membership::{Member, MembershipOutput, REDIAL_INTERVAL};

/// The number of lost members that are redialled when one proves to be alive.
const REDIAL_FANOUT: usize = 4;

impl MembershipMachine {
    pub(super) fn redial_periodically(&mut self, timer: Timer<Member>, now: Instant) {
        let target = self.redial(1).pop();
        if self.foca.num_members() > 0 {
            return self.forward_timer(timer);
        }
        // Without a live member foca sends nothing, so other nodes would never learn that this node
        // has since changed its identity.
        if let Some(target) = target
            && let Err(error) = self.foca.announce(target, &mut self.outputs)
        {
            tracing::debug!(
                target: "macula::membership::machine",
                %error,
                "cannot contact down member"
            );
        }
        if !self.timers.values().any(|timer| matches!(timer, Timer::PeriodicAnnounceDown(_))) {
            self.schedule(timer, now + REDIAL_INTERVAL);
        }
    }

    /// This node or a peer was wrongly declared dead, so the lost members may be back too. Each of
    /// them that answers causes further dials, but only once, because it then starts a new
    /// generation.
    pub(super) fn redial_after_false_death(&mut self) {
        self.redial(REDIAL_FANOUT);
    }

    /// Dials and returns up to `limit` lost members, round-robin.
    fn redial(&mut self, limit: usize) -> Vec<Member> {
        let known = self.foca.iter_membership_state();
        let down = known.filter(|known| known.state() == foca::State::Down);
        let (departed, mut lost): (Vec<Member>, Vec<Member>) =
            down.map(|known| *known.id()).partition(|member| self.has_left(member));
        self.departed = departed.iter().map(|member| (member.id, member.generation)).collect_map();
        lost.sort_unstable_by_key(|member| (member.id <= self.last_redialled, member.id));
        lost.truncate(limit);
        for member in &lost {
            self.last_redialled = member.id;
            self.deferred.push(MembershipOutput::Redial(*member));
        }
        lost
    }
}
