//! Network partitions, one-way link failures and node pauses.

use std::assert_matches;

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::{Instant, timeout};

use crate::testing::basics::known;
use crate::testing::fixture::{Book, NotesClient};

async fn four(cluster: &mut Cluster) -> [TestNode; 4] {
    let a = cluster.node("a").serve(Book::new()).start().await;
    let b = cluster.node("b").serve(Book::new()).start().await;
    let c = cluster.node("c").serve(Book::new()).start().await;
    let d = cluster.node("d").start().await;
    cluster.settle().await;
    [a, b, c, d]
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_work_and_merge_after_it() {
    let mut cluster = Cluster::new(3);
    let [a, b, c, d] = four(&mut cluster).await;
    let begun = Instant::now();
    cluster.partition(&[&a, &b], &[&c, &d]);
    cluster.settle().await;
    assert!(begun.elapsed() > ms(1000), "no node is declared dead immediately");
    for (node, members) in [(&a, ["a", "b"]), (&b, ["a", "b"]), (&c, ["c", "d"]), (&d, ["c", "d"])]
    {
        assert_eq!(known(node), members);
    }
    let (left, right) = (NotesClient::new(&a), NotesClient::new(&d));
    assert_eq!(left.echo(1).all().await.unwrap().ok().count(), 2);
    assert_eq!(right.echo(1).all().await.unwrap().ok().count(), 1);
    cluster.heal();
    cluster.settle().await;
    for node in [&a, &b, &c, &d] {
        assert_eq!(known(node), ["a", "b", "c", "d"]);
    }
    let all = right.echo(1).all().await.unwrap();
    assert_eq!((all.len(), all.is_complete()), (3, true));
}

/// The partition lasts until the node is suspected, and ends before it is declared dead.
#[tokio::test(start_paused = true)]
async fn settle_waits_for_pending_suspicions() {
    for cut_off in (2000..5000).step_by(500) {
        let mut cluster = Cluster::new(cut_off);
        let db = cluster.node("db").serve(Book::new()).start().await;
        let web = cluster.node("web").start().await;
        cluster.settle().await;
        cluster.partition(&[&db], &[&web]);
        tokio::time::sleep(ms(cut_off)).await;
        cluster.heal();
        cluster.settle().await;
        for number in 0..40 {
            let answer = NotesClient::new(&web).echo(number).await;
            assert_eq!(answer, Ok(number), "partitioned for {cut_off} ms");
            tokio::time::sleep(ms(200)).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn partition_heals_while_the_seed_node_is_dead() {
    let mut cluster = Cluster::new(4);
    let [a, b, c, d] = four(&mut cluster).await;
    cluster.kill(&a);
    cluster.settle().await;
    cluster.partition(&[&b], &[&c, &d]);
    cluster.settle().await;
    cluster.heal();
    cluster.settle().await;
    assert_eq!(known(&b), ["b", "c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn one_way_partition_removes_both_nodes_from_each_others_view() {
    let mut cluster = Cluster::new(5);
    let db = cluster.node("db").serve(Book::new()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    let notes = NotesClient::new(&web);
    assert_eq!(notes.keep("first".into()).await, Ok(1));
    // The request arrives, and the reply does not.
    cluster.cut(&db, &web);
    let error = notes.keep("second".into()).timeout(ms(300)).await.unwrap_err();
    assert_eq!(error.executed(), Executed::Unknown, "{error:#}");
    cluster.settle().await;
    assert_eq!((known(&db), known(&web)), (vec!["db".to_owned()], vec!["web".to_owned()]));
    cluster.heal();
    cluster.settle().await;
    // The method ran exactly once.
    assert_eq!(notes.keep("third".into()).await, Ok(3));
}

#[tokio::test(start_paused = true)]
async fn node_partitioned_from_one_other_stays_a_member() {
    let mut cluster = Cluster::new(6);
    let [a, b, _c, _d] = four(&mut cluster).await;
    cluster.cut(&a, &b);
    tokio::time::sleep(ms(60_000)).await;
    cluster.settle().await;
    assert_eq!(known(&a), ["a", "b", "c", "d"]);
    assert_eq!(known(&b), ["a", "b", "c", "d"]);
}

#[tokio::test(start_paused = true)]
async fn paused_node_is_avoided_and_returns() {
    let mut cluster = Cluster::new(7);
    let [a, b, c, d] = four(&mut cluster).await;
    cluster.pause(&a);
    // Healing partitions does not end a pause.
    cluster.heal();
    let notes = NotesClient::new(&d);
    for number in 0..20 {
        assert_eq!(notes.echo(number).await, Ok(number));
    }
    let alone = notes.echo(1).to(a.id()).timeout(ms(2000)).await.unwrap_err();
    assert_matches!(alone, CallError::Deadline(_) | CallError::Disconnected(_), "{alone:#}");
    cluster.settle().await;
    assert_eq!(known(&d), ["b", "c", "d"]);
    // Its timers are frozen, so the paused node notices nothing.
    assert_eq!(known(&a), ["a", "b", "c", "d"]);
    cluster.resume(&a);
    cluster.settle().await;
    assert_eq!(known(&a), ["a", "b", "c", "d"]);
    assert_eq!(notes.echo(1).to(a.id()).await, Ok(1));
    assert!(cluster.is_running(&b) && cluster.is_running(&c));
}

#[tokio::test(start_paused = true)]
async fn call_survives_a_short_pause_of_its_server() {
    let mut cluster = Cluster::new(8);
    let db = cluster.node("db").serve(Book::new()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    cluster.pause(&db);
    let notes = NotesClient::new(&web);
    let call = notes.keep("a note".into()).timeout(ms(5000)).into_future();
    tokio::pin!(call);
    assert!(timeout(ms(1500), &mut call).await.is_err());
    cluster.resume(&db);
    assert_eq!(call.await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn repair_removes_all_faults() {
    let mut cluster = Cluster::new(9);
    let [a, b, c, d] = four(&mut cluster).await;
    cluster.partition(&[&a], &[&b]);
    cluster.pause(&c);
    cluster.around(&d).loss(1.0);
    cluster.everywhere().delay(ms(400)).duplicate(0.5);
    cluster.settle().await;
    assert_eq!(known(&d), ["d"]);
    cluster.repair();
    cluster.settle().await;
    let begun = Instant::now();
    let all = NotesClient::new(&d).echo(1).all().await.unwrap();
    assert_eq!((all.len(), all.is_complete()), (3, true));
    assert!(begun.elapsed() < ms(50));
}
