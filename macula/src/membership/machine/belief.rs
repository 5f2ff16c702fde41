//! Filters received membership claims, and verifies suspicions before a node is declared dead.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use foca::{Message, Runtime, Timer};
use nebula_util::collect::CollectMap as _;
use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::{LEFT_INCARNATION, MembershipMachine};
use crate::directory::encoding::{ListCodecError, decode_list};
use crate::identity::NodeId;
use crate::membership::claims::{ClaimVerdict, MemberClaim, Packet};
use crate::membership::{Member, MembershipOutput, PingTimeouts, config_for};
use crate::util::log_throttle::{LogSubject, LogTopic};

/// The smallest size of a claim: an id, an address, and four small numbers.
const MIN_CLAIM_BYTES: usize = 41;
/// A node that has received nothing for this long may itself be at fault. It is less than the time
/// from a failed probe to a death, and more than from the answers to the sweep after that probe.
const ISOLATION_TIME: Duration = Duration::from_secs(4);

/// Returns up to `limit` live members from a node's member table, by id.
pub(crate) fn read_members(
    table: &[u8],
    limit: usize,
) -> Result<BTreeMap<NodeId, Member>, ListCodecError> {
    let table: Vec<MemberClaim> = decode_list(table, MIN_CLAIM_BYTES, usize::MAX)?;
    let alive = table.iter().filter(|claim| claim.state() != foca::State::Down);
    Ok(alive.take(limit).map(|claim| (claim.id().id, *claim.id())).collect_map())
}

/// The source of a claim.
#[derive(Clone, Copy)]
pub(super) enum ClaimSource {
    /// A packet from this member.
    Packet(NodeId),
    /// This member's member table. Its entries are always treated as third-party claims.
    Table(NodeId),
}

impl MembershipMachine {
    /// Strips unaccepted claims from a packet. Returns `None` if the whole packet is dropped.
    pub(super) fn filter_packet(&mut self, packet: Bytes, now: Instant) -> Option<Bytes> {
        let me = *self.foca.identity();
        let packet = Packet::for_current_generation(&packet, me).map_or(packet, Bytes::from);
        let mut decoded = Packet::read(&packet)?;
        if !self.has_capacity_for(&decoded.from) {
            return None;
        }
        self.forget_unconfirmed_generation(&decoded.from);
        let declared_dead = decoded.declared_dead == Some(me);
        if declared_dead && !self.claims.try_acquire_renewal(now) {
            return None;
        }
        self.record_ack(&decoded);
        let count = decoded.claims.len();
        let from = decoded.from.id;
        // The sender claims that it is leaving. The claim's incarnation is replaced with the
        // departure marker, so that the claim is still recognized as a departure after this node
        // forwards it. A node sends the same claim about its former identity when it switches to
        // another generation.
        let is_departure =
            |claim: &&mut MemberClaim| claim.id().id == from && claim.state() == foca::State::Down;
        let leave_claim = decoded.claims.iter_mut().find(is_departure);
        let departure = leave_claim
            .map(|claim| *claim = MemberClaim::new(*claim.id(), LEFT_INCARNATION, claim.state()));
        decoded.claims.retain(|claim| self.accepts(claim, ClaimSource::Packet(from), now));
        // If there are more hints than possible nodes, some are about nodes that do not exist.
        let is_backlog_full = self.foca.custom_broadcast_backlog() >= self.max_members;
        if decoded.claims.len() == count && !is_backlog_full && departure.is_none() {
            return Some(packet);
        }
        Some(decoded.write(!is_backlog_full).into())
    }

    /// Returns the accepted claims of a member table, or `None` if it does not decode.
    pub(super) fn read_table(
        &mut self,
        sender: NodeId,
        table: &[u8],
        now: Instant,
    ) -> Option<Vec<MemberClaim>> {
        let mut table: Vec<MemberClaim> = match decode_list(table, MIN_CLAIM_BYTES, usize::MAX) {
            Ok(table) => table,
            Err(error) => {
                if let Some(suppressed) =
                    self.log.may_log(LogTopic::BadTable, LogSubject::Node(sender), now)
                {
                    let from = sender;
                    tracing::warn!(
                        target: "macula::membership::machine::belief",
                        %from,
                        %error,
                        left_out = suppressed,
                        "cannot decode member table"
                    );
                }
                return None;
            }
        };
        self.deferred.push(MembershipOutput::MemberTableReceived);
        table.truncate(self.max_members);
        table.retain(|claim| self.accepts(claim, ClaimSource::Table(sender), now));
        Some(table)
    }

