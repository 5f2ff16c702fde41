//! Tests which nodes the membership state machine retains, and for how long.

use super::super::*;
use crate::membership::{MembershipInput, RecordVersionHint};

const MAX_MEMBERS: usize = 8;

fn member(n: u16) -> Member {
    let mut id = [0; 32];
    id[..2].copy_from_slice(&n.to_be_bytes());
    let [high, low] = n.to_be_bytes();
    let addr = std::net::SocketAddr::from(([10, 0, high, low], 1));
    Member { id: NodeId::from_bytes(id), addr, generation: 1 }
}

/// A membership state machine, its clock, and its emitted events.
struct Node {
    machine: MembershipMachine,
    now: Instant,
    outputs: Vec<MembershipOutput>,
}

impl Node {
    #[expect(clippy::disallowed_methods, reason = "the only way to create an `Instant`")]
    fn new() -> Self {
        let machine = MembershipMachine::new(member(0), 1, MAX_MEMBERS);
        Self { machine, now: Instant::now(), outputs: Vec::new() }
    }

    fn take(&mut self, input: MembershipInput) {
        let mut outputs = |event| self.outputs.push(event);
        self.machine.handle_input(input, self.now, &mut outputs);
        self.machine.flush(self.now, &mut outputs);
    }

    /// Returns the number of known nodes, including dead ones.
    fn known(&self) -> usize {
        self.machine.foca.iter_membership_state().len()
    }

    fn is_up(&self, node: Member) -> bool {
        self.outputs
            .iter()
            .any(|outputs| matches!(outputs, MembershipOutput::Up(up) if *up == node))
    }
}

#[test]
fn new_node_is_accepted_after_many_others_left_or_died() {
    for says_goodbye in [true, false] {
        let mut node = Node::new();
        for n in 1..=100 {
            node.take(MembershipInput::Alive(member(n)));
            assert!(node.is_up(member(n)), "{n}");
            if says_goodbye {
                node.take(MembershipInput::Left(member(n)));
            } else {
                let down = [MemberClaim::new(member(n), 0, foca::State::Down)].into_iter();
                node.machine.foca.apply_many(down, true, &mut node.machine.outputs).unwrap();
                node.machine.flush(node.now, &mut |_| {});
            }
            assert!(node.known() < 2 * MAX_MEMBERS);
        }
        assert_eq!(node.machine.foca.num_members(), 0);
    }
}

#[test]
fn forgotten_node_leaves_no_hint_or_claim_behind() {
    let mut node = Node::new();
    let visitor = member(1);
    let table = postcard::to_vec(&vec![MemberClaim::alive(visitor)]).unwrap();
    node.take(MembershipInput::Table(member(2).id, table.into()));
    let hint = RecordVersionHint { node: visitor.id, incarnation: 1, version: 1 };
    node.take(MembershipInput::Announce(hint));
    node.take(MembershipInput::Left(visitor));
    assert_eq!((node.known(), node.machine.inbox.lock().newest.len()), (1, 1));

    node.machine.forward_timer(Timer::RemoveDown(visitor));
    assert_eq!((node.known(), node.machine.inbox.lock().newest.len()), (0, 0));
    assert!(!node.machine.claims.confirm(&visitor.id));
}

#[test]
fn nodes_that_left_are_forgotten_in_minutes_and_lost_ones_in_a_day() {
    let mut node = Node::new();
    for n in 1..=4 {
        node.take(MembershipInput::Alive(member(n)));
    }
    node.take(MembershipInput::Left(member(1)));
    // The second node reports that the third has left, and that the fourth does not answer.
    let said = vec![
        MemberClaim::new(member(3), LEFT_INCARNATION, foca::State::Down),
        MemberClaim::new(member(4), 0, foca::State::Down),
    ];
    let table = postcard::to_vec(&said).unwrap();
    node.take(MembershipInput::Table(member(2).id, table.into()));
    node.take(MembershipInput::Verified(member(3), true));
    node.take(MembershipInput::Verified(member(4), true));
    assert_eq!((node.machine.foca.num_members(), node.known()), (1, 4));
    let forgets = |node: &Node, after| {
        let due = node.machine.timers.range(..=(node.now + after, u64::MAX));
        due.filter(|(_, timer)| matches!(timer, Timer::RemoveDown(_))).count()
    };
    assert_eq!(forgets(&node, DEPARTED_RETENTION), 2);
    assert_eq!(forgets(&node, Duration::from_secs(24 * 3600)), 3);
}
