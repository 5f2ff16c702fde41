mod forgetting;
mod lifeguard;

use bytes::Bytes;

use super::belief::ClaimSource;
use super::*;
use crate::identity::NodeId;
use crate::membership::{MembershipInput, Packet};

const SECOND: Duration = Duration::from_secs(1);

#[expect(clippy::disallowed_methods, reason = "the test needs an arbitrary `Instant`")]
fn start() -> Instant {
    Instant::now()
}

fn member(number: u8) -> Member {
    let addr = ([127, 0, 0, 1], u16::from(number)).into();
    Member { id: NodeId::from_bytes([number; 32]), addr, generation: 1 }
}

fn machine(number: u8) -> MembershipMachine {
    MembershipMachine::new(member(number), u64::from(number), 100)
}

/// Passes the input to the machine, if there is one, and advances the time to `end`. Returns the
/// emitted events.
fn run(
    machine: &mut MembershipMachine,
    input: Option<MembershipInput>,
    now: Instant,
    end: Instant,
) -> Vec<MembershipOutput> {
    let mut all = Vec::new();
    if let Some(input) = input {
        machine.handle_input(input, now, &mut |outputs| all.push(outputs));
        machine.flush(now, &mut |outputs| all.push(outputs));
    }
    while let Some(due) = machine.due().filter(|due| *due <= end) {
        machine.handle_timers(due, &|_| true);
        machine.flush(due, &mut |outputs| all.push(outputs));
    }
    all
}

fn packets_to(outputs: &[MembershipOutput], to: u8) -> Vec<Bytes> {
    let to = NodeId::from_bytes([to; 32]);
    let packets = outputs.iter().filter_map(|output| match output {
        MembershipOutput::Send { to: peer, packet } if peer.id == to => Some(packet.clone()),
        _ => None,
    });
    packets.collect()
}

/// A node learns that it was declared dead, and its first packets afterwards are lost. It must
/// continue to send.
#[test]
fn node_declared_dead_continues_under_a_new_identity_when_its_first_packets_are_lost() {
    let (now, mut one, mut two) = (start(), machine(1), machine(2));
    run(&mut one, Some(MembershipInput::Alive(member(2))), now, now);
    run(&mut two, Some(MembershipInput::Alive(member(1))), now, now);
    run(&mut two, Some(MembershipInput::Left(member(1))), now, now);
    // The answer of `two` informs the node that it was declared dead.
    let told = run(&mut one, None, now, now + 2 * SECOND);
    let ping = packets_to(&told, 2).pop().unwrap();
    let now = now + 2 * SECOND;
    let answer = run(&mut two, Some(MembershipInput::Datagram(ping)), now, now);
    let answer = packets_to(&answer, 1).pop().unwrap();
    let lost = run(&mut one, Some(MembershipInput::Datagram(answer)), now, now);
    assert!(
        lost.iter()
            .any(|output| matches!(output, MembershipOutput::Renewed(me) if me.generation == 2))
    );
    let later = run(&mut one, None, now, now + 2 * SECOND);
    let ping = packets_to(&later, 2).pop().expect("the node probes its known member");
    let now = now + 2 * SECOND;
    let back = run(&mut two, Some(MembershipInput::Datagram(ping)), now, now);
    let up = |output: &MembershipOutput| matches!(output, MembershipOutput::Up(one) if one.generation == 2);
    assert!(back.iter().any(up));
}

/// Updates are piggybacked on probes, and must not be lost when a probe is skipped.
#[test]
fn non_preferred_members_are_probed_rarely_and_still_get_all_updates() {
    let (mut now, mut one) = (start(), machine(1));
    for other in [2, 3] {
        run(&mut one, Some(MembershipInput::Alive(member(other))), now, now);
    }
    let (mut pings, mut gossip) = ([0, 0], 0);
    for _ in 0..320 {
        now += SECOND;
        let mut outputs = Vec::new();
        one.handle_timers(now, &|node| *node == member(2).id);
        one.flush(now, &mut |item| outputs.push(item));
        for (to, pings) in [2, 3].into_iter().zip(&mut pings) {
            let sent = packets_to(&outputs, to);
            *pings += sent.iter().filter(|packet| Packet::purpose(packet) == "probe").count();
            gossip += sent.iter().filter(|packet| Packet::purpose(packet) == "gossip").count();
            for packet in sent.iter().filter(|packet| Packet::purpose(packet) == "probe") {
                let mut peer = machine(to);
                let answer =
                    run(&mut peer, Some(MembershipInput::Datagram(packet.clone())), now, now);
                for answer in packets_to(&answer, 1) {
                    run(&mut one, Some(MembershipInput::Datagram(answer)), now, now);
                }
            }
        }
    }
    assert!(pings[0] > 290 && (1..=10).contains(&pings[1]), "{pings:?}");
    assert!(gossip > 0);
}

