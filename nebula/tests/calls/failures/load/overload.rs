//! Nodes that are at capacity, and nodes that are shutting down.

use std::time::Duration;

use nebula::call::Executed;
use nebula::prelude::*;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, Refused, TestHandler};

type Answer = Result<String, CallError<Refused>>;

/// Fills the method's only concurrency slot and its only queue slot.
async fn fill(desk: &DeskClient, node: &nebula::Node) -> [JoinHandle<Answer>; 2] {
    let held = [(); 2].map(|()| {
        let (desk, node) = (desk.clone(), node.id());
        tokio::spawn(async move { desk.narrow().to(node).timeout(PATIENCE).await })
    });
    let full = async {
        while node.mesh().serving() < 2 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(PATIENCE, full).await.unwrap();
    held
}

#[tokio::test(start_paused = true)]
async fn full_node_rejects_before_the_method_runs_and_returns_retry_after() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let held = fill(&DeskClient::new(&client), &db).await;
    // The same limit applies to calls from other nodes and from the node itself.
    for node in [&client, &db] {
        let desk = DeskClient::new(node);
        let error = desk.narrow().await.unwrap_err();
        let CallError::Overloaded { retry_after, .. } = &error else { panic!("{error:?}") };
        assert!((Duration::from_millis(1)..PATIENCE).contains(retry_after), "{retry_after:?}");
        assert_eq!((error.executed(), error.attempts().len()), (Executed::No, 1), "{error:#}");
        assert!(error.to_string().contains("db is overloaded"), "{error}");
    }
    assert_eq!(handler.count().began, 1);
    handler.set_behavior(Behavior::Answer);
    for call in held {
        assert_eq!(call.await.unwrap().unwrap(), "db");
    }
    assert_eq!(DeskClient::new(&client).narrow().await.unwrap(), "db");
}

#[tokio::test(start_paused = true)]
async fn full_method_does_not_affect_other_methods() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let desk = DeskClient::new(&client);
    let _held = fill(&desk, &db).await;
    assert!(desk.left().await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn call_rejected_by_a_full_node_fails_over() {
    let site = Site::new();
    let (full, free) =
        (TestHandler::new("full", Behavior::Wait), TestHandler::new("free", Behavior::Answer));
    let (a, b) = (site.serve("a", &full).await, site.serve("b", &free).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    let _held = fill(&DeskClient::new(&client), &a).await;
    // `a` tries itself first, and the client may try either node; the method is not idempotent.
    for node in [&client, &a] {
        let desk = DeskClient::new(node);
        for _ in 0..16 {
            assert_eq!(desk.narrow().await.unwrap(), "free");
            assert_eq!(desk.narrow().on(tag("none") | !tag("none")).await.unwrap(), "free");
        }
    }
    assert_eq!((full.count().began, free.count().began), (1, 64));
}

#[tokio::test(start_paused = true)]
async fn calls_rejected_by_a_draining_node_fail_over() {
    let site = Site::new();
    let (old, new) =
        (TestHandler::new("old", Behavior::Wait), TestHandler::new("new", Behavior::Answer));
    let (a, b) = (site.serve("a", &old).await, site.serve("b", &new).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    let desk = DeskClient::new(&client);
    let held = tokio::spawn({
        let (desk, a) = (desk.clone(), a.id());
        async move { desk.write().to(a).timeout(PATIENCE).await }
    });
    old.until("began", |count| count.began == 1).await;

    // The client still calls `a` until the new state has reached it.
    site.network.link_delay(a.local_addr(), client.local_addr(), Duration::from_millis(100));
    let leaving = tokio::spawn({
        let a = a.clone();
        async move { a.shutdown().await }
    });
    while !a.mesh().is_draining() {
        tokio::task::yield_now().await;
    }
    let calls: Vec<_> = (0..16)
        .map(|_| {
            let desk = desk.clone();
            tokio::spawn(async move { desk.write().await })
        })
        .collect();
    let exactly = desk.write().to(a.id()).await.unwrap_err();
    assert_eq!(exactly.executed(), Executed::No);
    assert!(exactly.to_string().contains("is not accepting calls)"), "{exactly}");
    for call in calls {
        assert_eq!(call.await.unwrap().unwrap(), "new");
    }
    assert_eq!((old.count().began, new.count().began), (1, 16));

    // By now all nodes know the new state, and the shutdown waits for the calls in flight.
    let known = desk.write().to(a.id()).await.unwrap_err();
    assert!(known.to_string().contains("shutting down)"), "{known}");
    assert!(!leaving.is_finished());
    old.set_behavior(Behavior::Answer);
    assert_eq!(held.await.unwrap().unwrap(), "old");
    leaving.await.unwrap().unwrap();
    met(&[&b, &client]).await;
}

#[tokio::test(start_paused = true)]
async fn stopping_node_delivers_large_replies() {
    const LARGE: usize = 1 << 20;
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    site.network.delay(Duration::from_millis(20));
    let call = tokio::spawn({
        let desk = DeskClient::new(&client);
        async move { desk.swap(vec![], LARGE).timeout(PATIENCE).await.map(|reply| reply.len()) }
    });
    handler.until("began", |count| count.began == 1).await;
    let (stopped, ()) =
        tokio::join!(db.shutdown(), async { handler.set_behavior(Behavior::Answer) });
    stopped.unwrap();
    assert_eq!(call.await.unwrap(), Ok(LARGE));
}

#[tokio::test(start_paused = true)]
async fn shutdown_returns_immediately_when_no_call_runs() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Answer);
    let (a, b) = (site.serve("a", &handler).await, site.serve("b", &handler).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    site.network.delay(Duration::from_millis(1));
    for node in [a, b, client] {
        let began = Instant::now();
        node.shutdown().await.unwrap();
        assert!(began.elapsed() < Duration::from_millis(500), "{:?}", began.elapsed());
    }
}
