//! Decides which members a node in a partial mesh dials, and which it declares dead.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::identity::{Member, NodeId};

/// Rounds without a response after which a neighbour is declared dead. Counted in rounds, so that
/// a pause of this process is not blamed on the neighbour.
const MAX_MISSED_ROUNDS: u32 = 8;
/// Maximum backoff for a dead neighbour, which is otherwise a quarter of its downtime.
const MAX_LOST_BACKOFF: Duration = Duration::from_secs(300);
/// How long a dead neighbour is redialled.
const LOST_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Maximum number of dead neighbours that are redialled. The oldest are evicted.
const MAX_LOST: usize = 1024;
/// Initial and maximum backoff for an optional neighbour that has never responded.
const OPTIONAL_BACKOFF: (Duration, Duration) = (Duration::from_secs(30), Duration::from_secs(3600));

/// The state of the connection to a member.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum ConnectionState {
    Responsive,
    Unresponsive,
    /// The last dial failed, or the connection belongs to a process that has exited.
    Failed,
    None,
}

#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum Action {
    Dial(Member),
    /// Dial, but draw no conclusion from a failure.
    TryDial(Member),
    /// Declare the member dead, and tell the others.
    Lost(Member),
    /// Declare the member dead only locally: it has never responded, so others may well reach it.
    Unreachable(Member),
}

/// The neighbours of a node: the members that it has been connected to, has failed to dial for a
/// call, or is required to connect to.
#[derive(Debug, Default)]
pub(crate) struct Neighbours {
    /// The rounds that a neighbour may miss in addition to [`MAX_MISSED_ROUNDS`].
    paused_rounds: u32,
    required: BTreeSet<NodeId>,
    optional: BTreeSet<NodeId>,
    monitored: BTreeMap<NodeId, MonitoredNeighbour>,
    lost: BTreeMap<NodeId, Redial>,
    /// Optional neighbours that have never responded.
    optional_redials: BTreeMap<NodeId, Redial>,
}

#[derive(Debug)]
struct MonitoredNeighbour {
    member: Member,
    missed_rounds: u32,
    has_responded: bool,
}

#[derive(Debug)]
struct Redial {
    member: Member,
    since: Instant,
    next: Instant,
}

impl Neighbours {
    pub(super) fn new(paused_rounds: u32) -> Self {
        Self { paused_rounds, ..Self::default() }
    }

    pub(super) fn set_wanted(&mut self, required: BTreeSet<NodeId>, optional: BTreeSet<NodeId>) {
        self.required = required;
        self.optional = optional;
    }

    pub(super) fn is_monitored(&self, node: &NodeId) -> bool {
        self.monitored.contains_key(node) || self.required.contains(node)
    }

    /// Advances by one round. `members` are all live members, and `has_left` says whether a former
    /// member has shut down gracefully.
    pub(super) fn round(
        &mut self,
        members: &[(Member, ConnectionState)],
        has_left: impl Fn(&NodeId) -> bool,
        now: Instant,
    ) -> Vec<Action> {
        let mut previously_monitored = std::mem::take(&mut self.monitored);
        let mut optional_redials = std::mem::take(&mut self.optional_redials);
        let mut actions = Vec::new();
        for &(member, connection_state) in members {
            let known = previously_monitored.remove(&member.id);
            let was_lost = self.lost.remove(&member.id).is_some();
            let is_required = self.required.contains(&member.id);
            if known.is_some()
                || was_lost
                || is_required
                || connection_state != ConnectionState::None
            {
                let known = known.filter(|known| known.member == member);
                actions.extend(self.monitor(member, connection_state, known));
            } else if self.optional.contains(&member.id) {
                let known =
                    optional_redials.remove(&member.id).filter(|known| known.member == member);
                let mut redial = known.unwrap_or(Redial { member, since: now, next: now });
                if redial.next <= now {
                    let backoff = 4 * (now - redial.since);
                    redial.next = now + backoff.clamp(OPTIONAL_BACKOFF.0, OPTIONAL_BACKOFF.1);
                    actions.push(Action::TryDial(member));
                }
                self.optional_redials.insert(member.id, redial);
            }
        }
        for (node, MonitoredNeighbour { member, .. }) in previously_monitored {
            self.lost.insert(node, Redial { member, since: now, next: now });
        }
        self.evict_lost(has_left, now);
        for redial in self.lost.values_mut().filter(|redial| redial.next <= now) {
            redial.next = now + ((now - redial.since) / 4).min(MAX_LOST_BACKOFF);
            actions.push(Action::Dial(redial.member));
        }
        actions
    }