    /// Returns whether there is capacity for this member. Always true for a node that is known in
    /// any generation.
    pub(super) fn has_capacity_for(&self, member: &Member) -> bool {
        let mut known = self.foca.iter_membership_state();
        let has_capacity = self.foca.num_members() < self.max_members
            && known.len() < self.max_members.saturating_mul(2);
        has_capacity || known.any(|known| known.id().id == member.id)
    }

    pub(super) fn accepts(
        &mut self,
        claim: &MemberClaim,
        source: ClaimSource,
        now: Instant,
    ) -> bool {
        let (from, sender) = match source {
            ClaimSource::Packet(from) => (Some(from), from),
            ClaimSource::Table(sender) => (None, sender),
        };
        let mut members = self.foca.iter_membership_state();
        let known_count = members.len();
        let known = members.find(|known| known.id().id == claim.id().id);
        let me = self.foca.identity();
        match self.claims.evaluate(claim, from, me, known, known_count, now) {
            ClaimVerdict::Accept => {
                drop(members);
                self.record_if_departed(claim);
                true
            }
            ClaimVerdict::Drop => false,
            ClaimVerdict::Verify => {
                let is_suspect = known.is_some_and(|claim| claim.state() == foca::State::Suspect);
                let known_generation = known.map_or(0, |known| known.id().generation);
                let ping = match (claim.state(), claim.incarnation()) {
                    (foca::State::Down, LEFT_INCARNATION) => Some(PingTimeouts::DEPARTURE),
                    (foca::State::Down, _) if is_suspect => Some(PingTimeouts::CLAIM),
                    (foca::State::Down, _) => Some(PingTimeouts::UNEXPECTED_CLAIM),
                    _ => None,
                };
                let claimed = *claim.id();
                let from = Some(sender);
                self.deferred.push(MembershipOutput::Verify {
                    claimed,
                    known_generation,
                    ping,
                    from,
                });
                false
            }
        }
    }

    /// Records a departure if the accepted claim says that its node has left.
    fn record_if_departed(&mut self, claim: &MemberClaim) {
        if claim.state() == foca::State::Down && claim.incarnation() == LEFT_INCARNATION {
            self.record_departure(claim.id());
        }
    }

    /// Records that a node has left.
    pub(super) fn record_departure(&mut self, member: &Member) {
        if self.departed.len() < self.max_members || self.departed.contains_key(&member.id) {
            let generation = self.departed.entry(member.id).or_insert(member.generation);
            *generation = member.generation.max(*generation);
        }
    }

    /// Called on direct contact with `member`: discards any later generation of that node that is
    /// known only from third-party claims.
    pub(super) fn forget_unconfirmed_generation(&mut self, member: &Member) {
        if !self.claims.confirm(&member.id) {
            return;
        }
        let is_unconfirmed =
            |known: &Member| known.id == member.id && known.generation > member.generation;
        let known = self.foca.iter_membership_state().map(|known| *known.id()).find(is_unconfirmed);
        let Some(known) = known else { return };
        // This incarnation overrides all claims of other nodes about that generation.
        let down = foca::Member::new(known, u16::MAX, foca::State::Down);
        self.foca
            .apply_many([down].into_iter(), false, &mut self.outputs)
            .discard("nothing is encoded or sent");
        self.foca
            .handle_timer(Timer::RemoveDown(known), &mut self.outputs)
            .discard("nothing is encoded or sent");
    }

