//! Crashes, restarts and graceful shutdowns.

use std::time::Duration;

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use tokio::time::Instant;

use crate::testing::basics::known;
use crate::testing::fixture::{Book, NotesClient};

async fn pair(cluster: &mut Cluster, book: Book) -> (TestNode, TestNode) {
    let db = cluster.node("db").serve(book).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (db, web)
}

#[tokio::test(start_paused = true)]
async fn crash_sends_no_goodbye_and_stops_running_calls() {
    let mut cluster = Cluster::new(1);
    let (book, mut told) = Book::reporting();
    let (db, web) = pair(&mut cluster, book).await;
    let notes = NotesClient::new(&web);
    let calling = tokio::spawn(async move { notes.hang().timeout(ms(8000)).await });
    assert_eq!(told.recv().await, Some("began"));
    let died = Instant::now();
    cluster.kill(&db);
    assert!(!cluster.is_running(&db) && cluster.is_running(&web));
    assert_eq!(told.recv().await, Some("dropped"));
    assert_eq!(died.elapsed(), ms(0));
    // The other nodes must detect the crash themselves, and the outcome of the call is unknown.
    assert_eq!(known(&web), ["db", "web"]);
    cluster.settle().await;
    assert!(died.elapsed() > ms(1000));
    assert_eq!(known(&web), ["web"]);
    assert_eq!(calling.await.unwrap().unwrap_err().executed(), Executed::Unknown);
    // The handle of the dead node can make no calls.
    let dead = NotesClient::new(&db).echo(1).timeout(ms(500)).await.unwrap_err();
    assert_eq!(dead.executed(), Executed::No, "{dead:#}");
    cluster.kill(&db);
}

