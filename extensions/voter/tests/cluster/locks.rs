//! Cluster-wide locks with in-memory Raft voters, in virtual time.

use std::assert_matches;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use crate::fixture::{SECOND, run, start_voters};
use nebula::lock::LockError;
use nebula_voter::Voter;
use tokio::join;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};

#[test]
fn lock_goes_from_one_node_to_the_next_with_a_greater_token() {
    run(1, async |mut cluster| {
        start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let job = cluster.node("job").start().await;
        let first = web.lock("invoices").await.unwrap();
        assert!(job.lock("invoices").try_now().await.unwrap().is_none());
        let error = job.lock("invoices").timeout(SECOND).await.unwrap_err();
        assert_matches!(&error, LockError::Timeout { holder: Some(node), .. } if node == "web");
        assert_eq!(job.cluster().leader("invoices").await.unwrap().unwrap().node, "web");

        let next = tokio::spawn(async move { job.lock("invoices").await.unwrap() });
        tokio::time::sleep(SECOND).await;
        let released = Instant::now();
        let token = first.token();
        drop(first);
        let next = next.await.unwrap();
        assert!(next.token() > token && next.is_held());
        assert!(released.elapsed() < Duration::from_millis(100), "{:?}", released.elapsed());
    });
}

#[test]
fn lock_of_a_crashed_node_is_free_after_its_session() {
    run(2, async |mut cluster| {
        start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let job = cluster.node("job").start().await;
        let first = web.lock("invoices").await.unwrap();
        let crashed = Instant::now();
        cluster.kill(&web);
        let next = job.lock("invoices").await.unwrap();
        assert!(next.token() > first.token());
        let elapsed = crashed.elapsed();
        assert!(elapsed > 4 * SECOND && elapsed < 7 * SECOND, "{elapsed:?}");
    });
}

#[test]
#[ignore = "slow"]
fn lock_is_kept_during_a_leader_election() {
    for seed in 100..110 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            let lock = web.lock("invoices").await.unwrap();
            let leader = voters.iter().position(|(_, voter)| voter.leads()).unwrap();
            cluster.kill(&voters[leader].0);
            let lost = timeout(20 * SECOND, lock.lost()).await;
            assert!(lost.is_err() && lock.is_held(), "seed {seed}");
            lock.release().await;
            assert!(web.lock("invoices").await.is_ok());
        });
    }
}

#[test]
fn lock_is_kept_when_the_leader_stops() {
    run(11, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let lock = web.lock("invoices").await.unwrap();
        let leader = voters.iter().position(|(_, voter)| voter.leads()).unwrap();
        voters[leader].0.shutdown().await.unwrap();
        assert!(timeout(20 * SECOND, lock.lost()).await.is_err());
        assert!(lock.is_held());
    });
}

#[test]
fn voter_that_returns_does_not_depose_the_leader() {
    for seed in 200..202 {
        run(seed, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let leader = voters.iter().position(|(_, voter)| voter.leads()).unwrap();
            let away = (leader + 1) % 3;
            let others = [&voters[leader].0, &voters[(leader + 2) % 3].0];
            for _ in 0..3 {
                cluster.partition(&[&voters[away].0], &others);
                sleep(20 * SECOND).await;
                cluster.heal();
                for _ in 0..100 {
                    assert!(voters[leader].1.leads(), "seed {seed}");
                    sleep(SECOND / 10).await;
                }
            }
        });
    }
}

#[test]
fn voter_answers_several_threads_while_its_role_changes() {
    let (sender, done) = std::sync::mpsc::channel();
    // Use a separate thread, since a hung voter would block this one.
    thread::spawn(move || {
        run(12, async |mut cluster| {
            let node = cluster.node("db-1").start().await;
            let among = ["db-1", "db-2"];
            let voter = Voter::in_memory().among(among).start_on(&node).await.unwrap();
            let is_over = Arc::new(AtomicBool::new(false));
            let threads = [0; 2].map(|_| {
                let (is_over, voter) = (Arc::clone(&is_over), voter.clone());
                thread::spawn(move || while !is_over.load(Ordering::Relaxed) && !voter.leads() {})
            });
            sleep(60 * SECOND).await;
            is_over.store(true, Ordering::Relaxed);
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        });
        sender.send(())
    });
    assert!(done.recv_timeout(60 * SECOND).is_ok());
}

