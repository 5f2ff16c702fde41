//! Simulates reliable pings, as in `mesh/gossip/verify.rs`. Each ping and each answer counts as one packet;
//! QUIC's retransmissions do not.

use rand::Rng;

use super::cluster::{Cluster, Event};
use super::node::index_of;
use crate::membership::{Member, MembershipInput, PingTimeouts};
use crate::mesh::gossip::verify::PING_INTERVAL;
use crate::sim::world::Time;

/// An upper bound on the size of a ping or its answer.
const PING_BYTES: u64 = 16;

/// Turns the member and whether it has answered into the machine's input.
type Report = fn(Member, bool) -> MembershipInput;

pub(super) struct PendingPing {
    member: Member,
    is_dial: bool,
    report: Report,
}

impl Cluster {
    /// Corresponds to `ClaimVerifier::is_alive`.
    pub(super) fn ping(
        &mut self,
        from: usize,
        member: Member,
        timeouts: PingTimeouts,
        report: Report,
    ) {
        let to = index_of(&member.id);
        let now = self.world.now();
        let node = &mut self.nodes[from];
        let is_dial = !node.links.contains_key(&to);
        let may_dial = node.alive.contains_key(&member.id);
        let timeout =
            if is_dial { timeouts.dial.filter(|_| may_dial) } else { Some(timeouts.ping) };
        let Some(timeout) = timeout else { return self.take(from, report(member, false)) };
        let question = self.world.rng.next_u64();
        node.questions.insert(question, PendingPing { member, is_dial, report });
        let timed_out = Event::PingResult { to: from, life: node.life, question, alive: false };
        self.world.plan(now + timeout.as_micros() as Time, timed_out);
        if is_dial {
            self.dial(from, to, None);
        } else {
            self.send_ping(from, question);
        }
    }

    pub(super) fn send_ping(&mut self, from: usize, question: u64) {
        let now = self.world.now();
        let node = &mut self.nodes[from];
        let Some(ping) = node.questions.get(&question) else { return };
        let to = index_of(&ping.member.id);
        let Some(link) = node.links.get(&to) else { return };
        let lives = (node.life, link.life);
        node.count_packet("ping", PING_BYTES);
        if let Some(after) = self.network.message_delay(from, to, now, &mut self.world.rng) {
            self.world.plan(now + after, Event::PingReceived { from, to, lives, question });
        }
        let resend_at = now + PING_INTERVAL.as_micros() as Time;
        self.world.plan(resend_at, Event::PingDue { node: from, question });
    }

    pub(super) fn on_ping(&mut self, from: usize, to: usize, lives: (u32, u32), question: u64) {
        let now = self.world.now();
        self.nodes[to].count_packet("pong", PING_BYTES);
        if let Some(after) = self.network.message_delay(to, from, now, &mut self.world.rng) {
            let answer = Event::PingResult { to: from, life: lives.0, question, alive: true };
            self.world.plan(now + after, answer);
        }
    }

    pub(super) fn on_ping_result(&mut self, index: usize, question: u64, is_alive: bool) {
        if let Some(ping) = self.nodes[index].questions.remove(&question) {
            self.take(index, (ping.report)(ping.member, is_alive));
        }
    }

    /// Reports the result of a dial to the pings that wait for it.
    pub(super) fn finish_pings_of(&mut self, from: usize, to: usize, is_alive: bool) {
        let waits =
            |_: &u64, ping: &mut PendingPing| ping.is_dial && index_of(&ping.member.id) == to;
        let finished: Vec<_> = self.nodes[from].questions.extract_if(.., waits).collect();
        for (_, ping) in finished {
            self.take(from, (ping.report)(ping.member, is_alive));
        }
    }
}
