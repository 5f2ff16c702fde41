//! Probe target selection.

use std::time::Duration;

use bytes::Bytes;
use foca::{AccumulatingRuntime, Notification, Runtime, Timer};

use super::{Member, MembershipMachine};
use crate::identity::NodeId;
use crate::membership::claims::Packet;

/// Every 32nd probe may target any member, so that the connections of a large cluster rotate, and
/// members without connections are probed too.
const ANY_MEMBER_INTERVAL: usize = 32;
/// Maximum number of members skipped for one probe.
const MAX_SKIPPED_MEMBERS: usize = 256;

impl MembershipMachine {
    /// Probes the next member for which `is_preferred` returns true, if there is one. In a large
    /// cluster this node is connected to few members, and opening a connection costs more than
    /// several seconds' worth of all other traffic. Connections link random nodes, so each member
    /// is still probed once a second by one of its connected peers.
    pub(super) fn probe(&mut self, timer: &Timer<Member>, is_preferred: &dyn Fn(&NodeId) -> bool) {
        self.probes = self.probes.wrapping_add(1);
        let max_skipped = match self.probes % ANY_MEMBER_INTERVAL {
            0 => 0,
            _ => self.foca.num_members().min(MAX_SKIPPED_MEMBERS),
        };
        for skipped in 0..=max_skipped {
            let mut probe = HeldProbe::new(&mut self.outputs);
            // foca selects the member. If the previous member was skipped, foca reports an
            // incomplete probe and continues.
            if let Err(error) = self.foca.handle_timer(timer.clone(), &mut probe)
                && skipped == 0
            {
                tracing::debug!(
                    target: "macula::membership::machine::probe",
                    %error,
                    "probe timer rejected"
                );
            }
            match &probe.ping {
                Some((to, packet)) if skipped < max_skipped && !is_preferred(&to.id) => {
                    // Each update has a limited number of transmissions, and this ping has consumed
                    // one.
                    if let Some(gossip) = Packet::ping_to_gossip(packet) {
                        probe.outputs.send_to(*to, &gossip);
                    }
                }
                _ => return probe.release(),
            }
        }
    }
}

/// Buffers a probe that foca has started: its ping and the timers for its next steps.
struct HeldProbe<'o> {
    outputs: &'o mut AccumulatingRuntime<Member>,
    ping: Option<(Member, Bytes)>,
    timers: Vec<(Timer<Member>, Duration)>,
}

impl<'o> HeldProbe<'o> {
    fn new(outputs: &'o mut AccumulatingRuntime<Member>) -> Self {
        Self { outputs, ping: None, timers: Vec::new() }
    }

    fn release(self) {
        if let Some((to, packet)) = self.ping {
            self.outputs.send_to(to, &packet);
        }
        for (timer, after) in self.timers {
            self.outputs.submit_after(timer, after);
        }
    }
}

impl Runtime<Member> for HeldProbe<'_> {
    fn notify(&mut self, notification: Notification<'_, Member>) {
        self.outputs.notify(notification);
    }

    fn send_to(&mut self, to: Member, data: &[u8]) {
        self.ping = Some((to, Bytes::copy_from_slice(data)));
    }

    fn submit_after(&mut self, event: Timer<Member>, after: Duration) {
        match event {
            Timer::ProbeRandomMember(_) | Timer::SendIndirectProbe { .. } => {
                self.timers.push((event, after));
            }
            _ => self.outputs.submit_after(event, after),
        }
    }
}
