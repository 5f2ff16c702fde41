//! Applies membership events to links, dials and seeds. Mirrors `members.rs`, `connections/pool.rs`
//! and `join.rs` in `mesh/`.

use bytes::Bytes;
use rand::RngExt;
use tokio::sync::oneshot;

use super::cluster::{Cluster, Event};
use super::node::{Link, id_of, index_of};
use super::records::PendingClaim;
use crate::membership::{Member, MembershipInput, MembershipOutput, Packet, PingTimeouts};
use crate::sim::invariants::{self, ViewChange};
use crate::sim::world::{MS, SECOND, Time};

/// The default limits of a node.
const DIAL_TIMEOUT: Time = 3 * SECOND;
const IDLE_TIMEOUT: Time = 30 * SECOND;
/// Initial and maximum backoff after a failed dial.
const BACKOFF: (Time, Time) = (100 * MS, 10 * SECOND);
/// Initial and maximum backoff between attempts for a seed.
const SEED_ROUND: Time = SECOND;
const SEED_LONGEST: Time = 15 * SECOND;
/// With this many connections, a node gossips only on existing ones.
const MIN_LINKS: usize = 16;
/// The number of seeds. They are the first nodes.
const SEEDS: usize = 3;

impl Cluster {
    /// Corresponds to `MemberTracker::on_membership`.
    pub(super) fn news(&mut self, index: usize, news: MembershipOutput) {
        let now = self.world.now();
        match news {
            MembershipOutput::Send { to, packet } => self.send(index, to, packet),
            MembershipOutput::Up(member) => {
                let subject = index_of(&member.id);
                if subject == index {
                    return;
                }
                let node = &mut self.nodes[index];
                let new = node.alive.insert(member.id, member).is_none();
                if node.links.get(&subject).is_some_and(|link| link.generation < member.generation)
                {
                    node.links.remove(&subject);
                    node.pauses.remove(&subject);
                }
                self.world
                    .trace
                    .line(now, format_args!("{index} up {subject}.{} {new}", member.generation));
                let reason = invariants::rises(&mut node.highest, &member);
                self.note(reason);
                self.view_changes.push(ViewChange { at: now, observer: index, subject, up: true });
            }
            MembershipOutput::Down(member) => {
                let subject = index_of(&member.id);
                let node = &mut self.nodes[index];
                let known = node.alive.get(&member.id);
                if known.is_none_or(|known| known.generation > member.generation) {
                    return;
                }
                node.alive.remove(&member.id);
                invariants::mark_dead(&mut node.highest, &member);
                self.world
                    .trace
                    .line(now, format_args!("{index} down {subject}.{}", member.generation));
                if let Some(link) = node.links.get(&subject).copied()
                    && link.generation <= member.generation
                {
                    node.links.remove(&subject);
                    self.close(index, subject, link.life);
                }
                self.view_changes.push(ViewChange { at: now, observer: index, subject, up: false });
            }
            MembershipOutput::Redial(member) => {
                let subject = index_of(&member.id);
                if subject != index && !self.nodes[index].links.contains_key(&subject) {
                    self.dial(index, subject, None);
                }
            }
            MembershipOutput::Renewed(me) => {
                self.world.trace.line(now, format_args!("{index} renews .{}", me.generation));
                self.nodes[index].renewals += 1;
                self.nodes[index].me = me;
                self.update_record(index);
            }
            MembershipOutput::Verify { claimed, known_generation, ping, from } => {
                self.verify_claim(index, PendingClaim { claimed, ping, from }, known_generation);
            }
            MembershipOutput::Ping(member) => {
                self.ping(index, member, PingTimeouts::PROBE, MembershipInput::Pinged);
            }
            MembershipOutput::MemberTableReceived => self.nodes[index].introduced = true,
            MembershipOutput::Hint { hint, from } => self.on_hint(index, &hint, from),
            MembershipOutput::Idle => {}
        }
    }

    /// Corresponds to `MemberTracker::send_packet`.
    fn send(&mut self, from: usize, to: Member, packet: Bytes) {
        let reason = invariants::fits(&packet);
        self.note(reason);
        let (to, packet) = match self.alternative(from, &to, &packet) {
            Some(other) => other,
            None => (to, packet),
        };
        let peer = index_of(&to.id);
        let node = &mut self.nodes[from];
        let now = self.world.now();
        let quiet = |link: &Link| link.unanswered.is_some_and(|at| at + IDLE_TIMEOUT < now);
        node.links.retain(|index, link| *index != peer || !quiet(link));
        if let Some(link) = node.links.get_mut(&peer) {
            link.unanswered.get_or_insert(now);
            let lives = (node.life, link.life);
            // Packets that wait for a dial are sent after it has succeeded.
            node.count_packet(Packet::purpose(&packet), packet.len() as u64 + 1);
            let trips = self.network.packet_delays(from, peer, now, &mut self.world.rng);
            for after in trips.into_iter().flatten() {
                let packet = packet.clone();
                self.world.plan(now + after, Event::Packet { from, to: peer, lives, packet });
            }
        } else if node.alive.contains_key(&to.id) {
            self.dial(from, peer, Some(packet));
        }
    }

