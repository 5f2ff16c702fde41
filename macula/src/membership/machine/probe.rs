//! Selects probe targets, and repeats an unacknowledged probe as a reliable ping.

use std::time::Duration;

use bytes::Bytes;
use foca::{
    AccumulatingRuntime, Message, Notification, ProbeNumber, Runtime, State, Timer, TimerToken,
};
use tokio::time::Instant;

use super::{Member, MembershipMachine, MembershipOutput};
use crate::identity::NodeId;
use crate::membership::claims::Packet;

/// Every 32nd probe may target any member, so that the connections of a large cluster rotate, and
/// members without connections are probed too.
const UNRESTRICTED_PROBE_INTERVAL: usize = 32;
/// Maximum number of members skipped for one probe.
const MAX_SKIPPED_MEMBERS: usize = 256;
/// Delay before an unacknowledged probe is repeated as a ping. foca starts indirect probes after
/// twice this time, so an answer saves their twelve packets.
const PING_DELAY: Duration = Duration::from_millis(250);

/// The current probe, until its target has answered.
pub(super) struct PendingProbe {
    target: Member,
    number: ProbeNumber,
    /// `None` once the ping has been sent.
    pub(super) ping_at: Option<Instant>,
}

impl MembershipMachine {
    /// Probes the next member for which `is_preferred` returns true, if there is one. In a large
    /// cluster this node is connected to few members, and opening a connection costs more than
    /// several seconds' worth of all other traffic. Connections link random nodes, so each member
    /// is still probed once a second by one of its connected peers.
    pub(super) fn probe(
        &mut self,
        token: TimerToken,
        now: Instant,
        is_preferred: &dyn Fn(&NodeId) -> bool,
    ) {
        self.probes = self.probes.wrapping_add(1);
        let max_skipped = match self.probes % UNRESTRICTED_PROBE_INTERVAL {
            0 => 0,
            _ => self.foca.num_members().min(MAX_SKIPPED_MEMBERS),
        };
        for skipped in 0..=max_skipped {
            let mut probe = BufferedProbe::new(&mut self.outputs);
            // foca selects the member. If the previous member was skipped, foca reports an
            // incomplete probe and continues.
            if let Err(error) = self.foca.handle_timer(Timer::ProbeRandomMember(token), &mut probe)
                && skipped == 0
            {
                tracing::debug!(
                    target: "macula::membership::machine::probe",
                    %error,
                    "probe timer rejected"
                );
            }
            if probe.has_previous_failed {
                self.sweep.start(now);
            }
            match &probe.ping {
                Some((to, packet)) if skipped < max_skipped && !is_preferred(&to.id) => {
                    // Each update has a limited number of transmissions, and this ping has consumed
                    // one.
                    if let Some(gossip) = Packet::ping_to_gossip(packet) {
                        probe.outputs.send_to(*to, &gossip);
                    }
                }
                _ => {
                    // A timer from before a change of identity starts no probe.
                    if let Some(pending) = probe.release(now) {
                        self.pending_probe = Some(pending);
                        self.advance_sweep(token, now, is_preferred);
                    }
                    return;
                }
            }
        }
    }

    pub(super) fn record_ack(&mut self, packet: &Packet<'_>) {
        self.pending_probe.take_if(|probe| {
            probe.target == packet.from && packet.message == Message::Ack(probe.number)
        });
    }

    pub(super) fn ping_if_unacknowledged(&mut self, now: Instant) {
        if let Some(probe) = &mut self.pending_probe
            && probe.ping_at.take_if(|at| *at <= now).is_some()
        {
            self.deferred.push(MembershipOutput::Ping(probe.target));
        }
    }

    /// Passes an answer from the probe's target to foca, as the acknowledgement that was lost.
    pub(super) fn on_pinged(
        &mut self,
        member: Member,
        has_answered: bool,
    ) -> Result<(), foca::Error> {
        self.sweep.record(member, has_answered);
        let probe = self.pending_probe.take_if(|probe| has_answered && probe.target == member);
        let is_member = self.state_of(&member).is_some_and(|known| known.state() != State::Down);
        let Some(probe) = probe.filter(|_| is_member) else { return Ok(()) };
        let me = *self.foca.identity();
        let ack = Packet::compose(member, me, Message::Ack(probe.number), Vec::new());
        self.foca.handle_data(&ack, &mut self.outputs)
    }
}

/// Buffers a probe that foca has started: its ping and the timers for its next steps.
struct BufferedProbe<'o> {
    outputs: &'o mut AccumulatingRuntime<Member>,
    ping: Option<(Member, Bytes)>,
    timers: Vec<(Timer<Member>, Duration)>,
    has_previous_failed: bool,
}

impl<'o> BufferedProbe<'o> {
    fn new(outputs: &'o mut AccumulatingRuntime<Member>) -> Self {
        Self { outputs, ping: None, timers: Vec::new(), has_previous_failed: false }
    }

    fn release(self, now: Instant) -> Option<PendingProbe> {
        for (timer, after) in self.timers {
            self.outputs.submit_after(timer, after);
        }
        let (target, packet) = self.ping?;
        self.outputs.send_to(target, &packet);
        let Message::Ping(number) = Packet::read(&packet)?.message else { return None };
        Some(PendingProbe { target, number, ping_at: Some(now + PING_DELAY) })
    }
}

impl Runtime<Member> for BufferedProbe<'_> {
    fn notify(&mut self, notification: Notification<'_, Member>) {
        self.outputs.notify(notification);
    }

    fn send_to(&mut self, to: Member, data: &[u8]) {
        self.ping = Some((to, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Member>, after: Duration) {
        self.has_previous_failed |= matches!(event, Timer::ChangeSuspectToDown { .. });
        match event {
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.timers.push((event, after));
            }
            _ => self.outputs.submit_after(event, after),
        }
    }
}
