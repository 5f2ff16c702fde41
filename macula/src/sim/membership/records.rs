//! Simulates how a node verifies claims about other nodes, as in `mesh/gossip/verify.rs`. The directory is
//! modelled only as the generation in each record. Records are sent on a new connection, when their
//! owner changes its generation, and on request. Only small clusters have directory anti-entropy,
//! and it only pulls, so simulated nodes know less than real ones.

use rand::Rng;

use super::cluster::{Cluster, Event};
use super::node::{id_of, index_of};
use crate::identity::NodeId;
use crate::membership::{Member, MembershipInput, PingTimeouts, RecordVersionHint};
use crate::mesh::directory_sync::{MAX_SMALL_DIRECTORY_NODES, MISSED_GOSSIP_DELAY};
use crate::mesh::gossip::verify::RECORD_TIMEOUT;
use crate::sim::world::{SECOND, Time};

/// A claim about a generation of a node. `from` is its sender, or `None` for a suspicion raised by
/// this node's own probes.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingClaim {
    pub(super) claimed: Member,
    pub(super) ping: Option<PingTimeouts>,
    pub(super) from: Option<NodeId>,
}

impl Cluster {
    /// Corresponds to `ClaimVerifier::verify`.
    pub(super) fn verify_claim(&mut self, index: usize, doubt: PendingClaim, known: u64) {
        let PendingClaim { claimed, from, .. } = doubt;
        let subject = index_of(&claimed.id);
        if claimed.generation <= known || self.has_record(index, &claimed) {
            return self.has_begun(index, doubt);
        }
        let question = self.world.rng.next_u64();
        self.nodes[index].pending_records.insert(question, doubt);
        let links = &self.nodes[index].links;
        let teller = from.map(|from| index_of(&from)).filter(|from| links.contains_key(from));
        self.pull(index, teller.unwrap_or(subject), subject);
        let end = self.world.now() + RECORD_TIMEOUT.as_micros() as Time;
        let life = self.nodes[index].life;
        self.world.plan(end, Event::RecordTimeout { to: index, life, question });
    }

    fn has_record(&self, index: usize, claimed: &Member) -> bool {
        let known = self.nodes[index].records.get(&index_of(&claimed.id));
        known.is_some_and(|known| *known >= claimed.generation)
    }

    /// Continues a verification once the claimed generation is known to exist. That generation may
    /// have died since.
    fn has_begun(&mut self, index: usize, PendingClaim { claimed, ping, .. }: PendingClaim) {
        if let Some(timeouts) = ping {
            let report = |member, is_alive: bool| MembershipInput::Verified(member, !is_alive);
            self.ping(index, claimed, timeouts, report);
        } else {
            self.take(index, MembershipInput::Verified(claimed, true));
        }
    }

    pub(super) fn on_record_timeout(&mut self, index: usize, question: u64) {
        if let Some(doubt) = self.nodes[index].pending_records.remove(&question) {
            self.take(index, MembershipInput::Verified(doubt.claimed, false));
        }
    }

    /// Requests the record of a node from a connected peer.
    fn pull(&mut self, from: usize, to: usize, subject: usize) {
        let now = self.world.now();
        let Some(link) = self.nodes[from].links.get(&to) else { return };
        let lives = (self.nodes[from].life, link.life);
        if let Some(after) = self.network.message_delay(from, to, now, &mut self.world.rng) {
            self.world.plan(now + after, Event::Pulled { from, to, lives, subject });
        }
    }

    pub(super) fn on_pull(&mut self, from: usize, to: usize, lives: (u32, u32), subject: usize) {
        if self.nodes[to].links.get(&from).is_some_and(|link| link.life == lives.0) {
            self.send_record(to, from, subject);
        }
    }

    /// Sends a known record on the connection to another node.
    pub(super) fn send_record(&mut self, from: usize, to: usize, subject: usize) {
        let now = self.world.now();
        let node = &self.nodes[from];
        let (Some(link), Some(generation)) = (node.links.get(&to), node.records.get(&subject))
        else {
            return;
        };
        let (life, generation) = (link.life, *generation);
        if let Some(after) = self.network.message_delay(from, to, now, &mut self.world.rng) {
            self.world.plan(now + after, Event::Record { to, life, subject, generation });
        }
    }

