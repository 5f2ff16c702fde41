//! Detects mass failures. At one probe per second, a few survivors would list dead members for
//! minutes.
//!
//! A failed probe starts a *sweep*, which pings a sample of the members in each probe period. The
//! sample grows exponentially while most pings fail, so a single failure costs only four pings. If
//! most have still failed at the end, all unresponsive members are suspected together. A sweep
//! without any answer suspects no member, because the fault is more likely local.

use std::collections::BTreeSet;
use std::time::Duration;

use foca::{Runtime, State, Timer, TimerToken};
use nebula_util::discard::Discard as _;
use rand::seq::SliceRandom;
use tokio::time::Instant;

use super::MembershipMachine;
use crate::identity::NodeId;
use crate::membership::claims::MemberClaim;
use crate::membership::{Member, MembershipOutput, config_for};

/// The size of the first sample, and the factor by which samples grow.
const SAMPLE_GROWTH_FACTOR: usize = 4;
const MAX_SAMPLE_SIZE: usize = 256;
/// With this many answers, a node has pinged as many times its share of the members, and can leave
/// the rest to the other survivors.
const ENOUGH_ANSWERS: usize = 16;
/// Minimum time between a completed sweep and the next.
const COOLDOWN: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Sweep {
    /// The size of the next sample, or `None` between sweeps.
    sample_size: Option<usize>,
    sampled: BTreeSet<NodeId>,
    in_flight: BTreeSet<NodeId>,
    unresponsive: Vec<Member>,
    not_before: Option<Instant>,
}

impl Sweep {
    pub(super) fn start(&mut self, now: Instant) {
        if self.not_before.is_none_or(|at| at <= now) {
            self.sample_size.get_or_insert(SAMPLE_GROWTH_FACTOR);
        }
    }

    pub(super) fn record(&mut self, member: Member, has_answered: bool) {
        if self.in_flight.remove(&member.id) && !has_answered {
            self.unresponsive.push(member);
        }
    }
}

impl MembershipMachine {
    /// Pings the next sample or finishes the sweep, once the previous sample is complete.
    pub(super) fn advance_sweep(
        &mut self,
        token: TimerToken,
        now: Instant,
        is_preferred: &dyn Fn(&NodeId) -> bool,
    ) {
        let sweep = &mut self.sweep;
        let Some(size) = sweep.sample_size.filter(|_| sweep.in_flight.is_empty()) else { return };
        let answers = sweep.sampled.len() - sweep.unresponsive.len();
        if 2 * answers > sweep.unresponsive.len() {
            // With a third of the members alive, their regular probes are fast enough.
            *sweep = Sweep::default();
            return;
        }
        let members = self.foca.iter_members().map(|known| *known.id());
        let mut sample: Vec<_> =
            members.filter(|member| !sweep.sampled.contains(&member.id)).collect();
        if sample.is_empty() || answers >= ENOUGH_ANSWERS {
            let next = Sweep { not_before: Some(now + COOLDOWN), ..Sweep::default() };
            let finished = std::mem::replace(sweep, next);
            if answers > 0 {
                for member in finished.unresponsive {
                    self.suspect(member, token);
                }
            }
            return;
        }
        sample.shuffle(&mut self.rng);
        sample.sort_by_cached_key(|member| !is_preferred(&member.id));
        sample.truncate(size);
        sweep.sample_size = Some((size * SAMPLE_GROWTH_FACTOR).min(MAX_SAMPLE_SIZE));
        sweep.in_flight.extend(sample.iter().map(|member| member.id));
        sweep.sampled.extend(&sweep.in_flight);
        self.deferred.extend(sample.into_iter().map(MembershipOutput::Ping));
    }

    /// Suspects a member, as foca does after a failed probe.
    fn suspect(&mut self, member: Member, token: TimerToken) {
        let Some(incarnation) = self.state_of(&member).map(MemberClaim::incarnation) else {
            return;
        };
        let suspicion = MemberClaim::new(member, incarnation, State::Suspect);
        self.foca
            .apply_many([suspicion].into_iter(), true, &mut self.outputs)
            .discard("encoding into memory cannot fail");
        let timer = Timer::ChangeSuspectToDown { member_id: member, incarnation, token };
        self.outputs.submit_after(timer, config_for(self.configured_size).suspect_to_down_after);
    }
}
