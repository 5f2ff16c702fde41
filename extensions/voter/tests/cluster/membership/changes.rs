//! Raft membership changes, in virtual time. A change applies completely or not at all.

use std::assert_matches;
use std::time::Duration;

use crate::fixture::{FIVE, NAMES, SECOND, leader_of, run, start_voters};
use nebula::testing::{Cluster, TestNode, ms};
use nebula_voter::{RunningVoter, Voter, VoterError, Voters};
use tokio::time::{Instant, sleep};

async fn start(cluster: &mut Cluster, name: &str, among: &[&str]) -> (TestNode, RunningVoter) {
    let node = cluster.node(name).start().await;
    let voter = Voter::in_memory().among(among.iter().copied()).start_on(&node).await.unwrap();
    (node, voter)
}

async fn grants_locks(node: &TestNode) {
    node.lock("any").timeout(20 * SECOND).await.unwrap().release().await;
}

fn voters_of_leader(voters: &[(TestNode, RunningVoter)]) -> Vec<String> {
    voters.iter().find(|(_, voter)| voter.leads()).unwrap().1.voters()
}

/// Grows the group from one voter to three while some new voters are unavailable: crashed, or
/// partitioned until the end.
#[test]
#[ignore = "slow"]
fn membership_is_unchanged_when_a_new_voter_is_unavailable() {
    for (seed, away, cut_off) in
        [(1, 1..3, false), (2, 2..3, false), (3, 1..2, false), (4, 1..3, true), (5, 2..3, true)]
    {
        run(seed, async |mut cluster| {
            let first = start(&mut cluster, "db-1", &["db-1"]).await;
            first.1.ready(30 * SECOND).await.unwrap();
            let web = cluster.node("web").start().await;
            let lock = web.lock("invoices").await.unwrap();
            let mut nodes = vec![first.0];
            for name in &NAMES[1..] {
                nodes.push(start(&mut cluster, name, &NAMES).await.0);
            }
            sleep(2 * SECOND).await;
            let (away, others): (Vec<_>, Vec<_>) =
                nodes.iter().enumerate().partition(|(number, _)| away.contains(number));
            let away = Vec::from_iter(away.into_iter().map(|(_, node)| node));
            if cut_off {
                let others = others.into_iter().map(|(_, node)| node).chain([&web]);
                cluster.partition(&away, &Vec::from_iter(others));
            } else {
                away.iter().for_each(|node| cluster.kill(node))
            }
            let began = Instant::now();
            let refused = first.1.set_voters(NAMES).await.unwrap_err();
            assert_matches!(refused, VoterError::NotChanged(_), "{refused}");
            assert!(began.elapsed() < 60 * SECOND, "{:?}", began.elapsed());
            assert_eq!(first.1.voters(), ["db-1"]);
            grants_locks(&web).await;
            cluster.heal();
            for _ in 0..60 {
                sleep(SECOND).await;
                assert_eq!(first.1.voters(), ["db-1"]);
            }
            assert!(lock.is_held());
            grants_locks(&web).await;
        });
    }
}

