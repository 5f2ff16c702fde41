#![allow(clippy::unwrap_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;

use super::message::{Change, LabelMessage, SetId, Update};
use super::table::LabelTable;
use super::*;

const OWNER: SetId = [0; 8];

/// The owner of a set, and two nodes that have its record.
fn tables() -> [LabelTable; 3] {
    [0, 1, 2].map(|number| {
        let mut table = LabelTable::new([number; 8]);
        table.expect(OWNER);
        table
    })
}

fn deliver(table: &mut LabelTable, message: &Bytes) -> Vec<Bytes> {
    table.receive(LabelMessage::decode(message).unwrap()).replies
}

/// Runs a round of anti-entropy, and returns the bytes that it has sent.
fn compare(one: &mut LabelTable, other: &mut LabelTable) -> usize {
    let mut in_flight = Vec::from_iter(one.summary());
    let mut sides = [other, one];
    let mut bytes = 0;
    while !in_flight.is_empty() {
        bytes += in_flight.iter().map(Bytes::len).sum::<usize>();
        in_flight = in_flight.iter().flat_map(|message| deliver(sides[0], message)).collect();
        sides.reverse();
    }
    bytes
}

#[test]
fn change_costs_the_same_whatever_the_size_of_its_set() {
    let [mut owner, mut peer, mut distant] = tables();
    for number in 1..MAX_LABELS {
        owner.hold("model", &format!("model-{number}")).unwrap();
    }
    deliver(&mut peer, &owner.take_push().unwrap());
    assert!(compare(&mut distant, &mut peer) > 10_000);

    owner.hold("model", "new").unwrap();
    let push = owner.take_push().unwrap();
    deliver(&mut peer, &push);
    assert!(push.len() < 30 && compare(&mut distant, &mut peer) < 80);
    assert_eq!(distant.get(&OWNER), owner.get(&OWNER));
    assert!(compare(&mut distant, &mut peer) <= 11, "equal tables exchange only a summary");
}

#[test]
fn label_lasts_until_its_last_guard_and_the_limit_counts_it_once() {
    let [mut owner, ..] = tables();
    let pairs = Vec::from_iter((0..MAX_LABELS).map(|n| owner.hold("k", &n.to_string()).unwrap()));
    assert_eq!(owner.hold("k", "more"), Err(LabelError::TooMany));

    owner.hold("k", "0").unwrap();
    owner.release(&pairs[0]);
    assert!(owner.get(&OWNER).unwrap().contains("k", "0"));
    owner.release(&pairs[0]);
    assert!(!owner.get(&OWNER).unwrap().contains("k", "0"));
    owner.hold("k", "more").unwrap();
}

#[test]
fn peer_cannot_add_an_invalid_label_an_unnamed_set_or_a_local_label() {
    let update = |set, key| {
        let changes = vec![Change { is_added: true, key, value: "v" }];
        LabelMessage::Update(Update { set, version: 9, is_whole: true, changes }).encode()
    };
    assert_eq!(LabelMessage::decode(&update(OWNER, "\x1b[2J")), None);

    let [mut owner, mut peer, _] = tables();
    owner.hold("own", "v").unwrap();
    deliver(&mut owner, &update(OWNER, "k"));
    assert_eq!(owner.get(&OWNER), Some(Labels::from_iter([("own", "v")])));

    deliver(&mut peer, &update([7; 8], "k"));
    deliver(&mut peer, &update(OWNER, "k"));
    assert!(peer.get(&[7; 8]).is_none() && peer.get(&OWNER).is_some());
    peer.keep_only(&BTreeSet::new());
    assert_eq!((peer.get(&OWNER), peer.summary()), (None, None));
}

proptest! {
    #[test]
    fn replica_is_an_earlier_state_and_converges_despite_loss_and_reordering(
        steps in prop::collection::vec((0..6_u8, any::<usize>()), 1..400),
    ) {
        let [mut owner, mut peer, mut distant] = tables();
        let mut held = vec![owner.hold("k", "first").unwrap()];
        let mut states = vec![None, owner.get(&OWNER)];
        let mut pushes = Vec::new();

        for (step, choice) in steps {
            match step {
                0 | 1 => held.push(owner.hold("k", &(choice % 50).to_string()).unwrap()),
                2 if !held.is_empty() => owner.release(&held.swap_remove(choice % held.len())),
                3 => pushes.extend(owner.take_push()),
                4 if !pushes.is_empty() => drop(deliver(&mut peer, &pushes[choice % pushes.len()])),
                _ if choice % 8 == 0 => _ = compare(&mut peer, &mut distant),
                _ => {}
            }
            states.push(owner.get(&OWNER));
            prop_assert!(states.contains(&peer.get(&OWNER)) && states.contains(&distant.get(&OWNER)));
        }

        compare(&mut owner, &mut peer);
        compare(&mut distant, &mut peer);
        prop_assert_eq!(distant.get(&OWNER), owner.get(&OWNER));
    }
}
