//! Voters that run on a copy of another voter's data directory, in virtual time.

use std::path::Path;

use nebula::testing::{Cluster, TestNode};
use nebula_voter::{RunningVoter, Voter, VoterState, Voters};
use test_support::CapturedLog;
use tokio::time::{sleep, timeout};

use crate::fixture::{NAMES, SECOND, leader_of, restart_voter, run, start_group, voting};

async fn start_copy(node: &TestNode, original: &str, data: &Path, dir: &str) -> RunningVoter {
    std::fs::create_dir(data.join(dir)).unwrap();
    std::fs::copy(data.join(original).join("votes"), data.join(dir).join("votes")).unwrap();
    Voter::new(data.join(dir)).start_on(node).await.unwrap()
}

async fn duplicates(node: &TestNode) -> Vec<String> {
    let status = Voters::of(node).status().await.into_iter();
    status.filter(|voter| voter.state == VoterState::Duplicate).map(|voter| voter.name).collect()
}

async fn start_with_follower(cluster: &mut Cluster, data: &Path) -> [TestNode; 3] {
    let voters = start_group(cluster, &NAMES, Some(data)).await;
    let leader = leader_of(&voters);
    [0, 1, 2].map(|offset| voters[(leader + offset) % 3].0.clone())
}

#[test]
fn copy_never_votes_even_after_a_restart_away_from_the_original() {
    let data = tempfile::tempdir().unwrap();
    run(1, async |mut cluster| {
        let [leader, original, other] = start_with_follower(&mut cluster, data.path()).await;
        let node = cluster.node("copy").start().await;
        let copy = start_copy(&node, original.name(), data.path(), "copy").await;
        let error = copy.ready(3 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains(&format!("data directory of {}", original.name())), "{error}");
        assert_eq!(duplicates(&leader).await, ["copy"]);
        assert_eq!(voting(&leader).await, NAMES);

        cluster.partition(&[&leader, &original], &[&other, &node]);
        restart_voter(&cluster, &node, data.path()).await;
        assert!(other.lock("invoices").timeout(20 * SECOND).await.is_err());
        assert!(leader.lock("invoices").await.is_ok());
    });
}

/// The copy has the name of the original, and an earlier start time.
#[test]
fn original_is_reelected_next_to_a_namesake_whose_clock_is_behind() {
    let data = tempfile::tempdir().unwrap();
    run(2, async |mut cluster| {
        let [leader, original, other] = start_with_follower(&mut cluster, data.path()).await;
        let node = cluster.node(original.name()).start().await;
        cluster.clock_behind(&node, 3600 * SECOND);
        let copy = start_copy(&node, original.name(), data.path(), "copy").await;
        assert!(copy.ready(3 * SECOND).await.is_err());
        cluster.kill(&leader);
        assert!(other.lock("invoices").await.is_ok());
        assert_eq!(duplicates(&other).await, [original.name()]);
    });
}

#[test]
fn copy_of_the_only_voter_stops_when_it_meets_the_original() {
    for (seed, is_partitioned) in [(3, false), (4, true)] {
        let data = tempfile::tempdir().unwrap();
        run(seed, async |mut cluster| {
            let (db, original) =
                start_group(&mut cluster, &["db"], Some(data.path())).await.remove(0);
            let node = cluster.node("copy").start().await;
            if is_partitioned {
                cluster.partition(&[&db], &[&node]);
                sleep(15 * SECOND).await;
            }
            let copy = start_copy(&node, "db", data.path(), "copy").await;
            assert_eq!(copy.ready(5 * SECOND).await.is_ok(), is_partitioned);
            cluster.heal();
            while duplicates(&db).await.is_empty() || copy.leads() {
                sleep(SECOND).await;
            }
            assert!(original.leads());
        });
    }
}

#[test]
fn directory_that_moves_after_a_crash_is_no_copy() {
    let data = tempfile::tempdir().unwrap();
    run(5, async |mut cluster| {
        let [leader, original, _] = start_with_follower(&mut cluster, data.path()).await;
        let node = cluster.node("moved").start().await;
        cluster.kill(&original);
        start_copy(&node, original.name(), data.path(), "moved").await;
        sleep(20 * SECOND).await;
        cluster.kill(&leader);
        assert!(node.lock("invoices").await.is_ok());

        // The old machine returns with its stale directory.
        restart_voter(&cluster, &original, data.path()).await;
        sleep(3 * SECOND).await;
        assert_eq!(duplicates(&node).await, [original.name()]);
    });
}