#[tokio::test(start_paused = true)]
async fn restart_kills_a_node_that_is_still_draining() {
    let mut cluster = Cluster::new(1);
    let (book, mut told) = Book::reporting();
    let (db, web) = pair(&mut cluster, book).await;
    let notes = NotesClient::new(&web);
    notes.hang().timeout(ms(60_000)).cast().await.unwrap();
    assert_eq!(told.recv().await, Some("began"));
    tokio::time::timeout(ms(100), cluster.shutdown(&db)).await.unwrap_err();
    let killed = Instant::now();
    cluster.restart(&db).await;
    assert_eq!(told.recv().await, Some("dropped"));
    assert!(killed.elapsed() < ms(3000), "{:?}", killed.elapsed());
    // The end of the old node's grace period must not disconnect the new node.
    tokio::time::sleep(ms(60_000)).await;
    assert_eq!(notes.echo(1).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn tasks_of_a_crashed_node_end() {
    let mut cluster = Cluster::new(1);
    let tasks = || tokio::runtime::Handle::current().metrics().num_alive_tasks();
    let (_db, _web) = pair(&mut cluster, Book::new()).await;
    tokio::time::sleep(ms(60_000)).await;
    let before = tasks();
    let third = cluster.node("third").serve(Book::new()).start().await;
    cluster.settle().await;
    assert!(tasks() > before);
    cluster.kill(&third);
    drop(third);
    tokio::time::sleep(ms(60_000)).await;
    assert_eq!(tasks(), before);
}

#[tokio::test(start_paused = true)]
async fn restart_with_the_same_key_is_the_same_node() {
    let mut cluster = Cluster::new(2);
    let (db, web) = pair(&mut cluster, Book::new()).await;
    let notes = NotesClient::new(&web);
    assert_eq!(notes.keep("before".into()).await, Ok(1));
    let (id, addr) = (db.id(), db.local_addr());
    let mut life = web.mesh().record(&id).unwrap().incarnation;
    let mut db = db;
    for count in 0..5 {
        // Restart both before and after the crash is detected.
        cluster.kill(&db);
        if count % 2 == 1 {
            cluster.settle().await;
        }
        db = cluster.restart(&db).await;
        assert_eq!((db.id(), db.local_addr()), (id, addr));
        cluster.settle().await;
        let now = web.mesh().record(&id).unwrap().incarnation;
        assert!(now > life, "an old incarnation reappeared");
        life = now;
        // The restarted node reuses the same service instance.
        assert_eq!(notes.keep("after".into()).await, Ok(count + 2));
    }
    // No delayed message resurrects an old incarnation.
    for _ in 0..60 {
        tokio::time::sleep(ms(1000)).await;
        let now = web.mesh().record(&id).map(|record| record.incarnation);
        assert_eq!((now, known(&web)), (Some(life), vec!["db".to_owned(), "web".to_owned()]));
    }
}

#[tokio::test(start_paused = true)]
async fn restart_with_a_new_key_is_another_node() {
    let mut cluster = Cluster::new(3);
    let (db, web) = pair(&mut cluster, Book::new()).await;
    let old = db.id();
    // The node still runs, so the restart kills it first.
    let db = cluster.restart_as_new(&db).await;
    assert_ne!(db.id(), old);
    cluster.settle().await;
    assert_eq!(known(&web), ["db", "web"]);
    assert_eq!(NotesClient::new(&web).echo(1).to(db.id()).await, Ok(1));
    let gone = NotesClient::new(&web).echo(1).to(old).timeout(ms(500)).await.unwrap_err();
    assert_eq!(gone.executed(), Executed::No, "{gone:#}");
    for _ in 0..60 {
        tokio::time::sleep(ms(1000)).await;
        assert!(web.nodes().get(old).is_none(), "the previous node reappeared");
    }
}

/// Ten years.
const TEN_YEARS: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

#[tokio::test(start_paused = true)]
async fn changed_clock_does_not_prevent_a_restart() {
    let mut cluster = Cluster::new(7);
    let db = cluster.node("db").serve(Book::new()).start().await;
    let web = cluster.node("web").start().await;
    let third = cluster.node("third").start().await;
    cluster.settle().await;
    let life = |node: &Node| web.mesh().record(&node.id()).unwrap().incarnation;
    let usual = life(&db);

    let usable = async |db: &TestNode| {
        cluster.settle().await;
        for node in [&web, &third] {
            assert_eq!(known(node), ["db", "third", "web"]);
            assert_eq!(NotesClient::new(node).echo(1).to(db.id()).await, Ok(1));
        }
        life(db)
    };
    cluster.clock_ahead(&db, TEN_YEARS);
    assert_eq!(life(&db), usual, "the node reads its clock only at startup");
    let db = cluster.restart(&db).await;
    let ahead = usable(&db).await;
    assert!(ahead - usual >= TEN_YEARS.as_millis() as u64);
    cluster.clock_behind(&db, TEN_YEARS);
    let db = cluster.restart(&db).await;
    assert_eq!(usable(&db).await, ahead + 1, "incarnations must increase");

    // A running node that is declared dead increases its incarnation beyond the persisted value.
    for _ in 0..2 {
        cluster.partition(&[&db], &[&web, &third]);
        cluster.settle().await;
        cluster.heal();
        cluster.settle().await;
    }
    let counted = life(&db);
    assert!(counted > ahead + 2, "{counted} after {ahead}");
    let db = cluster.restart(&db).await;
    let back = usable(&db).await;
    assert!(back > counted, "{back} after {counted}");
    // No delayed message resurrects an old incarnation.
    for _ in 0..60 {
        tokio::time::sleep(ms(1000)).await;
        assert_eq!((life(&db), known(&web).len()), (back, 3));
    }

    // Remove the clock skew, and restart the node with a new key.
    cluster.repair();
    let db = cluster.restart_as_new(&db).await;
    let new = usable(&db).await;
    assert!((usual..usual + TEN_YEARS.as_millis() as u64 / 2).contains(&new), "{new}");
}

#[tokio::test(start_paused = true)]
async fn service_from_serve_fresh_loses_its_state_on_restart() {
    let mut cluster = Cluster::new(4);
    let db = cluster.node("db").serve_fresh(Book::new).start().await;
    let web = cluster.node("web").start().await;
    let notes = NotesClient::new(&web);
    assert_eq!(notes.keep("lost".into()).await, Ok(1));
    let _db = cluster.restart(&db).await;
    cluster.settle().await;
    assert_eq!(notes.keep("kept".into()).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn other_nodes_notice_a_shutdown_immediately() {
    let mut cluster = Cluster::new(5);
    let (db, web) = pair(&mut cluster, Book::new()).await;
    let begun = Instant::now();
    cluster.shutdown(&db).await.unwrap();
    cluster.settle().await;
    assert!(begun.elapsed() < ms(1000), "{:?}", begun.elapsed());
    assert_eq!(known(&web), ["web"]);
    cluster.shutdown(&db).await.unwrap();
    let db = cluster.restart(&db).await;
    cluster.settle().await;
    assert_eq!(known(&db), ["db", "web"]);
    // A node that shuts itself down counts as stopped, too.
    Node::from(&db).shutdown().await.unwrap();
    cluster.settle().await;
    assert!(!cluster.is_running(&db));
}

#[tokio::test(start_paused = true)]
async fn restarted_node_has_its_original_seeds() {
    let mut cluster = Cluster::new(8);
    let first = cluster.node("first").start().await;
    let second = cluster.node("second").start().await;
    let third = cluster.node("third").start().await;
    let named = first.local_addr().to_string();
    let fourth = cluster.node("fourth").with(|node| node.seed(named)).start().await;
    cluster.settle().await;
    // The other nodes did not exist when `second` was configured.
    cluster.partition(&[&second], &[&first, &third, &fourth]);
    let begun = Instant::now();
    let second = cluster.restart(&second).await;
    assert!(begun.elapsed() >= ms(5000), "the node reached a seed in {:?}", begun.elapsed());
    let tried = second.mesh().joining().borrow().tried.clone();
    let target = |node: &TestNode| node.local_addr().to_string();
    assert_eq!(tried.iter().map(|tried| &tried.target).collect::<Vec<_>>(), [&target(&first)]);
    cluster.heal();
    cluster.settle().await;

    // A seed that is down does not delay joining through another seed.
    cluster.kill(&first);
    let begun = Instant::now();
    let third = cluster.restart(&third).await;
    assert!(begun.elapsed() < ms(1000), "{:?}", begun.elapsed());
    assert!(third.mesh().joining().borrow().joined);

    // A node falls back to any running node if all its seeds are down or, like `first`, it never
    // had a seed.
    let begun = Instant::now();
    let second = cluster.restart(&second).await;
    let first = cluster.restart(&first).await;
    assert!(begun.elapsed() < ms(1000), "{:?}", begun.elapsed());
    cluster.settle().await;
    assert_eq!(known(&first), ["first", "fourth", "second", "third"]);

    // A node with explicitly configured seeds gets no additional seeds.
    for node in [&first, &second, &third] {
        cluster.kill(node);
    }
    let fifth = cluster.node("fifth").start().await;
    cluster.partition(&[&fourth], &[&fifth]);
    let begun = Instant::now();
    let fourth = cluster.restart(&fourth).await;
    assert!(begun.elapsed() >= ms(5000), "the node reached a seed in {:?}", begun.elapsed());
    let tried = fourth.mesh().joining().borrow().tried.clone();
    assert!(tried.iter().all(|tried| tried.target != target(&fifth)), "{tried:?}");
}

#[tokio::test(start_paused = true)]
async fn all_nodes_can_crash_and_restart() {
    let mut cluster = Cluster::new(6);
    let (db, web) = pair(&mut cluster, Book::new()).await;
    cluster.kill(&web);
    cluster.kill(&db);
    cluster.settle().await;
    let web = cluster.restart(&web).await;
    let db = cluster.restart(&db).await;
    cluster.settle().await;
    assert_eq!((known(&web), known(&db)), (known(&db), vec!["db".into(), "web".into()]));
}
