//! Casts (fire-and-forget calls), and calls to all nodes or to no node.

use std::assert_matches;

use nebula::Node;
use nebula::call::CastCounts;
use nebula::call::Executed;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use tokio::time::{Instant, sleep};

use crate::calls::discovery::fixture::{
    DiaryClient, Lines, MS, SECOND, Store, UsersClient, ZERO, user,
};

/// Returns the number of casts that were started, were answered, and failed.
fn counts(node: &Node) -> (u64, u64, u64) {
    let CastCounts { begun, answered, failed, .. } = node.cast_counts();
    (begun, answered, failed)
}

async fn pair(cluster: &mut Cluster) -> (TestNode, TestNode, Store) {
    let store = Store::new("db");
    let db = cluster.node("db").serve(store.clone()).start().await;
    let web = cluster.node("web").start().await;
    cluster.settle().await;
    (db, web, store)
}

/// Local and remote casts return once they have a credit, and the method runs to completion.
#[tokio::test(start_paused = true)]
async fn cast_returns_before_the_method_ends() {
    let mut cluster = Cluster::new(1);
    let (db, web, store) = pair(&mut cluster).await;
    for node in [&db, &web] {
        let users = UsersClient::new(node);
        // This opens a connection.
        users.count().await.unwrap();
        let began = Instant::now();
        let (begun, ended) = store.slow_calls();
        users.slow(2000).cast().await.unwrap();
        assert!(began.elapsed() < 50 * MS, "{:?}", began.elapsed());
        assert_eq!(counts(node), (1, 0, 0));
        sleep(SECOND).await;
        assert_eq!(store.slow_calls(), (begun + 1, ended), "the method must still be running");
        sleep(2 * SECOND).await;
        assert_eq!(store.slow_calls(), (begun + 1, ended + 1));
        assert_eq!(counts(node), (1, 1, 0));
    }
    let alone = UsersClient::local(store.clone());
    alone.slow(1000).cast().await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(store.slow_calls(), (3, 3), "a cast must also run without a node");
}

/// An application error counts as an answer. A late or missing reply counts as a failure. The
/// caller receives neither.
#[tokio::test(start_paused = true)]
async fn casts_are_counted_as_begun_and_as_answered_or_failed() {
    let mut cluster = Cluster::new(1);
    let (db, web, store) = pair(&mut cluster).await;
    for (node, known) in [(&db, 1), (&web, 1)] {
        let users = UsersClient::new(node);
        users.put(user(1, "Ada")).cast().await.unwrap();
        users.put(user(1, "Bob")).cast().await.unwrap();
        sleep(SECOND).await;
        assert_eq!((counts(node), store.users()), ((2, 2, 0), known));
        users.slow(60_000).timeout(SECOND).cast().await.unwrap();
        users.fail(2, 1).cast().await.unwrap();
        sleep(2 * SECOND).await;
        assert_eq!(counts(node), (4, 2, 2));
    }
    let users = UsersClient::new(&web);
    users.slow(3000).cast().await.unwrap();
    sleep(MS * 100).await;
    cluster.kill(&db);
    sleep(60 * SECOND).await;
    assert_eq!(counts(&web), (5, 2, 3), "a lost cast must count as failed");
    assert!(store.slow_calls().0 > store.slow_calls().1);
}

/// A cast that is known not to have run returns an error that says so.
#[tokio::test(start_paused = true)]
async fn cast_fails_when_the_method_cannot_begin() {
    let mut cluster = Cluster::new(1);
    let (db, web, _store) = pair(&mut cluster).await;
    let nobody = DiaryClient::new(&web).write("x".into()).timeout(SECOND).cast().await.unwrap_err();
    assert_matches!(nobody, CallError::NoProvider(_));
    let users = UsersClient::new(&db);
    users.alone(1000).cast().await.unwrap();
    let busy = users.alone(1000).no_wait().cast().await.unwrap_err();
    assert_matches!(busy, CallError::Overloaded { .. });
    let zero = users.slow(1).timeout(ZERO).cast().await.unwrap_err();
    assert_matches!(zero, CallError::Deadline(_));
    let huge = UsersClient::new(&web).put(user(1, &"x".repeat(64 << 20))).cast().await.unwrap_err();
    assert_matches!(huge, CallError::TooLarge { .. });
    db.service("Users").unwrap().pause("night").await.unwrap();
    let paused = users.slow(1).cast().await.unwrap_err();
    assert_matches!(paused, CallError::NoProvider(_));
    for error in [nobody, busy, zero, huge, paused] {
        assert_eq!(error.executed(), Executed::No);
    }
    assert_eq!((counts(&web), counts(&db).0), ((0, 0, 0), 1));
}