    fn monitor(
        &mut self,
        member: Member,
        connection_state: ConnectionState,
        known: Option<MonitoredNeighbour>,
    ) -> Option<Action> {
        let mut state =
            known.unwrap_or(MonitoredNeighbour { member, missed_rounds: 0, has_responded: false });
        state.has_responded |=
            matches!(connection_state, ConnectionState::Responsive | ConnectionState::Unresponsive);
        state.missed_rounds = if connection_state == ConnectionState::Responsive {
            0
        } else {
            state.missed_rounds.saturating_add(1)
        };
        let is_dead = state.missed_rounds > MAX_MISSED_ROUNDS.saturating_add(self.paused_rounds);
        let action = match connection_state {
            _ if is_dead && state.has_responded => Some(Action::Lost(member)),
            _ if is_dead => Some(Action::Unreachable(member)),
            ConnectionState::Failed | ConnectionState::None => Some(Action::Dial(member)),
            ConnectionState::Responsive | ConnectionState::Unresponsive => None,
        };
        self.monitored.insert(member.id, state);
        action
    }

    fn evict_lost(&mut self, has_left: impl Fn(&NodeId) -> bool, now: Instant) {
        self.lost.retain(|node, redial| now - redial.since < LOST_RETENTION && !has_left(node));
        if let Some(surplus) = self.lost.len().checked_sub(MAX_LOST) {
            let mut by_age =
                Vec::from_iter(self.lost.iter().map(|(node, lost)| (lost.since, *node)));
            by_age.sort_unstable();
            for (_, node) in by_age.iter().take(surplus) {
                self.lost.remove(node);
            }
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the tests need an arbitrary `Instant`")]
mod tests {
    use super::*;

    const PEER: Member = Member {
        id: NodeId::from_bytes([1; 32]),
        addr: std::net::SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 1),
        generation: 1,
    };

    /// Runs one round per second, in which the peer is a member unless `connection_state` is `None`.
    fn run(
        neighbours: &mut Neighbours,
        connection_state: Option<ConnectionState>,
        rounds: u64,
    ) -> Vec<Action> {
        let (start, members) =
            (Instant::now(), Vec::from_iter(connection_state.map(|state| (PEER, state))));
        let times = (0..rounds).map(|round| start + Duration::from_secs(round));
        times.flat_map(|now| neighbours.round(&members, |_| false, now)).collect()
    }

    #[test]
    fn other_members_are_neither_dialled_nor_declared_dead() {
        assert_eq!(run(&mut Neighbours::default(), Some(ConnectionState::None), 100), []);
    }

    #[test]
    fn unresponsive_neighbour_is_lost_and_redialled_with_backoff_for_a_day() {
        let mut neighbours = Neighbours::default();
        assert_eq!(run(&mut neighbours, Some(ConnectionState::Responsive), 1), []);
        assert_eq!(
            run(&mut neighbours, Some(ConnectionState::Unresponsive), 9),
            [Action::Lost(PEER)]
        );
        let dials = run(&mut neighbours, None, 25 * 3600).len();
        assert!((288..330).contains(&dials), "{dials}");
        assert!(neighbours.lost.is_empty());
    }

    #[test]
    fn neighbour_that_left_is_not_redialled() {
        let mut neighbours = Neighbours::default();
        run(&mut neighbours, Some(ConnectionState::Responsive), 1);
        assert_eq!(neighbours.round(&[], |_| true, Instant::now()), []);
    }

    #[test]
    fn unreachable_member_is_declared_dead_only_if_it_is_required() {
        let mut neighbours = Neighbours::default();
        neighbours.set_wanted(BTreeSet::new(), [PEER.id].into());
        assert_eq!(
            run(&mut neighbours, Some(ConnectionState::None), 3600),
            [Action::TryDial(PEER); 4]
        );
        neighbours.set_wanted([PEER.id].into(), BTreeSet::new());
        let actions = run(&mut neighbours, Some(ConnectionState::None), 9);
        assert_eq!(actions[7..], [Action::Dial(PEER), Action::Unreachable(PEER)]);
    }
}