    pub(super) fn on_record(&mut self, index: usize, subject: usize, generation: u64) {
        let member = Member { generation, ..self.nodes[subject].me };
        // Corresponds to `DirectorySync::check_generation`.
        if !self.has_record(index, &member) && self.is_member_outdated(index, &member) {
            let due = self.world.now() + MISSED_GOSSIP_DELAY.as_micros() as Time;
            let life = self.nodes[index].life;
            self.world.plan(due, Event::GossipOverdue { to: index, life, member });
        }
        let known = self.nodes[index].records.entry(subject).or_insert(0);
        *known = generation.max(*known);
        let pending_records = self.nodes[index].pending_records.clone();
        for (question, doubt) in pending_records {
            if self.has_record(index, &doubt.claimed) {
                self.nodes[index].pending_records.remove(&question);
                self.has_begun(index, doubt);
            }
        }
    }

    fn is_member_outdated(&self, index: usize, member: &Member) -> bool {
        self.nodes[index].alive.get(&member.id).is_some_and(|it| it.generation < member.generation)
    }

    pub(super) fn on_gossip_overdue(&mut self, index: usize, member: Member) {
        if self.is_member_outdated(index, &member) {
            self.take(index, MembershipInput::RecordUpdated(member));
        }
    }

    /// Pulls the later generations that this second's peer knows, as in
    /// `DirectorySync::run_directory_sync`.
    pub(super) fn compare_directories(&mut self, index: usize) {
        let node = &self.nodes[index];
        if self.nodes.len() > MAX_SMALL_DIRECTORY_NODES || node.links.is_empty() {
            return;
        }
        let turn = (self.world.now() / SECOND) as usize + index;
        let peer = *node.links.keys().nth(turn % node.links.len()).unwrap();
        let is_later =
            |subject: &usize| self.nodes[peer].records.get(subject) > node.records.get(subject);
        for subject in Vec::from_iter(node.records.keys().copied().filter(is_later)) {
            self.pull(index, peer, subject);
        }
    }

    /// Publishes the record of a node after a change of its generation.
    pub(super) fn update_record(&mut self, index: usize) {
        let generation = self.nodes[index].me.generation;
        self.nodes[index].records.insert(index, generation);
        self.announce(index);
        let peers: Vec<_> = self.nodes[index].links.keys().copied().collect();
        peers.into_iter().for_each(|peer| self.send_record(index, peer, index));
    }

    /// Sends a hint that a node has a new record.
    pub(super) fn announce(&mut self, index: usize) {
        let incarnation = self.nodes[index].me.generation;
        let hint = RecordVersionHint { node: id_of(index), incarnation, version: 1 };
        self.take(index, MembershipInput::Announce(hint));
    }

    /// Corresponds to `MemberTracker::on_hint`.
    pub(super) fn on_hint(&mut self, index: usize, hint: &RecordVersionHint, from: Option<Member>) {
        let (subject, node) = (index_of(&hint.node), &self.nodes[index]);
        if subject == index || node.records.get(&subject).is_some_and(|at| *at >= hint.incarnation)
        {
            return;
        }
        let from = from.map(|from| index_of(&from.id));
        let of = [Some(subject), from].into_iter().flatten().find(|of| node.links.contains_key(of));
        if let Some(of) = of {
            self.pull(index, of, subject);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::node::member;
    use super::*;
    use crate::sim::link::Conditions;
    use crate::sim::trace::Trace;
    use crate::sim::world::MS;

    /// A later generation is accepted only after its record has arrived. If no node has the record,
    /// the claim is rejected.
    #[test]
    fn later_generation_is_accepted_only_after_its_record_arrived() {
        let mut cluster = Cluster::new(3, 1, Conditions::good(), Trace::default());
        cluster.run(10 * SECOND).unwrap();
        let later = Member { generation: 7, ..member(2, 0) };
        let tell = |cluster: &mut Cluster| {
            let table = postcard::to_vec([foca::Member::alive(later)].as_slice()).unwrap();
            cluster.take(0, MembershipInput::Table(id_of(1), table.into()));
        };
        let believed = |cluster: &Cluster| cluster.nodes[0].alive[&later.id] == later;
        tell(&mut cluster);
        for _ in 0..20 {
            cluster.run(SECOND / 10).unwrap();
            assert!(!believed(&cluster), "no node has the record");
        }
        cluster.nodes[1].records.insert(2, later.generation);
        tell(&mut cluster);
        assert!(!believed(&cluster), "the record is still in flight");
        cluster.run(20 * MS).unwrap();
        assert!(believed(&cluster));
    }
}
