//! Sans-I/O membership state machine, which processes packets, connection events and timers. It has
//! no task and no clock: the driver and the simulation call it.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

mod belief;
mod gossip;
mod input;
mod probe;
mod redial;
pub(crate) mod sweep;

use std::collections::BTreeMap;
use std::time::Duration;

use foca::{AccumulatingRuntime, Foca, OwnedNotification, Timer};
use rand::SeedableRng;
use rand::rngs::StdRng;
use tokio::time::Instant;

use super::claims::{ClaimFilter, HintForwarder, HintInbox, MemberClaim};
use super::codec::PostcardCodec;
use super::{Member, MembershipOutput, config_for};
use crate::identity::NodeId;
use crate::util::log_throttle::PeerLogThrottle;
pub(crate) use belief::read_members;
use probe::PendingProbe;
use sweep::Sweep;

/// A timer this late indicates that the process was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(1);
/// Retention time for a node that left or exited. Gossip about the node dies out within this time.
/// A lost node may return, so it is contacted periodically for a day.
const DEPARTED_RETENTION: Duration = Duration::from_secs(600);
/// The incarnation number used to announce that a node has left.
const LEFT_INCARNATION: u16 = u16::MAX;
/// Grace period for suspicions after the process was paused, so that queued packets are read first.
const PAUSE_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// The membership state machine of one node.
pub(crate) struct MembershipMachine {
    foca: Foca<Member, PostcardCodec, StdRng, HintForwarder>,
    inbox: HintInbox,
    outputs: AccumulatingRuntime<Member>,
    timers: BTreeMap<(Instant, u64), Timer<Member>>,
    timer_sequence: u64,
    /// The gossip timer while there is nothing to gossip, and when it last fired.
    parked_gossip: Option<(Timer<Member>, Instant)>,
    configured_size: u32,
    max_members: usize,
    claims: ClaimFilter,
    /// Expired suspicions. The suspected node is pinged before it is declared dead.
    expired_suspicions: BTreeMap<NodeId, Timer<Member>>,
    /// Nodes that have left, with their last generation. Other nodes that are down are contacted
    /// again.
    departed: BTreeMap<NodeId, u64>,
    /// This node has just changed its identity after it was declared dead.
    renewed: bool,
    /// The cursor for redialling lost members in the order of their ids.
    last_redialled: NodeId,
    /// The number of probes.
    probes: usize,
    pending_probe: Option<PendingProbe>,
    sweep: Sweep,
    rng: StdRng,
    /// The time of the last packet, connection or answer from any peer.
    received_at: Option<Instant>,
    /// Whether this node probes other members. It answers their probes regardless.
    sends_probes: bool,
    /// Rate-limits log lines about peers.
    log: PeerLogThrottle,
    /// Events that are emitted after all others.
    deferred: Vec<MembershipOutput>,
    /// The nodes that this node suspects because of its own probes.
    #[cfg(test)]
    pub(crate) suspected_by_probe: Vec<Member>,
}

impl MembershipMachine {
    pub(crate) fn new(me: Member, seed: u64, max_members: usize) -> Self {
        let (hints, inbox) = HintForwarder::new(max_members);
        let config = config_for(1);
        let rng = StdRng::seed_from_u64(seed);
        Self {
            foca: Foca::with_custom_broadcast(me, config, rng, PostcardCodec, hints),
            inbox,
            outputs: AccumulatingRuntime::new(),
            timers: BTreeMap::new(),
            timer_sequence: 0,
            parked_gossip: None,
            configured_size: 1,
            max_members,
            claims: ClaimFilter::new(max_members.saturating_mul(2)),
            expired_suspicions: BTreeMap::new(),
            departed: BTreeMap::new(),
            renewed: false,
            last_redialled: me.id,
            probes: 0,
            pending_probe: None,
            sweep: Sweep::default(),
            rng: StdRng::seed_from_u64(!seed),
            received_at: None,
            sends_probes: true,
            log: PeerLogThrottle::default(),
            deferred: Vec::new(),
            #[cfg(test)]
            suspected_by_probe: Vec::new(),
        }
    }

