//! Tests the reliable ping, local health and the buddy system.

use super::*;

#[test]
fn member_that_answers_pings_is_neither_probed_indirectly_nor_suspected() {
    let mut now = start();
    let mut one = machine(1);
    for peer in [2, 3] {
        run(&mut one, Some(MembershipInput::Alive(member(peer))), now, now);
    }
    for _ in 0..100 {
        now += SECOND / 10;
        for output in run(&mut one, None, now, now) {
            match output {
                MembershipOutput::Ping(peer) => {
                    run(&mut one, Some(MembershipInput::Pinged(peer, true)), now, now);
                }
                MembershipOutput::Send { packet, .. } => {
                    assert_ne!(Packet::purpose(&packet), "indirect probe request");
                }
                _ => {}
            }
        }
    }
    assert_eq!(one.suspected_by_probe, []);
}

/// Returns a machine whose suspicion of node 2 has expired, and the current time.
fn with_expired_suspicion() -> (MembershipMachine, Instant) {
    let (mut one, now, two) = suspicious();
    let end = now + 4 * SECOND;
    assert!(run(&mut one, None, now, end).iter().any(|output| asks_for(output, &two)));
    (one, end)
}

#[test]
fn node_that_receives_nothing_does_not_announce_a_death() {
    for receives in [true, false] {
        let (mut one, now) = with_expired_suspicion();
        run(&mut one, Some(MembershipInput::Pinged(member(3), receives)), now, now);
        let outputs = run(&mut one, Some(MembershipInput::Verified(member(2), true)), now, now);
        assert!(outputs.iter().any(|output| matches!(output, MembershipOutput::Down(_))));
        assert_eq!(packets_to(&outputs, 2).len(), usize::from(receives), "death notices");
        let joined = Some(MembershipInput::Alive(member(3)));
        let gossip = packets_to(&run(&mut one, joined, now, now + SECOND), 3);
        let mut claims = gossip.iter().flat_map(|packet| Packet::read(packet).unwrap().claims);
        assert_eq!(claims.any(|claim| claim.state() == foca::State::Down), receives);
    }
}

#[test]
fn suspect_that_missed_the_gossip_refutes_after_a_ping() {
    let (mut one, now) = with_expired_suspicion();
    let outputs = run(&mut one, Some(MembershipInput::Verified(member(2), false)), now, now);
    let suspicion = MembershipInput::Datagram(packets_to(&outputs, 2).pop().unwrap());
    let ack = packets_to(&run(&mut machine(2), Some(suspicion), now, now), 1).pop().unwrap();
    run(&mut one, Some(MembershipInput::Datagram(ack)), now, now);
    assert_eq!(one.state_of(&member(2)).unwrap().state(), foca::State::Alive);
}

#[test]
fn probe_of_an_earlier_generation_is_answered_with_the_current_one() {
    let now = start();
    let mut one = machine(1);
    let outputs = run(&mut one, Some(MembershipInput::Alive(member(2))), now, now + SECOND);
    let probe = packets_to(&outputs, 2).into_iter().find(|it| Packet::purpose(it) == "probe");
    let renewed = Member { generation: 2, ..member(2) };
    let mut two = MembershipMachine::new(renewed, 2, 100);
    let outputs = run(&mut two, probe.map(MembershipInput::Datagram), now, now);
    assert_eq!(Packet::read(&packets_to(&outputs, 1)[0]).unwrap().from, renewed);
}

#[test]
fn lost_members_are_redialled_as_soon_as_one_of_them_connects() {
    let now = start();
    let mut one = machine(1);
    for peer in [2, 3] {
        run(&mut one, Some(MembershipInput::Lost(member(peer))), now, now);
    }
    let outputs = run(&mut one, Some(MembershipInput::Alive(member(2))), now, now);
    assert!(
        outputs.iter().any(|it| matches!(it, MembershipOutput::Redial(to) if *to == member(3)))
    );
}