#[test]
fn lock_error_names_the_remedy_without_voters() {
    run(4, async |mut cluster| {
        let web = cluster.node("web").start().await;
        let error = web.lock("invoices").await.unwrap_err();
        assert_eq!(error, LockError::NoVoters);
        assert!(error.to_string().contains("Voter::new("));
    });
}

#[test]
fn lock_waits_for_voters_that_start_within_its_timeout() {
    for (limit, delay) in [(Some(60), 30), (None, 6)] {
        run(4, async |mut cluster| {
            let web = cluster.node("web").start().await;
            let error = web.lock("invoices").timeout(5 * SECOND).await.unwrap_err();
            assert_eq!(error, LockError::NoVoters);

            let mut request = web.lock("invoices");
            if let Some(limit) = limit {
                request = request.timeout(limit * SECOND);
            }
            let start = async {
                sleep(delay * SECOND).await;
                crate::fixture::start_group(&mut cluster, &["db"], None).await
            };
            assert!(tokio::join!(request.into_future(), start).0.unwrap().is_held());
        });
    }
}

#[test]
fn lock_names_the_voter_that_is_missing() {
    run(5, async |mut cluster| {
        let node = cluster.node("db-1").start().await;
        let other = cluster.node("db-2").start().await;
        Voter::in_memory().among(["db-1", "db2"]).start_on(&node).await.unwrap();
        let error = Voter::in_memory().among(["db-1", "db2"]).start_on(&other).await.unwrap_err();
        let said = "this node (db-2) is not among the voters db-1, db2";
        assert_eq!(error.to_string(), said);
        let error = node.lock("invoices").await.unwrap_err().to_string();
        assert!(error.contains("is waiting for the first start of db2"), "{error}");
    });
}

#[test]
fn lock_error_names_unreachable_voters_when_a_majority_is_down() {
    run(6, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let lock = web.lock("invoices").await.unwrap();
        cluster.kill(&voters[1].0);
        cluster.kill(&voters[2].0);
        let cut = Instant::now();
        lock.lost().await;
        assert!(cut.elapsed() < 5 * SECOND, "{:?}", cut.elapsed());
        let error = web.lock("invoices").timeout(30 * SECOND).await.unwrap_err().to_string();
        let said = "a majority of 2 of 3 voters must be connected, but db-1 cannot reach db-2, \
            db-3";
        assert!(error.contains(said), "{error}");
    });
}

#[test]
fn request_waits_while_the_node_does_not_reach_any_voter() {
    run(10, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        web.lock("invoices").await.unwrap().release().await;
        let voters: Vec<_> = voters.iter().map(|(node, _)| node).collect();
        cluster.partition(&[&web], &voters);
        // By then the node considers the voters dead.
        sleep(60 * SECOND).await;
        let began = Instant::now();
        let error = web.lock("invoices").timeout(5 * SECOND).await.unwrap_err();
        assert_matches!(error, LockError::Unavailable { .. }, "{error}");
        assert!(began.elapsed() >= 5 * SECOND, "{:?}", began.elapsed());

        let heal = async {
            sleep(5 * SECOND).await;
            cluster.heal();
        };
        let (lock, ()) = join!(web.lock("invoices").timeout(60 * SECOND), heal);
        assert!(lock.unwrap().is_held());
    });
}

#[test]
fn lock_is_kept_when_the_voters_were_reached_late() {
    // A session's lease starts at the first attempt to open it, so the lease has nearly expired
    // when the last attempt succeeds.
    for late in (0..6).map(|step| Duration::from_millis(3300 + 200 * step)) {
        run(13, async |mut cluster| {
            let voters = start_voters(&mut cluster).await;
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let voters: Vec<_> = voters.iter().map(|(node, _)| node).collect();
            cluster.partition(&[&web], &voters);
            let heal = async {
                sleep(late).await;
                cluster.heal();
            };
            let (lock, ()) = join!(web.lock("invoices").timeout(30 * SECOND), heal);
            let lock = lock.unwrap();
            assert!(timeout(10 * SECOND, lock.lost()).await.is_err(), "{late:?}");
        });
    }
}

#[test]
fn lock_is_free_when_the_node_that_has_lost_it_is_back() {
    run(8, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let job = cluster.node("job").start().await;
        let lost = web.lock("invoices").await.unwrap();
        let nodes: Vec<_> = voters.iter().map(|(node, _)| node).collect();
        cluster.partition(&[&web], &nodes);
        lost.lost().await;
        // The next leader would restart the session's expiry timer.
        let leader = voters.iter().position(|(_, voter)| voter.leads()).unwrap();
        cluster.kill(&voters[leader].0);
        cluster.heal();
        let healed = Instant::now();
        let _lock = job.lock("invoices").await.unwrap();
        assert!(healed.elapsed() < 5 * SECOND, "{:?}", healed.elapsed());
    });
}