#[test]
fn acknowledged_probe_needs_no_wakeup_before_the_next_probe() {
    let (mut now, mut one) = (start(), machine(1));
    run(&mut one, Some(MembershipInput::Alive(member(2))), now, now);
    for round in 0..10 {
        let sent = run(&mut one, None, now, now + SECOND);
        now += SECOND;
        for packet in packets_to(&sent, 2).into_iter().filter(|it| Packet::purpose(it) == "probe") {
            let answers = run(&mut machine(2), Some(MembershipInput::Datagram(packet)), now, now);
            for answer in packets_to(&answers, 1) {
                run(&mut one, Some(MembershipInput::Datagram(answer)), now, now);
            }
        }
        // The first rounds gossip about the join.
        assert!(round < 5 || one.due() == Some(now + SECOND), "round {round}");
    }
    assert_eq!(one.suspected_by_probe, []);
}

/// Runs a machine until its failed probes make it suspect node 2. Returns the machine, the current
/// time and node 2.
fn suspicious() -> (MembershipMachine, Instant, Member) {
    let (mut now, mut one) = (start(), machine(1));
    run(&mut one, Some(MembershipInput::Alive(member(2))), now, now);
    while one.suspected_by_probe.is_empty() {
        now += SECOND;
        run(&mut one, None, now, now);
    }
    (one, now, member(2))
}

/// Returns a packet from node 2 with its current incarnation and generation.
fn packet_of(two: &mut MembershipMachine, now: Instant) -> Bytes {
    let told = run(two, None, now, now + 2 * SECOND);
    packets_to(&told, 1).pop().unwrap()
}

/// A refuted suspicion expires without a message. Otherwise the suspected node would conclude that
/// it was declared dead, and would change its identity.
#[test]
fn refuted_suspicion_does_not_make_the_suspect_change_its_identity() {
    let (mut one, now, _) = suspicious();
    let mut two = machine(2);
    run(&mut two, Some(MembershipInput::Alive(member(1))), now, now);
    // Node 2 learns of the suspicion with the next probe, and refutes it with its next packet.
    let probe = packets_to(&run(&mut one, None, now, now + SECOND), 2).pop().unwrap();
    let now = now + SECOND;
    run(&mut two, Some(MembershipInput::Datagram(probe)), now, now);
    let refutation = packet_of(&mut two, now);
    let heard = run(&mut one, Some(MembershipInput::Datagram(refutation)), now, now);
    assert!(!heard.iter().any(|output| matches!(output, MembershipOutput::Down(_))));
    // From here on the probes are answered, and the packets must not contain a new identity.
    let (mut now, end) = (now, now + 20 * SECOND);
    while now < end {
        let until = now + SECOND / 10;
        let mut outputs = run(&mut one, None, now, until);
        while !outputs.is_empty() {
            let mut answers = Vec::new();
            for packet in packets_to(&outputs, 2) {
                answers.extend(run(
                    &mut two,
                    Some(MembershipInput::Datagram(packet)),
                    until,
                    until,
                ));
            }
            assert!(!answers.iter().any(|output| matches!(output, MembershipOutput::Renewed(_))));
            outputs.clear();
            for packet in packets_to(&answers, 1) {
                outputs.extend(run(
                    &mut one,
                    Some(MembershipInput::Datagram(packet)),
                    until,
                    until,
                ));
            }
        }
        now = until;
    }
}

/// After a process was paused, its suspicions are overdue. It must read the queued packets first.
#[test]
fn pause_of_this_process_delays_the_expiry_of_suspicions() {
    let (mut one, now, two) = suspicious();
    let mut outputs = Vec::new();
    let resumed = now + 30 * SECOND;
    for moment in [resumed, resumed + SECOND] {
        one.handle_timers(moment, &|_| true);
        one.flush(moment, &mut |item| outputs.push(item));
    }
    assert!(!outputs.iter().any(|output| matches!(output, MembershipOutput::Down(_))));
    // The suspicion still expires later.
    let outputs = run(&mut one, None, resumed, resumed + 10 * SECOND);
    assert!(outputs.iter().any(|outputs| asks_for(outputs, &two)));
}

fn asks_for(outputs: &MembershipOutput, member: &Member) -> bool {
    matches!(
        outputs,
        MembershipOutput::Verify { claimed, ping: Some(_), from: None, .. } if claimed == member
    )
}

