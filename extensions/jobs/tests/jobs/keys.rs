//! Jobs with the same key run sequentially.

use std::collections::BTreeMap;

use nebula_jobs::Jobs;
use nebula_jobs::admin::{Change, JobState};

use crate::fixture::{HOUR, TestQueue, client, node_in, shared_server};

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_waits_for_a_later_one_of_its_key_when_that_was_committed_first() {
    let site = TestQueue::new("key_commits").await;
    site.jobs.run().await.unwrap();
    let mut db = client(&site.url).await;
    let slow = db.transaction().await.unwrap();
    let early = site.add("early").key("k").within(&slow).await.unwrap();
    site.add("late").key("k").await.unwrap();
    let run = site.runs.expect("late").await;
    slow.commit().await.unwrap();
    site.job_in(early, JobState::Blocked).await;
    run.succeed();
    site.runs.expect("early").await.succeed();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn job_without_a_key_runs_while_an_open_transaction_deletes_a_job_with_one() {
    let site = TestQueue::new("key_lock").await;
    site.add("deleted").key("k").after(HOUR).await.unwrap();
    let mut db = client(&site.url).await;
    db.batch_execute("select nebula_jobs_give_turns()").await.unwrap();
    let by_hand = db.transaction().await.unwrap();
    by_hand.batch_execute("delete from nebula_jobs").await.unwrap();
    site.add("with a key").key("l").await.unwrap();
    site.add("without").attempts(1).await.unwrap();
    site.jobs.run().await.unwrap();
    site.runs.expect("without").await.succeed();
    by_hand.commit().await.unwrap();
    site.runs.expect("with a key").await.succeed();
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn key_that_lost_its_turn_is_repaired_by_a_retry_or_a_runner() {
    let site = TestQueue::new("key_repair").await;
    let sql = |sql| shared_server().sql("key_repair", sql);
    // More healthy keys than one scan checks.
    let jobs = (0..2400).map(|n| site.add("healthy").key(format!("a{}", n / 2)).after(HOUR));
    site.jobs.add_all(jobs).await.unwrap();
    let mut ids = Vec::new();
    for key in ["retried", "scanned"] {
        for name in ["deleted", "first", "second"] {
            ids.push(site.add(&format!("{key} {name}")).key(key).await.unwrap());
        }
    }
    sql("select nebula_jobs_give_turns() from generate_series(1, 3);
        set session_replication_role = replica; delete from nebula_jobs where has_turn and key > 'b'");
    assert_eq!(site.count(JobState::Due).await, 0);

    assert_eq!(site.jobs.change(Change::Repeat, &[ids[2]]).await, Ok(vec![ids[2]]));
    site.job_in(ids[1], JobState::Due).await;
    site.jobs.change(Change::Hold, &[ids[1]]).await.unwrap();
    site.jobs.run().await.unwrap();
    site.runs.expect("scanned first").await.succeed();
    site.runs.expect("scanned second").await.succeed();
    assert_eq!(site.count(JobState::Blocked).await, 1201);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs Postgres"]
async fn jobs_keep_the_order_of_their_keys_when_three_runners_race_with_the_adder() {
    let server = shared_server();
    let url = server.database("key_race");
    server.sql(
        "postgres",
        "alter database key_race set default_transaction_isolation = serializable",
    );
    let site = TestQueue::at(url, |jobs| jobs).await;
    site.jobs.run().await.unwrap();
    for number in [2, 3] {
        let node = node_in(&site.network, number).start().await.unwrap();
        node.wait_for_services(["Work"], HOUR).await.unwrap();
        Jobs::connect(&node, &site.url).await.unwrap().run().await.unwrap();
    }
    let add = async {
        for n in 0..200 {
            site.add(&n.to_string()).key((n % 4).to_string()).await.unwrap();
        }
    };
    let check = async {
        let mut next = BTreeMap::from([0, 1, 2, 3].map(|key| (key, key)));
        for _ in 0..200 {
            let n: u32 = site.runs.next().await.name.parse().unwrap();
            assert_eq!(next.insert(n % 4, n + 4), Some(n));
        }
    };
    tokio::join!(add, check);
    site.until_empty().await;
}