/// The leader's majority depends on the restored follower, which lacks entries that it has
/// acknowledged and so cannot be elected.
#[test]
fn leader_repairs_a_follower_that_restarts_on_an_outdated_copy() {
    for (seed, downtime) in [(6, 0), (7, 10)] {
        let data = tempfile::tempdir().unwrap();
        run(seed, async |mut cluster| {
            let [leader, follower, other] = start_with_follower(&mut cluster, data.path()).await;
            let file = data.path().join(follower.name()).join("votes");
            let backup = std::fs::read(&file).unwrap();
            cluster.kill(&other);
            for _ in 0..5 {
                leader.lock("invoices").await.unwrap().release().await;
            }
            cluster.kill(&follower);
            sleep((1 + downtime) * SECOND).await;
            std::fs::write(&file, backup).unwrap();
            let (_, restored) = restart_voter(&cluster, &follower, data.path()).await;
            restored.ready(20 * SECOND).await.unwrap();
            leader.lock("invoices").await.unwrap().release().await;
        });
    }
}

#[test]
fn leader_warns_only_of_a_follower_whose_log_has_reverted() {
    test_support::isolate!();
    let log = CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    let data = tempfile::tempdir().unwrap();
    run(8, async |mut cluster| {
        let [leader, follower, _] = start_with_follower(&mut cluster, data.path()).await;
        let file = data.path().join(follower.name()).join("votes");
        let _lock = leader.lock("held").await.unwrap();
        let (follower, restarted) = restart_voter(&cluster, &follower, data.path()).await;
        restarted.ready(20 * SECOND).await.unwrap();
        sleep(SECOND).await;
        assert_eq!(log.lines("has reverted"), [""; 0]);

        // Two entries follow the backup.
        let backup = std::fs::read(&file).unwrap();
        leader.lock("invoices").await.unwrap().release().await;
        sleep(SECOND).await;
        cluster.kill(&follower);
        sleep(SECOND).await;
        std::fs::write(&file, backup).unwrap();
        let (_, restored) = restart_voter(&cluster, &follower, data.path()).await;
        restored.ready(20 * SECOND).await.unwrap();
        sleep(5 * SECOND).await;

        let [warning] = &log.lines("has reverted")[..] else { panic!("{:?}", log.lines("WARN")) };
        let field = |name: &str| warning.split(' ').find_map(|it| it.strip_prefix(name)).unwrap();
        let index = |name| field(name).parse::<u64>().unwrap();
        assert!(warning.contains("WARN"), "{warning}");
        assert_eq!(field("voter="), format!("{:?}", follower.name()));
        assert_eq!(index("acknowledged_index="), index("last_index=") + 2);
    });
}

/// Only the leader and the restored follower had the grant, and the leader is gone.
#[test]
fn holder_loses_a_lock_whose_grant_the_voters_have_lost() {
    let data = tempfile::tempdir().unwrap();
    run(9, async |mut cluster| {
        let [leader, follower, lagging] = start_with_follower(&mut cluster, data.path()).await;
        let holder = cluster.node("holder").start().await;
        let _opens_session = holder.lock("earlier").await.unwrap();
        sleep(SECOND).await;
        let directory = data.path().join(follower.name());
        let backup = std::fs::read(directory.join("votes")).unwrap();

        cluster.partition(&[&leader], &[&lagging]);
        let lock = holder.lock("invoices").await.unwrap();
        cluster.kill(&leader);
        cluster.kill(&follower);
        // The voter closes its file a moment later, and the holder's lease must outlast the outage.
        sleep(SECOND / 5).await;
        std::fs::write(directory.join("votes"), backup).unwrap();
        let node = cluster.restart(&follower).await;
        Voter::new(directory).among(NAMES).start_on(&node).await.unwrap();

        let successor = lagging.lock("invoices").timeout(20 * SECOND).await.unwrap();
        timeout(2 * SECOND, lock.lost()).await.expect("two nodes hold the lock");
        assert!(successor.is_held());
    });
}

#[test]
fn grants_and_releases_during_renewals_keep_the_session() {
    run(10, async |mut cluster| {
        let _voters = start_group(&mut cluster, &NAMES, None).await;
        let node = cluster.node("holder").start().await;
        let lock = node.lock("held").await.unwrap();
        let churn = async |number: u32| {
            for _ in 0..20 {
                let lock = node.lock(format!("lock-{}", number % 4)).await.unwrap();
                sleep(SECOND / 20 + SECOND / 1000 * number).await;
                assert!(lock.is_held());
            }
        };
        futures_util::future::join_all((0..12).map(churn)).await;
        assert!(lock.is_held());
    });
}