    /// Corresponds to `MemberTracker::alternative_channel`.
    fn alternative(&mut self, from: usize, to: &Member, packet: &[u8]) -> Option<(Member, Bytes)> {
        let node = &self.nodes[from];
        if node.links.contains_key(&index_of(&to.id)) || node.links.len() < MIN_LINKS {
            return None;
        }
        let chosen = self.world.rng.random_range(0..node.links.len());
        let member = *node.alive.get(&id_of(*node.links.keys().nth(chosen)?))?;
        Some((member, Packet::redirected(packet, member)?.into()))
    }

    /// Closes a connection if the node exceeds its connection limit.
    fn close_surplus(&mut self, index: usize) {
        let links = &self.nodes[index].links;
        if links.len() > self.network.conditions.kept_links {
            let chosen = self.world.rng.random_range(0..links.len());
            let closed = links.iter().nth(chosen).map(|(peer, link)| (*peer, link.life));
            if let Some((peer, life)) = closed {
                self.nodes[index].links.remove(&peer);
                self.close(index, peer, life);
            }
        }
    }

    pub(super) fn dial(&mut self, from: usize, to: usize, packet: Option<Bytes>) {
        let now = self.world.now();
        let node = &mut self.nodes[from];
        if let Some(waiting) = node.dials.get_mut(&to) {
            waiting.extend(packet);
            return;
        }
        if packet.is_some() && node.is_backing_off(to, now) {
            return;
        }
        node.dials.insert(to, packet.into_iter().collect());
        node.dialled += 1;
        let life = node.life;
        // Simulates the handshake: the hello, the proof and its response, each with
        // retransmissions.
        let rng = &mut self.world.rng;
        let trips = [(from, to), (to, from), (from, to), (to, from)];
        let mut time = Some(0);
        for (a, b) in trips {
            time = time.and_then(|t| Some(t + self.network.message_delay(a, b, now + t, rng)?));
        }
        let peer = &self.nodes[to];
        let answers = peer.up && !peer.paused;
        let (after, works) = match time.filter(|time| *time < DIAL_TIMEOUT && answers) {
            Some(time) => (time, true),
            None => (DIAL_TIMEOUT, false),
        };
        self.world.plan(now + after, Event::Dialled { from, to, life, works });
    }

    pub(super) fn dialled(&mut self, from: usize, to: usize, works: bool) {
        let waiting = self.nodes[from].dials.remove(&to).unwrap_or_default();
        let now = self.world.now();
        if !works || !self.nodes[to].up || self.nodes[to].paused {
            let half = self.world.rng.random_range(0..=1000);
            let pause = self.nodes[from].pauses.entry(to).or_insert((0, 0));
            let longest = (BACKOFF.0 << pause.0.min(16)).min(BACKOFF.1);
            *pause = (pause.0 + 1, now + longest / 2 + longest * half / 2000);
            self.finish_pings_of(from, to, false);
            return self.nodes[from].seed_failed(to, now, SEED_ROUND, SEED_LONGEST);
        }
        self.nodes[from].seed_met(to, now + SEED_ROUND);
        self.world.trace.line(now, format_args!("{from}={to}"));
        let joining = [from, to].map(|end| {
            let node = &self.nodes[end];
            node.alive.is_empty() || !node.introduced
        });
        let ends = [(from, to), (to, from)];
        let (mes, lives) =
            ([from, to].map(|end| self.nodes[end].me), [from, to].map(|end| self.nodes[end].life));
        for (at, (here, there)) in ends.into_iter().enumerate() {
            let other = 1 - at;
            let link =
                Link { life: lives[other], generation: mes[other].generation, unanswered: None };
            self.nodes[here].links.insert(there, link);
            self.nodes[here].pauses.remove(&there);
            self.send_record(here, there, here);
            self.take(here, MembershipInput::Alive(mes[other]));
            if joining[other] {
                let (reply, mut table) = oneshot::channel();
                self.take(here, MembershipInput::GetTable(reply));
                let table = table.try_recv().unwrap();
                let carried = self.network.message_delay(here, there, now, &mut self.world.rng);
                if let Some(after) = carried {
                    let life = lives[other];
                    let table = Event::Table { from: here, to: there, life, table };
                    self.world.plan(now + after, table);
                }
            }
        }
        for packet in waiting {
            self.send(from, mes[1], packet);
        }
        self.finish_pings_of(from, to, true);
        self.close_surplus(from);
        self.close_surplus(to);
        self.settle(to);
    }

    pub(super) fn plan_seeds(&mut self, node: usize, after: Time) {
        let life = self.nodes[node].life;
        self.world.plan(self.world.now() + after, Event::Seeds { node, life });
    }

    pub(super) fn seeds(&mut self, index: usize) {
        let now = self.world.now();
        for seed in (0..SEEDS.min(self.nodes.len())).filter(|seed| *seed != index) {
            let node = &self.nodes[index];
            let due = node.seeds.get(&seed).is_none_or(|(_, due)| *due <= now);
            if due && !node.alive.contains_key(&id_of(seed)) {
                self.dial(index, seed, None);
            }
        }
        self.plan_seeds(index, SEED_ROUND);
    }
}