    /// Adds a member whose new record has arrived. The record overrides an earlier verdict that
    /// this generation is dead, because the member cannot refute a verdict that it never learns of.
    pub(super) fn admit_from_record(&mut self, member: Member) -> Result<(), foca::Error> {
        if !self.has_capacity_for(&member) || self.has_left(&member) {
            return Ok(());
        }
        self.foca.handle_timer(Timer::RemoveDown(member), &mut self.outputs)?;
        self.foca.apply_many([foca::Member::alive(member)].into_iter(), false, &mut self.outputs)
    }

    /// Handles an expired suspicion: the node is pinged once more before it is declared dead.
    pub(super) fn ping_suspect(&mut self, timer: Timer<Member>) {
        let Timer::ChangeSuspectToDown { member_id, .. } = &timer else { return };
        if self.is_refuted(&timer) {
            return;
        }
        let claimed = *member_id;
        let known_generation = member_id.generation;
        self.expired_suspicions.insert(claimed.id, timer);
        let ping = Some(PingTimeouts::SUSPECT);
        self.deferred.push(MembershipOutput::Verify {
            claimed,
            known_generation,
            ping,
            from: None,
        });
    }

    /// Applies the result of a verification: whether the claim or the suspicion about this
    /// generation of a node was true. A claim about another generation is verified separately.
    pub(super) fn complete_verification(
        &mut self,
        claimed: &Member,
        is_confirmed: bool,
        now: Instant,
    ) -> Result<(), foca::Error> {
        let suspicion = self.expired_suspicions.get(&claimed.id).and_then(suspected);
        if let Some((suspect, incarnation)) = suspicion
            && suspect.generation == claimed.generation
            && let Some(timer) = self.expired_suspicions.remove(&claimed.id)
            && !self.is_refuted(&timer)
        {
            if !is_confirmed {
                let suspicion = MemberClaim::new(suspect, incarnation, foca::State::Suspect);
                self.ask_to_refute(suspicion, timer, now);
            } else if self.received_at.is_none_or(|at| at + ISOLATION_TIME <= now) {
                // This node may be at fault, so neither the suspect nor other members are told.
                let down = [MemberClaim::down(suspect)].into_iter();
                self.foca.apply_many(down, false, &mut self.outputs)?;
            } else {
                self.forward_timer(timer);
            }
        }
        let claim = self.claims.complete_verification(claimed, is_confirmed);
        if let Some(claim) = &claim {
            self.record_if_departed(claim);
        }
        self.foca.apply_many(claim.into_iter(), true, &mut self.outputs)
    }

    /// Sends a suspicion to a suspect that is alive but has missed the gossip, and extends the
    /// timeout. The acknowledgement carries the refutation.
    fn ask_to_refute(&mut self, suspicion: MemberClaim, timer: Timer<Member>, now: Instant) {
        let suspect = *suspicion.id();
        let me = *self.foca.identity();
        let packet = Packet::compose(me, suspect, Message::Ping(0), vec![suspicion]);
        self.outputs.send_to(suspect, &packet);
        // Each probe that failed in the meantime has already started such a timer.
        if !self.is_pending(&timer) {
            self.schedule(timer, now + config_for(self.configured_size).suspect_to_down_after);
        }
    }

    /// Returns whether another timer is pending for the same suspicion.
    fn is_pending(&self, timer: &Timer<Member>) -> bool {
        self.timers.values().any(|other| suspected(other) == suspected(timer))
    }

    /// Returns whether an expired suspicion has been refuted. In that case foca would not declare
    /// the member dead, but would still send it a death notice, and the member would change its
    /// identity needlessly.
    fn is_refuted(&self, timer: &Timer<Member>) -> bool {
        let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return false };
        let mut known = self.foca.iter_membership_state();
        !known.any(|known| {
            known.id() == member_id
                && known.incarnation() == *incarnation
                && known.state() == foca::State::Suspect
        })
    }
}

/// Returns the suspected member and the incarnation of the suspicion.
fn suspected(timer: &Timer<Member>) -> Option<(Member, u16)> {
    let Timer::ChangeSuspectToDown { member_id, incarnation, .. } = timer else { return None };
    Some((*member_id, *incarnation))
}