/// Failed probes alone are not enough to declare a node dead. A node that answers a ping on its
/// connection remains a member, and is pinged again as long as the probes fail.
#[test]
fn suspect_is_pinged_before_it_is_declared_dead() {
    let (mut one, mut now, two) = suspicious();
    let down = |outputs: &[MembershipOutput]| {
        outputs
            .iter()
            .any(|output| matches!(output, MembershipOutput::Down(member) if *member == two))
    };
    for answers in [true, true, false] {
        let mut asked = false;
        while !asked {
            now += SECOND;
            let outputs = run(&mut one, None, now, now);
            assert!(!down(&outputs));
            asked = outputs.iter().any(|outputs| asks_for(outputs, &two));
        }
        let settled = MembershipInput::Verified(two, !answers);
        assert_eq!(down(&run(&mut one, Some(settled), now, now)), !answers);
    }
}

/// Down nodes are contacted round-robin, because there may be no other node that can report them
/// alive. Nodes that left are not contacted.
#[test]
fn lost_members_are_contacted_again_but_those_that_left_are_not() {
    let (now, mut one) = (start(), machine(1));
    for peer in [2, 3, 4, 5] {
        run(&mut one, Some(MembershipInput::Alive(member(peer))), now, now);
    }
    let deaths = [3, 4].map(|peer| foca::Member::down(member(peer)));
    let table = postcard::to_vec(deaths.as_slice()).unwrap();
    run(&mut one, Some(MembershipInput::Table(member(3).id, table.into())), now, now);
    for peer in [3, 4] {
        run(&mut one, Some(MembershipInput::Verified(member(peer), true)), now, now);
    }
    run(&mut one, Some(MembershipInput::Left(member(5))), now, now);
    let mut sought = std::collections::BTreeSet::new();
    for second in 1..=100_u32 {
        // A known member connects, so that the node is not isolated.
        let alive = MembershipInput::Alive(Member { generation: second.into(), ..member(2) });
        let moment = now + second * SECOND;
        for outputs in run(&mut one, Some(alive), moment, moment) {
            if let MembershipOutput::Redial(member) = outputs {
                sought.insert(member.addr.port());
            }
        }
    }
    assert_eq!(sought.into_iter().collect::<Vec<_>>(), [3, 4]);
}

/// Two verifications of one node run concurrently: whether it is alive, and whether it has the
/// later generation that another member claims. A missing answer to the first does not settle the
/// second.
#[test]
fn verification_of_one_claim_does_not_settle_another() {
    let (mut one, mut now, two) = suspicious();
    run(&mut one, Some(MembershipInput::Alive(member(3))), now, now);
    let mut asked = false;
    while !asked {
        now += SECOND / 10;
        asked = run(&mut one, None, now, now).iter().any(|outputs| asks_for(outputs, &two));
    }
    let invented = Member { generation: 1_000_000, ..two };
    let table = postcard::to_vec([foca::Member::alive(invented)].as_slice()).unwrap();
    let told = run(&mut one, Some(MembershipInput::Table(member(3).id, table.into())), now, now);
    let pending = |output: &MembershipOutput| match output {
        MembershipOutput::Verify { claimed, ping: None, .. } => *claimed == invented,
        _ => false,
    };
    assert!(told.iter().any(pending));
    // The node does not answer, so it is dead. Its record has not arrived yet.
    let settled = MembershipInput::Verified(two, true);
    let outputs = run(&mut one, Some(settled), now, now);
    assert!(
        outputs.iter().any(|output| matches!(output, MembershipOutput::Down(down) if *down == two))
    );
    let up =
        |output: &MembershipOutput| matches!(output, MembershipOutput::Up(up) if *up == invented);
    assert!(!outputs.iter().any(up), "a forged generation was accepted unverified");
}

/// Claims in a member table are attributed to the table's sender. Only suspicions raised by this
/// node count as local.
#[test]
fn claims_in_a_member_table_are_attributed_to_its_sender_and_verified() {
    let (now, mut one) = (start(), machine(1));
    for peer in [2, 3] {
        run(&mut one, Some(MembershipInput::Alive(member(peer))), now, now);
    }
    let table = postcard::to_vec([foca::Member::down(member(2))].as_slice()).unwrap();
    let input = MembershipInput::Table(member(3).id, table.into());
    let mut doubts = run(&mut one, Some(input), now, now);
    doubts.retain(|output| matches!(output, MembershipOutput::Verify { .. }));
    let [MembershipOutput::Verify { claimed, ping: Some(_), from, .. }] = &doubts[..] else {
        panic!("{doubts:?}");
    };
    assert_eq!((*claimed, *from), (member(2), Some(member(3).id)));
    // A table entry is treated as a third-party claim.
    let later = Member { generation: 7, ..member(3) };
    let table = postcard::to_vec([foca::Member::alive(later)].as_slice()).unwrap();
    let input = MembershipInput::Table(member(3).id, table.into());
    let outputs = run(&mut one, Some(input), now, now);
    assert!(!outputs.iter().any(|output| matches!(output, MembershipOutput::Up(_))), "{outputs:?}");
}

