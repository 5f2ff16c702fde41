//! Reuse of writer ids: the state stays bounded and counters stay exact, whatever copies return.

use std::collections::BTreeSet;
use std::sync::Arc;

use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::state::protocol::ExchangeProtocol as _;
use crate::state::replicated::initial_sync::InitialSync;
use crate::state::replicated::logic::exchange::ReplicatedState;
use crate::state::replicated::logic::replica::Replica;
use crate::state::replicated::logic::versions::{
    ChangeId, Delta, Kind, ObjectId, Seen, ValueLocation,
};

fn hits() -> Arc<ObjectId> {
    Arc::new(ObjectId { kind: Kind::COUNTER, name: "hits".into() })
}

fn started(writer: u64) -> ReplicatedState {
    let mut node = ReplicatedState::new(Replica::new(writer));
    node.initial_sync = InitialSync::completed();
    node
}

fn add(node: &mut ReplicatedState, number: i64) {
    node.open_counter(&hits()).add(number);
    node.flush_buffered();
}

fn fetch(node: &mut ReplicatedState, from: &ReplicatedState) {
    if let Some(delta) = from.replica.delta(node.replica.seen()) {
        node.merge(delta).unwrap();
    }
}

/// Starts a node that adds one to the counter and sets a register before it has inherited an id.
fn start_and_write(writer: u64, custodian: &mut ReplicatedState) -> ReplicatedState {
    let mut node = started(writer);
    node.start_buffering();
    let counter = node.open_counter(&hits());
    add(&mut node, 1);
    let object = Arc::new(ObjectId { kind: Kind::REGISTER, name: "newest".into() });
    let location = ValueLocation { object, key: [][..].into() };
    node.replica.put(location.clone(), writer, writer.to_le_bytes()[..].into()).unwrap();
    custodian.take_spare_id().into_iter().for_each(|last| node.add_unfetched_id(last));
    fetch(&mut node, custodian);
    node.inherit_writer_id();
    node.stop_buffering();
    node.replica.remove_overwritten();
    assert_eq!(node.replica.store.objects.get(&*location.object, &location.key).len(), 1);
    assert_eq!(counter.sum(), custodian.replica.store.sum(&hits()) + 1);
    node
}

#[test]
fn state_is_bounded_and_exact_after_10_000_restarts() {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut custodian = started(u64::MAX);
    // A node that never restarts, and is partitioned for long.
    let mut isolated = started(u64::MAX - 1);
    let mut peers = [1, 2, 3].map(started);
    let mut backups: Vec<Delta> = Vec::new();
    let (mut total, mut peaks) = (0, [0, 0]);
    for restart in 1..=10_000 {
        let at = rng.random_range(0..peers.len());
        // One in ten is a crash.
        if restart % 10 != 0 {
            assert!(custodian.accept_ids(&peers[at].retire_ids(0)));
        }
        peers[at] = start_and_write(10 + restart, &mut custodian);
        fetch(&mut custodian, &peers[at]);
        add(&mut isolated, 1);
        total += 2;
        if restart % 100 == 0 {
            let nodes = peers.iter().chain([&custodian, &isolated]);
            let owned = nodes.flat_map(|node| node.owned_ids().unwrap()).collect();
            let seen = custodian.replica.seen().clone();
            custodian.reclaim_ids(&seen, &owned);
        }
        if restart % 500 == 0 {
            backups.extend(custodian.replica.delta(&Seen::default()));
            let mut restored = started(0);
            restored.merge(backups[rng.random_range(0..backups.len())].clone()).unwrap();
            for returning in [&mut restored, &mut isolated] {
                fetch(&mut custodian, returning);
                fetch(returning, &custodian);
                assert_eq!(
                    returning.replica.store.sum(&hits()),
                    custodian.replica.store.sum(&hits())
                );
            }
            assert_eq!(custodian.replica.store.sum(&hits()), total);
        }
        custodian.replica.trim_removals();
        let peak = &mut peaks[usize::from(restart > 1000)];
        *peak = custodian.replica.footprint().max(*peak);
    }
    assert!(5 * peaks[1] <= 6 * peaks[0], "{peaks:?}");
}

#[test]
fn id_is_usable_only_with_exactly_its_changes() {
    let (mut custodian, mut writer) = (started(1), started(2));
    add(&mut writer, 1);
    fetch(&mut custodian, &writer);
    add(&mut writer, 1);
    let ids = writer.retire_ids(3);
    custodian.accept_ids(&ids);
    custodian.add_unfetched_id(ChangeId { writer: 2, number: 2 });
    assert_eq!(custodian.take_spare_id(), None);
    fetch(&mut custodian, &writer);
    assert_eq!(custodian.take_spare_id(), Some(ids[0]));
    assert_eq!(custodian.take_spare_id(), None);
    assert!(!writer.accept_ids(&ids));
    // A late addition does not extend the sequence of the retired id.
    add(&mut writer, 1);
    assert_eq!((writer.replica.seen().last(2), writer.replica.store.sum(&hits())), (2, 3));
}

#[test]
fn concurrent_write_that_wins_is_not_removed() {
    let object = Arc::new(ObjectId { kind: Kind::REGISTER, name: "mode".into() });
    let location = ValueLocation { object, key: [][..].into() };
    let mut nodes = [1, 2, 3].map(started);
    for (time, node) in (0..).zip(&mut nodes) {
        node.replica.put(location.clone(), time, [time as u8][..].into()).unwrap();
    }
    let [mut first, mut second, last] = nodes;
    fetch(&mut second, &first);
    fetch(&mut second, &last);
    second.replica.remove_overwritten();
    fetch(&mut first, &second);
    assert_eq!(first.replica.store.len(), 2);
    assert_eq!(first.replica.store.get(&location.object, &location.key).unwrap()[..], [2]);
}

#[test]
fn id_is_final_once_a_change_may_have_left() {
    let (mut node, mut former) = (started(1), started(2));
    add(&mut former, 1);
    add(&mut node, 1);
    fetch(&mut node, &former);
    node.accept_ids(&former.retire_ids(3));
    node.inherit_writer_id();
    assert_eq!(node.replica.writer(), 1);
}

#[test]
fn reclaimed_id_is_dropped_when_its_writer_returns() {
    let (mut custodian, mut partitioned) = (started(1), started(2));
    add(&mut partitioned, 1);
    fetch(&mut custodian, &partitioned);
    let seen = custodian.replica.seen().clone();
    assert_eq!(custodian.reclaim_ids(&seen, &BTreeSet::new()), 1);
    custodian.receive(macula::identity::NodeId::from_bytes([2; 32]), partitioned.comparison());
    assert_eq!(custodian.take_spare_id(), None);
}
