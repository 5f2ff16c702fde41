//! Inspecting and repairing the Raft voters from a non-voter node, as an operator does. Runs in
//! virtual time.

use std::assert_matches;

use nebula::testing::{Cluster, TestNode};
use nebula_voter::{Voter, VoterError, VoterState, Voters};
use tokio::time::sleep;

use crate::fixture::{FIVE, NAMES, SECOND, leader_of, run, start_group, start_voters};

async fn states(node: &TestNode) -> Vec<VoterState> {
    Voters::of(node).status().await.iter().map(|voter| voter.state).collect()
}

async fn all_vote(node: &TestNode) -> bool {
    let states = states(node).await;
    let leaders = states.iter().filter(|state| **state == VoterState::Leads).count();
    states.len() == 3 && leaders == 1 && states.iter().all(|state| state.votes())
}

async fn start_empty(cluster: &mut Cluster, name: &str) {
    let node = cluster.node(name).start().await;
    Voter::in_memory().among(NAMES).start_on(&node).await.unwrap();
}

#[test]
fn voter_is_missing_and_then_replaced_when_it_has_lost_its_directory() {
    run(1, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let lock = web.lock("mail").await.unwrap();
        assert!(all_vote(&web).await);
        cluster.kill(&voters[2].0);
        sleep(30 * SECOND).await;
        assert_eq!(states(&web).await[2], VoterState::Missing);
        start_empty(&mut cluster, "db-3").await;
        sleep(5 * SECOND).await;
        assert_eq!(states(&web).await[2], VoterState::LostDirectory);
        Voters::of(&web).replace("db-3", "db-3").await.unwrap();
        sleep(2 * SECOND).await;
        assert!(all_vote(&web).await && lock.is_held());
    });
}

#[test]
fn recovery_is_rejected_while_there_is_a_leader() {
    run(2, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let lock = web.lock("mail").await.unwrap();
        cluster.kill(&voters[0].0);
        sleep(30 * SECOND).await;
        let refused = Voters::of(&web).recover().await.unwrap_err();
        assert_matches!(&refused, VoterError::NotChanged(why) if why.contains("is the leader"),
            "{refused}");
        assert!(lock.is_held() && states(&web).await.len() == 3);
    });
}

#[test]
fn former_leader_and_one_follower_of_five_voters_recover() {
    run(3, async |mut cluster| {
        let voters = start_group(&mut cluster, &FIVE, None).await;
        let leader = leader_of(&voters);
        let web = cluster.node("web").start().await;
        (2..5).for_each(|at| cluster.kill(&voters[(leader + at) % 5].0));
        sleep(10 * SECOND).await;
        let states = states(&web).await;
        assert_eq!([states[leader], states[(leader + 1) % 5]], [VoterState::NoLeader; 2]);
        assert_eq!(Voters::of(&web).recover().await.unwrap().len(), 2);
        web.lock("mail").await.unwrap().release().await;
    });
}

#[test]
#[ignore = "slow"]
fn last_voter_continues_with_higher_tokens_after_recovery() {
    for seed in 10..13 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let before = web.lock("mail").await.unwrap();
            let (kept, lost) = (seed as usize % 3, [(seed + 1) % 3, (seed + 2) % 3]);
            lost.iter().for_each(|at| cluster.kill(&voters[*at as usize].0));
            sleep(30 * SECOND).await;
            assert!(!before.is_held());
            let error = web.lock("mail").await.unwrap_err().to_string();
            assert!(lost.iter().all(|at| error.contains(NAMES[*at as usize])), "{error}");

            assert_eq!(Voters::of(&web).recover().await.unwrap(), [NAMES[kept]]);
            let after = web.lock("mail").timeout(20 * SECOND).await.unwrap();
            assert!(after.token() > before.token());
            for at in lost {
                start_empty(&mut cluster, NAMES[at as usize]).await;
            }
            sleep(5 * SECOND).await;
            Voters::of(&web).set(NAMES).await.unwrap();
            // The new voters have all the state they need.
            cluster.kill(&voters[kept].0);
            sleep(30 * SECOND).await;
            assert!(after.is_held());
        });
    }
}

#[test]
#[ignore = "slow"]
fn expelled_voters_grant_nothing_when_they_return() {
    for seed in 20..23 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let (web, far) = (cluster.node("web").start().await, cluster.node("far").start().await);
            let (kept, one, other) = (&voters[0].0, &voters[1].0, &voters[2].0);
            cluster.partition(&[kept, &web], &[one, other, &far]);
            sleep(30 * SECOND).await;
            Voters::of(&web).recover().await.unwrap();
            let lock = web.lock("mail").timeout(20 * SECOND).await.unwrap();
            // Force repeated elections, so that these voters have the higher term.
            for _ in 0..8 {
                cluster.partition(&[one], &[other]);
                sleep(3 * SECOND).await;
                cluster.heal();
                cluster.partition(&[kept, &web], &[one, other, &far]);
                sleep(3 * SECOND).await;
            }
            let twice = far.lock("mail").timeout(60 * SECOND).await.unwrap();

            cluster.heal();
            sleep(90 * SECOND).await;
            assert!(lock.is_held() && !twice.is_held());
            assert!(far.lock("mail").try_now().await.unwrap().is_none());
            let status = Voters::of(&web).status().await;
            assert_eq!(status[0].state, VoterState::Leads, "{status:?}");
            for returned in &status[1..] {
                assert_eq!(returned.state, VoterState::NoVote, "{status:?}");
                assert!(returned.problem.as_ref().unwrap().contains("delete its data directory"));
            }
        });
    }
}
