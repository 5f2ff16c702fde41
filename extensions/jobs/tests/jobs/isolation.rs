//! Inserts that have to wait, beside inserts that do not.

use futures_util::future::try_join_all;

use crate::fixture::{TestQueue, client, eventually};

/// If the other inserts queued behind the waiters, the waiters would time out before the commit.
#[tokio::test]
#[ignore = "needs Postgres"]
async fn waiters_for_unique_keys_delay_no_other_insert() {
    let site = TestQueue::new("many_waiters").await;
    let mut db = client(&site.url).await;
    for (keys, waiters) in [(1, 2000), (100, 100)] {
        let add = |n: usize| site.add("a").unique(format!("{} of {keys}", n % keys));
        let transaction = db.transaction().await.unwrap();
        let ids = site.jobs.add_all((0..keys).map(add)).within(&transaction).await.unwrap();
        let others = async {
            for n in 0..10 {
                site.add("unique").unique(format!("{n} beside {keys}")).await?;
                site.add("plain").await?;
            }
            transaction.commit().await.unwrap();
            Ok(())
        };
        let duplicates = try_join_all((0..waiters).map(|n| add(n).into_future()));
        let (duplicates, ()) = tokio::try_join!(duplicates, others).unwrap();
        assert_eq!(duplicates, ids.repeat(waiters / keys));
    }
}

#[tokio::test]
#[ignore = "needs Postgres"]
async fn bulk_insert_delays_no_other_insert() {
    let site = TestQueue::new("slow_bulk").await;
    let db = client(&site.url).await;
    let stall = "select pg_advisory_lock(7);
        create function stall() returns trigger language plpgsql as
            'begin perform pg_advisory_xact_lock(7); return new; end';
        create trigger stall before insert on nebula_jobs for each row
            when (new.method = 'Work.other') execute function stall()";
    db.batch_execute(stall).await.unwrap();
    let bulk = site.jobs.add_all((0..1000).map(|_| site.jobs.add(site.work.other("a".into()))));
    let other = async {
        let waiter = "select from pg_locks where objid = 7 and not granted";
        eventually("the bulk insert", async || db.query_opt(waiter, &[]).await.unwrap()).await;
        site.add("plain").await.unwrap();
        db.batch_execute("select pg_advisory_unlock(7)").await.unwrap();
    };
    assert_eq!(tokio::join!(bulk, other).0.unwrap().len(), 1000);
}