/// Grows the group from three voters to five, or replaces two of the three. The leader or the new
/// voters are partitioned between the two steps.
#[test]
#[ignore = "slow"]
fn interrupted_membership_change_is_retried_or_rolled_back() {
    for seed in 10..18 {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let after = [&FIVE[..], &["db-1", "db-4", "db-5"]][seed as usize % 2];
            for name in &FIVE[3..] {
                voters.push(start(&mut cluster, name, &FIVE).await);
            }
            let web = cluster.node("web").start().await;
            sleep(2 * SECOND).await;
            cluster.everywhere().delay(ms(20));
            sleep(2 * SECOND).await;
            let leader = voters.iter().position(|(_, voter)| voter.leads()).unwrap();
            let other = (leader + 1) % 3;
            let caller = voters[other].1.clone();
            let change =
                tokio::spawn(async move { caller.set_voters(after.iter().copied()).await });
            while !voters[other].1.voters().iter().any(|name| name == "db-5") {
                sleep(ms(1)).await;
            }
            let is_away = |number: usize| if seed % 4 < 2 { number == leader } else { number >= 3 };
            let (away, others): (Vec<_>, Vec<_>) =
                voters.iter().enumerate().partition(|(number, _)| is_away(*number));
            let away = Vec::from_iter(away.into_iter().map(|(_, (node, _))| node));
            let others = others.into_iter().map(|(_, (node, _))| node).chain([&web]);
            cluster.partition(&away, &Vec::from_iter(others));
            let changed = change.await.unwrap();
            cluster.heal();
            let (expected, other) = match &changed {
                Ok(()) => (after, after),
                Err(VoterError::Unconfirmed(_)) => (after, &NAMES[..]),
                Err(_) => (&NAMES[..], &NAMES[..]),
            };
            grants_locks(&web).await;
            sleep(20 * SECOND).await;
            let expected = match voters_of_leader(&voters) {
                now if now == expected => expected,
                now => {
                    assert_eq!(now, other, "{changed:?}");
                    other
                }
            };
            // The group tolerates the expected number of voter failures.
            let lost = expected.len() / 2;
            let lost = voters.iter().filter(|(node, _)| expected.contains(&node.name())).take(lost);
            lost.for_each(|(node, _)| cluster.kill(node));
            grants_locks(&web).await;
        });
    }
}

/// The voters move to other nodes one at a time, starting with the leader.
#[test]
fn all_voters_are_replaced_one_after_the_other() {
    for seed in 20..26 {
        run(seed, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let new = ["db-4", "db-5", "db-6"];
            for name in new {
                let among = [&NAMES[..], &new].concat();
                voters.push(start(&mut cluster, name, &among).await);
            }
            let web = cluster.node("web").start().await;
            let lock = web.lock("invoices").await.unwrap();
            sleep(2 * SECOND).await;
            for name in new {
                let leader = voters.iter().find(|(_, voter)| voter.leads()).unwrap();
                let old = if NAMES.contains(&leader.0.name()) {
                    leader.0.name().to_owned()
                } else {
                    leader
                        .1
                        .voters()
                        .into_iter()
                        .find(|old| old.starts_with("db-") && NAMES.contains(&old.as_str()))
                        .unwrap()
                };
                voters[5].1.replace(&old, name).await.unwrap();
                let began = Instant::now();
                grants_locks(&web).await;
                assert!(began.elapsed() < SECOND, "seed {seed}: {:?}", began.elapsed());
            }
            assert_eq!(voters[5].1.voters(), new);
            assert!(lock.is_held());
        });
    }
}

/// The leader of five voters steps down before another voter has responded, and must still transfer
/// leadership to its successor.
#[test]
fn leadership_transfers_immediately_when_the_leader_of_five_is_removed() {
    for seed in 60..64 {
        run(seed, async |mut cluster| {
            let mut voters = Vec::new();
            for name in FIVE {
                voters.push(start(&mut cluster, name, &FIVE).await);
            }
            for (_, voter) in &voters {
                voter.ready(30 * SECOND).await.unwrap();
            }
            cluster.everywhere().delay(ms(20));
            sleep(2 * SECOND).await;
            let (node, leader) = voters.iter().find(|(_, voter)| voter.leads()).unwrap();
            let old = node.name().to_owned();
            let after = Vec::from_iter(FIVE.into_iter().filter(|name| *name != old).take(3));
            let caller = leader.clone();
            let change = tokio::spawn(async move { caller.set_voters(after).await });
            while leader.leads() {
                sleep(ms(1)).await;
            }
            let began = Instant::now();
            while !voters.iter().any(|(_, voter)| voter.leads()) {
                sleep(ms(1)).await;
            }
            assert!(began.elapsed() < SECOND, "seed {seed}: {:?}", began.elapsed());
            change.await.unwrap().unwrap();
        });
    }
}

