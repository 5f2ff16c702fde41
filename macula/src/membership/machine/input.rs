//! Applies the inputs of the state machine.

use nebula_util::discard::Discard as _;
use tokio::time::Instant;

use super::{LEFT_INCARNATION, MembershipMachine};
use crate::membership::{Member, MembershipInput, MembershipOutput};
use crate::util::log_throttle::{LogSubject, LogTopic};

impl MembershipMachine {
    /// Processes an input. The caller must call [`flush`](Self::flush) afterwards.
    pub(crate) fn handle_input(
        &mut self,
        input: MembershipInput,
        now: Instant,
        emit: &mut impl FnMut(MembershipOutput),
    ) {
        if matches!(
            input,
            MembershipInput::Datagram(_)
                | MembershipInput::Alive(_)
                | MembershipInput::Pinged(_, true)
        ) {
            self.received_at = Some(now);
        }

        let result = match input {
            MembershipInput::Datagram(packet) => {
                let Some(packet) = self.filter_packet(packet, now) else { return };
                self.foca.handle_data(&packet, &mut self.outputs)
            }
            MembershipInput::Alive(member) => self.on_alive(member, now),
            MembershipInput::Left(member) => {
                self.record_departure(&member);
                // This incarnation overrides all suspicions and refutations of that generation.
                let down = foca::Member::new(member, LEFT_INCARNATION, foca::State::Down);
                self.foca.apply_many([down].into_iter(), true, &mut self.outputs)
            }
            MembershipInput::Dead(member) => {
                // Other members learned of this death a while ago.
                let down = [foca::Member::down(member)].into_iter();
                self.foca.apply_many(down, false, &mut self.outputs)
            }
            MembershipInput::Lost(member) => {
                let down = [foca::Member::down(member)].into_iter();
                self.foca.apply_many(down, true, &mut self.outputs)
            }
            MembershipInput::RecordUpdated(member) => self.admit_from_record(member),
            MembershipInput::Table(sender, table) => {
                let Some(table) = self.read_table(sender, &table, now) else { return };
                self.foca.apply_many(table.into_iter(), false, &mut self.outputs)
            }
            MembershipInput::Verified(claimed, is_confirmed) => {
                self.complete_verification(&claimed, is_confirmed, now)
            }
            MembershipInput::Pinged(member, has_answered) => self.on_pinged(member, has_answered),
            MembershipInput::RaiseGeneration(generation) => {
                let me = *self.foca.identity();
                self.renew(Member { generation: generation.max(me.generation), ..me }, emit)
            }
            MembershipInput::ChangeAddr(addr, done) => {
                let me = *self.foca.identity();
                // Increment the generation, or other nodes could not tell which of the two
                // addresses is newer.
                let generation = me.generation.saturating_add(1);
                let moved = self.renew(Member { addr, generation, ..me }, emit);
                done.send(()).discard("the receiver may be gone");
                moved
            }
            MembershipInput::GetTable(answer) => {
                let mut table: Vec<_> = self.foca.iter_members().cloned().collect();
                table.push(foca::Member::alive(*self.foca.identity()));
                answer
                    .send(postcard::to_vec(&table).unwrap_or_default().into())
                    .discard("the receiver may be gone");
                return;
            }
            MembershipInput::Announce(hint) => self.foca.add_broadcast(&hint.encode()).map(drop),
            MembershipInput::Leave(answer) => {
                let left = self.foca.leave_cluster(&mut self.outputs);
                self.flush(now, emit);
                answer.send(()).discard("the receiver may be gone");
                left
            }
        };

        if let Err(error) = result {
            tracing::debug!(
                target: "macula::membership::machine",
                %error,
                "membership input rejected"
            );
        }
    }

    /// Handles a peer that was just admitted on a connection.
    fn on_alive(&mut self, member: Member, now: Instant) -> Result<(), foca::Error> {
        if !self.has_capacity_for(&member) {
            let subject = LogSubject::Node(member.id);
            if let Some(suppressed) = self.log.may_log(LogTopic::ClusterFull, subject, now) {
                let max_members = self.max_members;
                tracing::warn!(
                    target: "macula::membership::machine",
                    left_out = suppressed,
                    "cluster has reached its limit of {max_members} nodes"
                );
            }
            return Ok(());
        }

        self.forget_unconfirmed_generation(&member);
        let alive = [foca::Member::alive(member)].into_iter();
        let applied = self.foca.apply_many(alive, true, &mut self.outputs);
        if self.foca.iter_members().any(|known| *known.id() == member) {
            return applied;
        }

        // The member was declared dead in this generation. The announcement notifies the member, so
        // that it starts a new generation.
        self.redial_after_false_death();
        self.foca.announce(member, &mut self.outputs)
    }

    /// Changes the identity of this node.
    pub(super) fn renew(
        &mut self,
        me: Member,
        emit: &mut impl FnMut(MembershipOutput),
    ) -> Result<(), foca::Error> {
        emit(MembershipOutput::Renewed(me));
        self.renewed = true;
        self.foca.change_identity(me, &mut self.outputs)
    }
}