#[test]
fn periodic_job_fails_over_when_its_node_crashes() {
    run(7, async |mut cluster| {
        start_voters(&mut cluster).await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        let (sender, mut runs) = mpsc::unbounded_channel();
        for (name, node) in [("a", &a), ("b", &b)] {
            let sender = sender.clone();
            node.every("invoices", 60 * SECOND, move |token| {
                let _ = sender.send((name, token));
                async { Err::<(), _>("retryable failure") }
            });
        }
        let (first, token) = runs.recv().await.unwrap();
        let began = Instant::now();
        assert_eq!(runs.recv().await, Some((first, token)));
        assert_eq!(began.elapsed().as_secs(), 60);
        cluster.kill(if first == "a" { &a } else { &b });
        let (second, next_token) = runs.recv().await.unwrap();
        assert!(second != first && next_token > token);
    });
}

#[test]
fn voter_is_replaced_while_locks_are_held() {
    run(8, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let lock = web.lock("invoices").await.unwrap();
        let new = cluster.node("db-4").start().await;
        let among = ["db-1", "db-3", "db-4"];
        let voter = Voter::in_memory().among(among).start_on(&new).await.unwrap();
        let error = voters[0].1.replace("db-9", "db-4").await.unwrap_err().to_string();
        assert!(error.contains("db-9 is not among the voters db-1, db-2, db-3"), "{error}");
        cluster.kill(&voters[1].0);
        voters[0].1.replace("db-2", "db-4").await.unwrap();
        // The other voters learn of the change a moment later.
        while voters[2].1.voters() != among {
            sleep(SECOND).await;
        }
        // Two leaders may have been lost in quick succession. Locks are only guaranteed to survive
        // one leader failure at a time.
        sleep(5 * SECOND).await;
        // Two of the three new voters form a majority.
        cluster.kill(&voters[0].0);
        voter.ready(30 * SECOND).await.unwrap();
        assert!(lock.is_held());
        assert!(web.lock("other").await.unwrap().token() > lock.token());
    });
}

#[test]
fn one_voter_becomes_three_while_a_lock_is_held() {
    run(14, async |mut cluster| {
        let a = cluster.node("a").start().await;
        let first = Voter::in_memory().start_on(&a).await.unwrap();
        let lock = a.lock("invoices").await.unwrap();
        let names = ["a", "b", "c"];
        let (b, c) = (cluster.node("b").start().await, cluster.node("c").start().await);
        for node in [&b, &c] {
            Voter::in_memory().among(names).start_on(node).await.unwrap();
        }
        cluster.settle().await;
        first.set_voters(names).await.unwrap();
        assert_eq!(first.voters(), names);
        assert!(lock.is_held());
        cluster.kill(&a);
        assert!(b.lock("invoices").await.unwrap().token() > lock.token());
    });
}

#[test]
fn node_finishes_the_run_of_a_recurring_job_when_it_stops() {
    run(15, async |mut cluster| {
        start_voters(&mut cluster).await;
        let web = cluster.node("web").start().await;
        let (sender, mut steps) = mpsc::unbounded_channel();
        web.every("invoices", 60 * SECOND, move |_| {
            let sender = sender.clone();
            async move {
                let _ = sender.send("begins");
                sleep(3 * SECOND).await;
                let _ = sender.send("ends");
            }
        });
        assert_eq!(steps.recv().await, Some("begins"));
        cluster.shutdown(&web).await.unwrap();
        assert_eq!((steps.recv().await, steps.recv().await), (Some("ends"), None));
    });
}

#[test]
fn voter_without_its_directory_is_rejected_until_it_is_replaced() {
    run(9, async |mut cluster| {
        let voters = start_voters(&mut cluster).await;
        let node = cluster.restart(&voters[0].0).await;
        let among = ["db-1", "db-2", "db-3"];
        let voter = Voter::in_memory().among(among).start_on(&node).await.unwrap();
        let error = voter.ready(10 * SECOND).await.unwrap_err().to_string();
        assert!(error.contains("db-1 is not a voter yet: its data directory is new"), "{error}");
        voter.replace("db-1", "db-1").await.unwrap();
        voter.ready(10 * SECOND).await.unwrap();
        cluster.kill(&voters[1].0);
        assert!(node.lock("invoices").await.is_ok());
    });
}
