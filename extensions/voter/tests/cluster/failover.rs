//! The bounds of a failover, and what a partitioned node reports, in virtual time.

use std::assert_matches;

use futures_util::future::join_all;
use nebula::lock::LockError;
use nebula::testing::ms;
use nebula_voter::Voters;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{FIVE, SECOND, leader_of, run, start_group, start_voters};

/// The trials crash the leader at different times between two renewals.
#[test]
fn holder_keeps_its_lock_when_a_distant_leader_crashes() {
    for trial in 0..7 {
        run(trial, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            cluster.everywhere().delay(ms(115));
            let lock = web.lock("invoices").timeout(30 * SECOND).await.unwrap();
            sleep(3 * SECOND + ms(80 * trial)).await;
            cluster.kill(&voters[leader_of(&voters)].0);
            assert!(timeout(6 * SECOND, lock.lost()).await.is_err(), "trial {trial}");
        });
    }
}

/// The leader crashes just before it would expire the holder's session.
#[test]
fn failover_takes_at_most_14_seconds_when_the_leader_is_lost_too() {
    run(10, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let (web, job) = (cluster.node("web").start().await, cluster.node("job").start().await);
        let _lock = web.lock("invoices").await.unwrap();
        cluster.kill(&web);
        let crash = async {
            sleep(ms(5300)).await;
            cluster.kill(&voters[leader_of(&voters)].0);
        };
        tokio::join!(job.lock("invoices").timeout(14 * SECOND), crash).0.unwrap().release().await;
    });
}

/// Three of five voters reach each other, and one of them also reaches the leader.
#[test]
fn majority_replaces_a_leader_that_reaches_only_a_minority() {
    run(13, async |mut cluster| {
        let voters = start_group(&mut cluster, &FIVE, None).await;
        let leader = leader_of(&voters);
        let [leader, _, one, other, lost] = [0, 1, 2, 3, 4].map(|at| &voters[(leader + at) % 5].0);
        cluster.kill(lost);
        cluster.partition(&[leader], &[one, other]);
        one.lock("invoices").timeout(14 * SECOND).await.unwrap().release().await;
    });
}

#[test]
fn partitioned_node_reports_that_holders_are_unknown() {
    run(11, async |mut cluster| {
        let db = start_group(&mut cluster, &["db"], None).await.remove(0).0;
        let web = cluster.node("web").start().await;
        let (local, _remote) = (web.lock("local").await.unwrap(), db.lock("remote").await.unwrap());
        let mut watches = ["local", "remote"].map(|name| web.cluster().watch_leader(name));
        for watch in &mut watches {
            assert!(watch.changed().await.unwrap().is_some() && watch.is_known());
        }
        let [local_watch, remote_watch] = &mut watches;

        cluster.partition(&[&web], &[&db]);
        local.lost().await;
        let lost_at = Instant::now();
        assert_eq!(local_watch.changed().await, Some(None));
        assert!(lost_at.elapsed() < ms(100) && !local_watch.is_known());
        let change = timeout(30 * SECOND, remote_watch.changed()).await.ok();
        assert_eq!(change, Some(Some(None)));
        let held = web.cluster().held_locks().await;
        assert_matches!(held, Err(LockError::Unavailable { .. }));

        cluster.heal();
        assert_eq!(local_watch.changed().await, Some(None));
        assert!(local_watch.is_known());
    });
}

#[test]
fn error_names_the_leader_that_only_this_node_cannot_reach() {
    run(12, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        let leader = &voters[leader_of(&voters)].0;
        cluster.partition(&[&web], &[leader]);
        let error = web.lock("invoices").await.unwrap_err().to_string();
        assert!(error.contains(leader.name()), "{error}");
        assert!(error.contains("web cannot reach") || error.contains("unresponsive"), "{error}");
    });
}

/// The backlog of the distant voter takes several round trips to send.
#[test]
fn distant_voter_catches_up_and_replaces_a_lost_voter() {
    for round_trip in [200, 250] {
        run(14, async |mut cluster| {
            let mut voters = start_voters(&mut cluster).await;
            let (leader, _) = voters.remove(leader_of(&voters));
            let (near, far) = (&voters[0].0, &voters[1].0);
            cluster.around(far).delay(ms(round_trip / 2));
            cluster.partition(&[far], &[&leader, near]);
            sleep(5 * SECOND).await;

            for round in 0..100 {
                let lock = async |tenant| {
                    let name = format!("orders/tenant-{tenant}/order-{round}");
                    leader.lock(name).await.unwrap().release().await;
                };
                join_all((0..20).map(lock)).await;
                sleep(ms(100)).await;
            }
            cluster.heal();
            sleep(30 * SECOND).await;

            let status = Voters::of(&leader).status().await;
            assert!(status.iter().all(|voter| voter.behind == Some(0)), "{status:?}");
            cluster.kill(near);
            leader.lock("books").timeout(2 * SECOND).await.unwrap().release().await;
        });
    }
}