/// A node that announces its departure in many successive generations does not evict other nodes
/// from the departed list.
#[test]
fn departed_member_is_not_contacted_after_another_sends_many_down_claims() {
    let (now, mut one) = (start(), machine(1));
    for peer in [2, 3, 4] {
        run(&mut one, Some(MembershipInput::Alive(member(peer))), now, now);
    }
    for generation in 1..1000 {
        let over = foca::Member::down(Member { generation, ..member(4) });
        one.accepts(&over, ClaimSource::Packet(member(4).id), now);
    }
    run(&mut one, Some(MembershipInput::Left(member(3))), now, now);
    for second in 1..=60_u32 {
        let alive = MembershipInput::Alive(Member { generation: second.into(), ..member(2) });
        let moment = now + second * SECOND;
        for outputs in run(&mut one, Some(alive), moment, moment) {
            let sought =
                matches!(&outputs, MembershipOutput::Redial(sought) if *sought == member(3));
            assert!(!sought, "a member that left must not be contacted");
        }
    }
}

/// A member that answers pings but no probes is pinged at a constant rate. Each failed probe starts
/// one timer, and the timers do not multiply.
#[test]
fn member_that_answers_no_probes_is_pinged_at_a_constant_rate() {
    let (mut one, mut now, two) = suspicious();
    let mut asked = Vec::new();
    for _ in 0..60 {
        let (end, mut times) = (now + SECOND, 0);
        while now < end {
            // Timers fire slightly late, as in a real process.
            now += SECOND / 300;
            if run(&mut one, None, now, now).iter().any(|outputs| asks_for(outputs, &two)) {
                times += 1;
                let answered = MembershipInput::Verified(two, false);
                run(&mut one, Some(answered), now, now);
            }
        }
        asked.push(times);
    }
    assert!(asked[50..].iter().all(|times| (1..=3).contains(times)), "pings per second: {asked:?}");
}

/// A cluster at its size limit admits no new node from any source. Its members can still restart.
#[test]
fn full_cluster_accepts_no_further_nodes() {
    let (now, mut one) = (start(), MembershipMachine::new(member(1), 1, 2));
    for peer in [2, 3] {
        run(&mut one, Some(MembershipInput::Alive(member(peer))), now, now);
    }
    let is_up = |outputs: &[MembershipOutput], who: Member| {
        outputs.iter().any(|output| matches!(output, MembershipOutput::Up(up) if *up == who))
    };
    let again = Member { generation: 2, ..member(2) };
    let outputs = run(&mut one, Some(MembershipInput::Alive(again)), now, now);
    assert!(is_up(&outputs, again), "a restarted member is accepted");
    let outputs = run(&mut one, Some(MembershipInput::Alive(member(4))), now, now);
    assert!(!is_up(&outputs, member(4)), "excess node accepted via its connection");
    let mut four = machine(4);
    run(&mut four, Some(MembershipInput::Alive(member(1))), now, now);
    let claimed = packets_to(&run(&mut four, None, now, now + 2 * SECOND), 1).pop().unwrap();
    let outputs = run(&mut one, Some(MembershipInput::Datagram(claimed)), now, now);
    assert!(!is_up(&outputs, member(4)), "excess node accepted via its own claim");
}

#[test]
fn gossip_rate_doubles_while_the_backlog_is_large() {
    let packets_in_a_second = |members: u8| {
        let (now, mut machine) = (start(), MembershipMachine::new(member(0), 0, 256));
        for number in 1..=members {
            run(&mut machine, Some(MembershipInput::Alive(member(number))), now, now);
        }
        let is_gossip = |outputs: &&MembershipOutput| match outputs {
            MembershipOutput::Send { packet, .. } => Packet::purpose(packet) == "gossip",
            _ => false,
        };
        run(&mut machine, None, now, now + SECOND).iter().filter(is_gossip).count()
    };
    assert_eq!((packets_in_a_second(100), packets_in_a_second(250)), (15, 30));
}