    pub(crate) fn with_probes(self, sends_probes: bool) -> Self {
        Self { sends_probes, ..self }
    }

    /// Returns the local identity, and the members that this node considers alive.
    #[cfg(test)]
    pub(crate) fn view(&self) -> (Member, impl Iterator<Item = Member>) {
        (*self.foca.identity(), self.foca.iter_members().map(|member| *member.id()))
    }

    /// Returns the time of the next timer. After a probe was acknowledged, its timer for indirect
    /// probes only updates foca's state, so it waits for the next wakeup.
    pub(crate) fn due(&self) -> Option<Instant> {
        let needs_wakeup = |timer: &Timer<Member>| {
            self.pending_probe.is_some() || !matches!(timer, Timer::SendIndirectProbe { .. })
        };
        let timer =
            self.timers.iter().find(|(_, timer)| needs_wakeup(timer)).map(|((at, _), _)| *at);
        let ping = self.pending_probe.as_ref().and_then(|probe| probe.ping_at);
        timer.into_iter().chain(ping).min()
    }

    /// Handles expired timers. `is_preferred` returns whether a member is preferred as a probe
    /// target, because it is connected or should be. The caller must call [`flush`](Self::flush)
    /// afterwards.
    pub(crate) fn handle_timers(&mut self, now: Instant, is_preferred: &dyn Fn(&NodeId) -> bool) {
        self.postpone_timers_after_pause(now);
        self.ping_if_unacknowledged(now);
        while let Some(entry) = self.timers.first_entry() {
            if entry.key().0 > now {
                return;
            }
            let timer = entry.remove();
            match timer {
                Timer::ChangeSuspectToDown { .. } => self.ping_suspect(timer),
                Timer::ProbeRandomMember(_) if !self.sends_probes => {}
                Timer::ProbeRandomMember(token) => self.probe(token, now, is_preferred),
                Timer::PeriodicGossip(_) => self.gossip(timer, now),
                Timer::PeriodicAnnounceDown(_) => self.redial_periodically(timer, now),
                _ => self.forward_timer(timer),
            }
        }
    }

    fn schedule(&mut self, timer: Timer<Member>, at: Instant) {
        self.timer_sequence += 1;
        self.timers.insert((at, self.timer_sequence), timer);
    }

    /// Returns the state of this generation of a node, unless it is unknown or superseded.
    fn state_of(&self, member: &Member) -> Option<&MemberClaim> {
        self.foca.iter_membership_state().find(|known| known.id() == member)
    }

    fn forward_timer(&mut self, timer: Timer<Member>) {
        // Nothing about a node outlives its entry in the member table.
        if let Timer::RemoveDown(member) = &timer
            && self.state_of(member).is_some_and(|claim| claim.state() == foca::State::Down)
        {
            self.claims.forget(&member.id);
            self.inbox.lock().newest.remove(&member.id);
        }
        if let Err(error) = self.foca.handle_timer(timer, &mut self.outputs) {
            tracing::debug!(
                target: "macula::membership::machine",
                %error,
                "membership timer rejected"
            );
        }
    }

    /// Postpones the timers after the process was paused. Otherwise the pause would make this node
    /// declare others dead before reading their refutations.
    fn postpone_timers_after_pause(&mut self, now: Instant) {
        let Some(late) = self.due().map(|due| now.saturating_duration_since(due)) else { return };
        if late < PAUSE_THRESHOLD {
            return;
        }
        tracing::debug!(target: "macula::membership::machine", ?late, "process stalled");
        for ((at, sequence), timer) in std::mem::take(&mut self.timers) {
            let extension = match timer {
                Timer::ChangeSuspectToDown { .. } => late + PAUSE_GRACE_PERIOD,
                _ => late,
            };
            self.timers.insert((at + extension, sequence), timer);
        }
    }