/// The old and new voter sets are disjoint.
#[test]
fn all_voters_are_replaced_in_one_change() {
    for (seed, before, after) in [
        (30, &["db-1"][..], &["db-2"][..]),
        (31, &["db-1"], &["db-2", "db-3", "db-4"]),
        (32, &["db-1", "db-2", "db-3"], &["db-4"]),
        (33, &["db-1", "db-2", "db-3"], &["db-4", "db-5", "db-6"]),
    ] {
        run(seed, async |mut cluster| {
            let web = cluster.node("web").start().await;
            let mut voters = Vec::new();
            for name in before {
                voters.push(start(&mut cluster, name, before).await);
            }
            let lock = web.lock("invoices").await.unwrap();
            for name in after {
                voters.push(start(&mut cluster, name, after).await);
            }
            sleep(2 * SECOND).await;
            for group in [after, before, after, before] {
                let (_, voter) = voters.last().unwrap();
                voter.set_voters(group.iter().copied()).await.unwrap();
                grants_locks(&web).await;
                let (_, member) =
                    voters.iter().find(|(node, _)| group.contains(&node.name())).unwrap();
                assert_eq!(member.voters(), group);
            }
            assert!(lock.is_held());
        });
    }
}

#[test]
fn empty_list_starts_a_single_voter_but_cannot_replace_the_voters() {
    run(50, async |mut cluster| {
        let node = cluster.node("db-1").start().await;
        let voter = Voter::in_memory().among([] as [&str; 0]).start_on(&node).await.unwrap();
        assert_eq!(voter.set_voters([] as [&str; 0]).await.unwrap_err(), VoterError::NoNames);
        voter.ready(Duration::from_secs(30)).await.unwrap();
        node.lock("mail").await.unwrap().release().await;
    });
}

/// One voter has just crashed, so it is still listed. The change would keep it, and remove the
/// leader or the other follower.
#[test]
fn change_without_a_live_majority_of_the_new_voters_is_rejected() {
    for (seed, kept, adds) in [(70, 0, false), (71, 2, false), (72, 0, true)] {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let spare = start(&mut cluster, "db-4", &FIVE).await.0;
            let lock = spare.lock("invoices").await.unwrap();
            let leader = leader_of(&voters);
            let (down, kept) = ((leader + 1) % 3, (leader + kept) % 3);
            cluster.kill(&voters[down].0);
            let new = [NAMES[down], if adds { "db-4" } else { NAMES[kept] }];
            let error = voters[leader].1.set_voters(new).await.unwrap_err();
            let expected = format!("no majority without {}", NAMES[down]);
            assert_matches!(&error, VoterError::NotChanged(why) if why.contains(&expected),
                "{error}");
            sleep(6 * SECOND).await;
            assert!(lock.is_held() && voters[leader].1.leads());
            assert_eq!(voters_of_leader(&voters), NAMES);
        });
    }
}

/// The new voter crashes between the two steps of the change. There are two steps because the old
/// voters have a majority without db-1.
#[test]
fn stuck_change_names_the_missing_voter_and_is_recovered() {
    run(73, async |mut cluster| {
        let (node, first) = start(&mut cluster, "db-1", &["db-1"]).await;
        first.ready(30 * SECOND).await.unwrap();
        let second = start(&mut cluster, "db-2", &["db-1", "db-2"]).await.0;
        let third = start(&mut cluster, "db-3", &NAMES).await.0;
        let _fourth = start(&mut cluster, "db-4", &FIVE).await;
        cluster.settle().await;
        first.set_voters(["db-1", "db-2", "db-4"]).await.unwrap();
        cluster.everywhere().delay(ms(20));
        let leader = first.clone();
        let change = tokio::spawn(async move { leader.set_voters(["db-1", "db-3"]).await });
        while first.voters() != FIVE[..4] {
            sleep(ms(1)).await;
        }
        cluster.kill(&third);
        assert_matches!(change.await.unwrap(), Err(VoterError::Unconfirmed(_)));
        let error = second.lock("invoices").await.unwrap_err().to_string();
        assert!(error.contains("2 of 2 voters") && error.contains("cannot reach db-3"), "{error}");
        let status = Voters::of(&node).status().await;
        let changes = Vec::from_iter(status.iter().map(|it| (it.is_joining, it.is_leaving)));
        assert_eq!(changes, [(false, false), (false, true), (true, false), (false, true)]);
        assert_eq!(Voters::of(&node).recover().await.unwrap(), ["db-1", "db-2", "db-4"]);
        grants_locks(&node).await;
    });
}