/// A cast goes to another node if the local node is at capacity.
#[tokio::test(start_paused = true)]
async fn cast_fails_over_when_the_local_node_is_full() {
    let mut cluster = Cluster::new(1);
    let (db, _web, store) = pair(&mut cluster).await;
    let other = Store::new("other");
    let _node = cluster.node("other").serve(other.clone()).start().await;
    cluster.settle().await;
    let users = UsersClient::new(&db);
    users.alone(1000).cast().await.unwrap();
    users.alone(1000).cast().await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!((store.slow_calls(), other.slow_calls()), ((1, 1), (1, 1)));
    // Casts can also be routed by a selector, a closure or a policy, including to the local node.
    for _ in 0..8 {
        users.slow(1).policy(Policy::RoundRobin).cast().await.unwrap();
    }
    users.slow(1).pick(|nodes| nodes.by_name("other")).cast().await.unwrap();
    users.slow(1).on(sel!(@db)).cast().await.unwrap();
    sleep(SECOND).await;
    assert_eq!((store.slow_calls(), other.slow_calls()), ((6, 6), (6, 6)));
    assert_eq!(counts(&db), (12, 12, 0));
}

/// Shutdown waits for the node's casts, as it does for other background calls.
#[tokio::test(start_paused = true)]
async fn shutdown_waits_for_casts() {
    let mut cluster = Cluster::new(1);
    let (db, web, store) = pair(&mut cluster).await;
    UsersClient::new(&web).slow(2000).cast().await.unwrap();
    let began = Instant::now();
    cluster.shutdown(&web).await.unwrap();
    assert!(began.elapsed() >= 2 * SECOND, "{:?}", began.elapsed());
    assert_eq!((store.slow_calls(), counts(&web)), ((1, 1), (1, 1, 0)));
    let late = UsersClient::new(&web).slow(1).cast().await.unwrap_err();
    assert_matches!(late, CallError::NoProvider(_));
    UsersClient::new(&db).slow(2000).cast().await.unwrap();
    cluster.shutdown(&db).await.unwrap();
    assert_eq!((store.slow_calls(), counts(&db)), ((2, 2), (1, 1, 0)));
}

#[service(global)]
trait Relay {
    #[api(idempotent)]
    async fn relay(&self, cx: &Context, millis: u64);
}

struct Through(UsersClient);

impl Relay for Through {
    async fn relay(&self, cx: &Context, millis: u64) {
        self.0.slow(millis).cast().await.unwrap();
        self.0.within(cx).slow(millis).cast().await.unwrap();
        std::future::pending().await
    }
}

/// The casts of a cancelled handler continue, and have their own timeout.
#[tokio::test(start_paused = true)]
async fn cast_outlives_the_handler_that_made_it_and_its_deadline() {
    let mut cluster = Cluster::new(1);
    let (_db, web, store) = pair(&mut cluster).await;
    web.serve(Through(UsersClient::new(&web))).await.unwrap();
    let relay = RelayClient::new(&web);
    let called = tokio::spawn(async move { relay.relay(2000).timeout(10 * SECOND).await });
    sleep(SECOND).await;
    called.abort();
    sleep(10 * SECOND).await;
    assert_eq!(store.slow_calls(), (2, 2));
    let relay = RelayClient::new(&web);
    for millis in [3000, 60_000] {
        assert!(relay.relay(millis).timeout(SECOND).await.is_err());
    }
    // The success after 3 s restarts the timeout of the later casts.
    sleep(7 * SECOND).await;
    assert_eq!((store.slow_calls(), counts(&web)), ((6, 4), (6, 4, 2)));
}

/// CALL-21: `all` calls every node and returns a result for each. Without targets it returns an
/// error, not an empty list. Casts to each node return without waiting. CALL-24: the no-target
/// error names the service, because a client always knows its service's name. CALL-25: a closure
/// that picks no node causes a no-target error.
#[tokio::test(start_paused = true)]
async fn calls_to_all_return_every_result_or_an_error_without_targets() {
    let mut cluster = Cluster::new(1);
    let (db, web, store) = pair(&mut cluster).await;
    let other = Store::new("other");
    let _node = cluster.node("other").serve(other.clone()).start().await;
    cluster.settle().await;
    let users = UsersClient::new(&web);
    let all = users.whoami().all().await.unwrap();
    let said: Vec<_> = all.iter().map(|one| (one.node.to_string(), one.result.clone())).collect();
    let ok = |name: &str| (name.to_owned(), Ok(name.to_owned()));
    assert_eq!(said, [ok("db"), ok("other")]);
    for instance in web.cluster().instances("Users") {
        users.slow(1000).to(instance.node).cast().await.unwrap();
    }
    assert_eq!(counts(&web), (2, 0, 0));
    sleep(2 * SECOND).await;
    assert_eq!((store.slow_calls(), other.slow_calls()), ((1, 1), (1, 1)));

    let none = users.whoami().pick_many(|_| Vec::new()).all().await.unwrap_err();
    assert!(none.to_string().contains("`Users.whoami`"), "{none}");
    let none = users.whoami().pick(|_| None).await.unwrap_err();
    assert_matches!(none, CallError::NoProvider(_), "CALL-25: {none:?}");
    let none = users.slow(1).pick(|_| None).cast().await.unwrap_err();
    assert_matches!(none, CallError::NoProvider(_));
    let diary = DiaryClient::new(&web);
    let none = diary.write("x".into()).timeout(SECOND).await.unwrap_err();
    assert!(none.to_string().contains("`Diary.write`"), "CALL-24: {none}");
    db.serve(Lines::default()).await.unwrap();
    cluster.settle().await;
    let none = diary.write("x".into()).all().await.unwrap_err();
    assert!(format!("{none:#}").contains("not `#[service(global)]`"), "{none:#}");
}