    /// Evicts down nodes if there are too many, so that they do not crowd out live nodes. They are
    /// evicted in order of expiry, so nodes that left are evicted first.
    fn evict_surplus(&mut self) {
        let capacity = self.max_members.saturating_mul(2);
        let mut surplus = (self.foca.iter_membership_state().len() + 1).saturating_sub(capacity);
        while surplus > 0 {
            let is_removal =
                |(_, timer): &(_, &Timer<Member>)| matches!(timer, Timer::RemoveDown(_));
            let Some(at) = self.timers.iter().find(is_removal).map(|(at, _)| *at) else { return };
            if let Some(timer) = self.timers.remove(&at) {
                self.forward_timer(timer);
            }
            surplus -= 1;
        }
    }

    fn has_left(&self, member: &Member) -> bool {
        self.departed.get(&member.id) == Some(&member.generation)
    }

    /// Emits the results of all inputs and timers since the last call.
    pub(crate) fn flush(&mut self, now: Instant, emit: &mut impl FnMut(MembershipOutput)) {
        self.drain_outputs(now, emit);
        if std::mem::take(&mut self.renewed) {
            // After a change of identity foca is idle until it receives an update, and other nodes
            // cannot send one before they know the new identity. So reactivate foca here.
            if let Err(error) = self.foca.apply_many(std::iter::empty(), false, &mut self.outputs) {
                tracing::debug!(
                    target: "macula::membership::machine",
                    %error,
                    "cannot resume membership under the new identity"
                );
            }
            self.drain_outputs(now, emit);
        }
        self.resume_gossip(now);
        self.resize();
    }

    fn drain_outputs(&mut self, now: Instant, emit: &mut impl FnMut(MembershipOutput)) {
        while let Some((to, packet)) = self.outputs.to_send() {
            emit(MembershipOutput::Send { to, packet });
        }
        while let Some((after, timer)) = self.outputs.to_schedule() {
            #[cfg(test)]
            if let Timer::ChangeSuspectToDown { member_id, .. } = &timer {
                self.suspected_by_probe.push(*member_id);
            }
            let after = match &timer {
                Timer::RemoveDown(member) if self.has_left(member) => DEPARTED_RETENTION,
                _ => after,
            };
            self.schedule(timer, now + after);
        }
        self.evict_surplus();
        while let Some(notification) = self.outputs.to_notify() {
            match notification {
                OwnedNotification::MemberUp(member) => emit(MembershipOutput::Up(member)),
                OwnedNotification::MemberDown(member) => emit(MembershipOutput::Down(member)),
                // A node's new generation may already be down when it replaces the old one.
                OwnedNotification::Rename(_, after) => {
                    if self.foca.iter_members().any(|member| *member.id() == after) {
                        emit(MembershipOutput::Up(after));
                    } else {
                        emit(MembershipOutput::Down(after));
                    }
                }
                OwnedNotification::Rejoin(me) => {
                    self.redial_after_false_death();
                    self.renewed = true;
                    emit(MembershipOutput::Renewed(me));
                }
                OwnedNotification::Active
                | OwnedNotification::Idle
                | OwnedNotification::Defunct => {}
            }
        }
        let hints = std::mem::take(&mut self.inbox.lock().queued);
        for (hint, from) in hints {
            emit(MembershipOutput::Hint { hint, from });
        }
        self.deferred.drain(..).for_each(emit);
    }

    /// Adapts the configuration to the cluster size, rounded up to a power of two, because
    /// suspicion and dissemination times grow with the logarithm of the size.
    fn resize(&mut self) {
        let size = u32::try_from(self.foca.num_members() + 1).unwrap_or(u32::MAX);
        let size = size.checked_next_power_of_two().unwrap_or(size);
        if size == self.configured_size {
            return;
        }
        let config = config_for(size);
        if self.foca.set_config(config).is_ok() {
            self.configured_size = size;
        }
    }
}

#[cfg(test)]
mod tests;
