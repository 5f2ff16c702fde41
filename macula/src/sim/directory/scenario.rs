use super::*;

/// Timeout for all replicas to converge after the faults are removed. It covers the membership
/// update delay, the retention of absent nodes, that retention again on a freshly started node, and
/// a few rounds.
const CONVERGENCE_TIMEOUT: Time = MEMBERSHIP_DELAY.1 + 75 * SECOND;
/// Maximum number of rounds for all replicas to receive the latest record of each running node,
/// once membership has converged.
const ROUNDS: Time = 10;

/// Runs 3 to 9 replicas with the faults that the seed selects.
fn run_with_faults(seed: u64, trace: Trace) -> Result<Directory, String> {
    let count = 3 + (seed % 7) as usize;
    let mut all = Directory::new(count, seed, Conditions::good(), trace);
    all.run(15 * SECOND)?;
    for _ in 0..60 {
        let rng = &mut all.world.rng;
        let (what, one, other) =
            (rng.random_range(0..12), rng.random_range(0..count), rng.random_range(0..count));
        match what {
            0 if all.nodes[one].up => all.stop(one),
            1 if all.nodes[one].up => all.leave(one),
            0..=2 if !all.nodes[one].up => restart(&mut all, one),
            3 => {
                all.network.cut(one, other);
                all.network.cut(other, one);
                all.schedule_membership_update(one, other);
                all.schedule_membership_update(other, one);
            }
            4 => {
                all.network.repair();
                notify_all(&mut all);
            }
            5 => all.network.conditions = Conditions::bad(),
            6 => all.network.conditions = Conditions::lossy(250),
            7 => all.forge(one, other, (one + 1) % count),
            _ if all.nodes[one].up => all.update(one, |record| record.name.push('+')),
            _ => {}
        }
        let time = all.world.rng.random_range(10..=6_000) * MS;
        all.run(time)?;
    }
    Ok(all)
}

/// Restarts a node. One restart in four sets the clock back.
fn restart(all: &mut Directory, index: usize) {
    let run_id = all.nodes[index].run_id + 1;
    let back = if chance(&mut all.world.rng, 250) { 1500 } else { 0 };
    all.start(index, 1000 * run_id - back);
}

fn notify_all(all: &mut Directory) {
    let count = all.nodes.len();
    for (one, other) in (0..count).flat_map(|a| (0..count).map(move |b| (a, b))) {
        all.schedule_membership_update(one, other);
    }
}

/// Clears all faults, and sends every node the current membership. Stopped nodes are not restarted.
fn repair(all: &mut Directory) -> Result<(), String> {
    all.network.repair();
    all.network.conditions = Conditions::good();
    while all.nodes.iter().filter(|node| node.up).count() < 2 {
        let index = all.nodes.iter().position(|node| !node.up).unwrap();
        restart(all, index);
    }
    notify_all(all);
    all.run(MEMBERSHIP_DELAY.1)
}

/// Returns whether each replica has the latest record of each running node.
fn current(all: &Directory) -> bool {
    let running = || all.nodes.iter().filter(|node| node.up);
    running().all(|node| {
        running().all(|other| node.replica.get(&other.key.id()) == Some(&other.local_record))
    })
}

/// Returns whether the replicas are [`current`] and contain no other records.
fn equal(all: &Directory) -> bool {
    let running = || all.nodes.iter().filter(|node| node.up);
    let first = running().next().unwrap().replica.summary();
    current(all)
        && running()
            .all(|node| node.replica.summary() == first && node.replica.len() == running().count())
}

fn heal(all: &mut Directory) -> Result<(Time, Time), String> {
    let start = all.world.now();
    repair(all)?;
    let knows = all.world.now();
    while !current(all) {
        if all.world.now() > knows + ROUNDS * SECOND {
            return Err(format!("some replicas are still stale after {ROUNDS} rounds"));
        }
        all.run(SECOND / 4)?;
    }
    let rounds = (all.world.now() - knows).div_ceil(SECOND);
    while !equal(all) {
        if all.world.now() > start + CONVERGENCE_TIMEOUT {
            return Err(format!(
                "records of dead nodes remain after {} s",
                CONVERGENCE_TIMEOUT / SECOND
            ));
        }
        all.run(SECOND)?;
    }
    Ok((rounds, (all.world.now() - start) / SECOND))
}

#[test]
fn replicas_converge_after_random_faults_and_accept_no_forged_record() {
    let (mut runs, mut worst) = (0_u64, (0, 0));
    let (mut forged, mut refused) = (0, 0);
    let figures = std::cell::RefCell::new((&mut runs, &mut worst, &mut forged, &mut refused));
    seeds::each("directory", 30, |seed| {
        let mut all = run_with_faults(seed, Trace::default())?;
        let (rounds, time) = heal(&mut all)?;
        let (runs, worst, forged, refused) = &mut *figures.borrow_mut();
        **runs += 1;
        **worst = (worst.0.max(rounds), worst.1.max(time));
        **forged += all.forged;
        **refused += all.refused;
        Ok(())
    });
    println!("{runs} seeds: up to date at most {} rounds after membership converged;", worst.0);
    println!("equal {} s after the faults stopped; {forged} forged, {refused} rejected", worst.1);
    assert!(runs < 30 || refused > 0, "no forged record was delivered");
}

#[test]
fn directory_simulation_repeats_its_trace_for_the_same_seed() {
    let trace = |seed| {
        let mut all = run_with_faults(seed, Trace::kept()).unwrap();
        heal(&mut all).unwrap();
        all.world.trace.text().to_owned()
    };
    let first = trace(3);
    assert!(first.lines().count() > 100, "{}", first.lines().count());
    assert!(first == trace(3), "the same seed produced different traces");
    assert!(first != trace(10), "different seeds produced the same trace");
}
