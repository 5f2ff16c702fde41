//! Clusters with voters of two Raft groups, or with expelled voters, in virtual time.

use std::assert_matches;

use nebula_voter::{VoterError, Voters};
use tokio::time::sleep;

use crate::fixture::{NAMES, SECOND, leader_of, restart_voter, run, start_group, voting};

const NEW: [&str; 3] = ["new-1", "new-2", "new-3"];

#[test]
fn group_yields_only_while_an_older_group_has_a_leader() {
    run(1, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let old = start_group(&mut cluster, &NAMES, None).await;
        let old_leader = leader_of(&old);
        old.iter().for_each(|(node, _)| cluster.pause(node));
        sleep(15 * SECOND).await;
        let new = start_group(&mut cluster, &NEW, None).await;
        let lock = web.lock("invoices").await.unwrap();

        cluster.resume(&old[old_leader].0);
        sleep(25 * SECOND).await;
        assert!(lock.is_held());
        assert_eq!(voting(&web).await, NEW);
        let status = Voters::of(&web).status().await;
        assert!(status[0].problem.as_ref().unwrap().contains("another Raft group"), "{status:?}");
        assert!(status[1..].iter().all(|voter| voter.problem.is_none()), "{status:?}");
        let error = new[0].1.replace(NEW[2], NAMES[old_leader]).await.unwrap_err();
        assert!(error.to_string().contains("another Raft group"), "{error}");
        assert_matches!(Voters::of(&web).recover().await, Err(VoterError::NotChanged(_)));

        cluster.resume(&old[(old_leader + 1) % 3].0);
        while !old.iter().any(|(_, voter)| voter.leads()) {
            sleep(SECOND).await;
        }
        sleep(3 * SECOND).await;
        assert!(!new.iter().any(|(_, voter)| voter.leads()));
    });
}

/// Only `db-2` ever meets the survivor.
#[test]
fn expulsion_survives_a_restart_and_reaches_the_other_expelled_voter() {
    let data = tempfile::tempdir().unwrap();
    run(2, async |mut cluster| {
        let voters = start_group(&mut cluster, &NAMES, Some(data.path())).await;
        let [survivor, second, third] = [0, 1, 2].map(|at| &voters[at].0);
        cluster.kill(second);
        cluster.kill(third);
        sleep(8 * SECOND).await;
        Voters::of(survivor).recover().await.unwrap();
        let (second, voter) = restart_voter(&cluster, second, data.path()).await;
        assert!(voter.ready(3 * SECOND).await.unwrap_err().to_string().contains("expelled"));

        cluster.kill(survivor);
        restart_voter(&cluster, &second, data.path()).await;
        let (third, voter) = restart_voter(&cluster, third, data.path()).await;
        assert!(third.lock("invoices").timeout(15 * SECOND).await.is_err());
        assert!(voter.ready(SECOND).await.unwrap_err().to_string().contains("db-3 was expelled"));
    });
}

#[test]
fn one_group_remains_when_two_voters_have_expelled_each_other() {
    run(3, async |mut cluster| {
        let voters = start_group(&mut cluster, &NAMES, None).await;
        let [one, other, lost] = [0, 1, 2].map(|at| &voters[at].0);
        cluster.kill(lost);
        cluster.partition(&[one], &[other]);
        sleep(15 * SECOND).await;
        for node in [one, other] {
            Voters::of(node).recover().await.unwrap();
        }
        cluster.heal();
        sleep(60 * SECOND).await;
        assert_eq!(voters[..2].iter().filter(|(_, voter)| voter.leads()).count(), 1);
        assert_eq!(voting(one).await.len(), 1);
    });
}
