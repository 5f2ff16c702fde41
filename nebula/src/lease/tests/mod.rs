//! Drives the [`Machine`](super::logic::machine::Machine) through hostile histories.

mod world;

use std::time::Duration;

use rand::RngExt as _;
use test_support::by_profile;

use self::world::{Conditions, World};
use super::logic::view::{Role, View};

const SECOND: Duration = Duration::from_secs(1);
const NODES: usize = 6;

/// Injects one random fault, or an operator's action.
fn disturb(world: &mut World) {
    let [node, other] = [(); 2].map(|()| world.rng.random_range(0..NODES));
    let time = SECOND.mul_f64(world.rng.random_range(0.1..12.0));
    match world.rng.random_range(0..11) {
        0 => world.crash(node),
        1 | 2 => world.start(node),
        3 => world.freeze(node, time),
        4 => world.cut_arbiter(node, time),
        5 => (0..NODES).for_each(|node| world.cut_arbiter(node, time / 2)),
        6 => world.cut(node, other, time),
        7 | 8 => {
            for (near, far) in (0..node).flat_map(|near| (node..NODES).map(move |far| (near, far)))
            {
                world.cut(near, far, 2 * time);
                world.cut(far, near, 2 * time);
            }
        }
        9 => world.set_role(node, None),
        _ => world.set_role(node, Some(Role::Serving)),
    }
}

/// The world checks the invariant after each event.
#[test]
fn no_history_is_unsafe_and_each_recovers() {
    for seed in 0..by_profile(60, 60, 10_000) {
        let mut world = World::new(seed, NODES, Conditions::HOSTILE);
        (0..NODES / 2).for_each(|node| world.start(node));
        for _ in 0..30 {
            disturb(&mut world);
            let pause = SECOND.mul_f64(world.rng.random_range(0.0..8.0));
            world.run_for(pause);
        }

        world.repair();
        assert!(world.run_until_open(25 * SECOND).is_some(), "seed {seed} has not recovered");
    }
}

#[test]
#[should_panic = "holds a lease, but is not in the newest view"]
fn simulation_notices_a_clock_that_is_too_slow() {
    let mut world = World::healthy(1, 3);
    world.set_clock_rate(2, 0.5);
    world.cut_arbiter(2, 60 * SECOND);
    (0..2).for_each(|other| world.cut(2, other, 60 * SECOND));
    world.run_for(60 * SECOND);
}

#[test]
fn survivors_or_a_newcomer_recover_from_any_loss() {
    for count in [1, 2, 3, 8] {
        for lost in 1..=count {
            let mut world = World::healthy(1, count);
            (0..lost).for_each(|node| world.crash(node));
            if lost == count {
                world.start(0);
            }
            let time = world.run_until_open(12 * SECOND);
            assert!(time.is_some(), "{lost} of {count}");
            assert_eq!(world.lapses(), 0, "{lost} of {count}");
        }
    }
}

#[test]
fn holder_that_has_provably_exited_is_dropped_without_a_wait_and_for_good() {
    for victim in 0..3 {
        let mut world = World::healthy(1, 3);
        world.proves_exits = true;
        world.take_counts();
        world.crash(victim);

        assert!(world.run_until_open(SECOND + SECOND / 10).is_some());
        world.run_for(10 * SECOND);
        assert_eq!((world.record.holders.len(), world.take_counts().swaps), (2, 1));
    }
}

#[test]
fn larger_side_of_a_partition_keeps_its_leases() {
    for minority in [[0, 1], [1, 3], [3, 4]] {
        let mut world = World::healthy(1, 5);
        let majority = Vec::from_iter((0..5).filter(|node| !minority.contains(node)));
        for (near, far) in
            minority.iter().flat_map(|near| majority.iter().map(move |far| (*near, *far)))
        {
            world.cut(near, far, 120 * SECOND);
            world.cut(far, near, 120 * SECOND);
        }
        world.run_for(100 * SECOND);

        assert_eq!(world.open_nodes(), majority);
        assert_eq!(world.lapses(), 2);
    }
}

#[test]
fn leader_that_reaches_only_one_member_does_not_evict_the_majority() {
    let mut world = World::healthy(1, 5);
    for (near, far) in [(0, 3), (0, 4), (2, 0), (2, 1), (2, 3), (2, 4)] {
        world.cut(near, far, 120 * SECOND);
        world.cut(far, near, 120 * SECOND);
    }
    world.run_for(100 * SECOND);

    assert_eq!((world.open_nodes(), world.lapses()), (vec![0, 1, 3, 4], 1));
}

#[test]
fn lost_write_makes_all_holders_lapse_within_a_renewal() {
    for is_emptied in [false, true] {
        let mut world = World::healthy(1, 4);
        let backup = world.record.clone();
        world.set_role(3, None);
        world.run_for(3 * SECOND);
        let lapses = world.lapses();

        // The invariant assumes that this never happens.
        world.checks_invariant = false;
        world.record = if is_emptied { View::default() } else { backup };
        world.run_for(SECOND + SECOND / 10);
        assert_eq!((world.lapses() - lapses, world.open_nodes()), (3, Vec::new()));

        world.checks_invariant = true;
        assert!(world.run_until_open(15 * SECOND).is_some());
    }
}

#[test]
fn load_of_a_hundred_holders_is_linear() {
    let mut world = World::new(1, 101, Conditions::HEALTHY);
    (0..100).for_each(|node| world.start(node));
    let start = world.run_until_open(60 * SECOND).unwrap();
    println!("start of 100 holders: {start:?}, {:?}", world.take_counts());

    world.run_for(2 * SECOND);
    world.take_counts();
    world.run_for(10 * SECOND);
    let idle = world.take_counts();
    println!("10 s: {idle:?}; a record of {} bytes", world.record.encode().unwrap().len());
    assert!(idle.reads <= 1010 && idle.swaps == 0 && idle.heartbeats <= 2000, "{idle:?}");

    world.start(100);
    let join = world.run_until_open(SECOND).unwrap();
    let counts = world.take_counts();
    println!("join: {join:?}, {counts:?}");
    assert!(counts.swaps == 1 && counts.reads < 300 && world.lapses() == 0, "{counts:?}");
}
