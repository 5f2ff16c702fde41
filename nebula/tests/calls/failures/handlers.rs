//! Handlers that fail, and callers that do not wait for them.

use std::assert_matches;
use std::time::Duration;

use nebula::CallError;
use nebula::call::{Executed, Outcome, Phase};
use tokio::time::Instant;

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, DeskClient, Refused, TestHandler};

#[tokio::test(start_paused = true)]
async fn handler_panic_is_reported_and_affects_no_other_call() {
    let site = Site::new();
    let [one, two] = ["one", "two"].map(|label| TestHandler::new(label, Behavior::Panic));
    let (a, b) = (site.serve("a", &one).await, site.serve("b", &two).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    let desk = DeskClient::new(&client);
    let error = desk.act().await.unwrap_err();
    let CallError::Panicked { message, .. } = &error else { panic!("{error:?}") };
    assert!(message.ends_with("has a bad day"), "{message}");
    assert_eq!((error.executed(), error.attempts().len()), (Executed::Yes, 1));
    assert_eq!(one.count().began + two.count().began, 1, "a method that ran must not be retried");
    one.set_behavior(Behavior::Answer);
    assert_eq!(desk.act().to(a.id()).await.unwrap(), "one");
}

#[tokio::test(start_paused = true)]
async fn handler_that_never_returns_ends_at_the_deadline() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let began = Instant::now();
    let error = DeskClient::new(&client).write().timeout(Duration::from_millis(700)).await;
    let (error, took) = (error.unwrap_err(), began.elapsed());
    assert_matches!(error, CallError::Deadline(_));
    assert_eq!(error.executed(), Executed::Unknown);
    assert_eq!(took.as_millis() / 10, 70, "{took:?}");
    let attempt = &error.attempts()[0];
    assert_eq!((attempt.phase, &attempt.outcome), (Phase::Run, &Outcome::TimedOut));
    assert!(error.to_string().contains("timed out waiting for a reply from db"), "{error}");
    handler.until("was dropped", |count| count.dropped == 1).await;
}

#[tokio::test(start_paused = true)]
async fn error_returned_by_the_method_is_not_retried() {
    let site = Site::new();
    let [one, two] = ["clerk", "clerk"].map(|label| TestHandler::new(label, Behavior::Refuse));
    let (a, b) = (site.serve("a", &one).await, site.serve("b", &two).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    let error = DeskClient::new(&client).act().await.unwrap_err();
    assert_eq!(error, CallError::App(Refused("clerk".into())));
    assert_eq!((error.executed(), error.to_string()), (Executed::Yes, "clerk will not".into()));
    assert_eq!(one.count().began + two.count().began, 1, "a method error must not be retried");
}

#[tokio::test(start_paused = true)]
async fn idempotent_handler_stops_when_the_caller_drops_the_call() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let call = tokio::spawn({
        let desk = DeskClient::new(&client);
        async move { desk.watch().timeout(Duration::from_secs(3600)).await }
    });
    handler.until("began", |count| count.began == 1).await;
    let began = Instant::now();
    call.abort();
    handler.until("was dropped", |count| (count.dropped, count.cancelled) == (1, 1)).await;
    assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
    assert_eq!(db.mesh().serving(), 0);
}

#[tokio::test(start_paused = true)]
async fn running_calls_end_when_the_calling_node_shuts_down() {
    let site = Site::new();
    let handler = TestHandler::new("db", Behavior::Wait);
    let db = site.serve("db", &handler).await;
    let client = site.client().await;
    met(&[&db, &client]).await;
    let call = tokio::spawn({
        let desk = DeskClient::new(&client);
        async move { desk.guard().timeout(PATIENCE).await }
    });
    handler.until("began", |count| count.began == 1).await;
    client.shutdown().await.unwrap();
    handler.until("was cancelled", |count| count.cancelled == 1).await;
    handler.set_behavior(Behavior::Answer);
    handler.until("finished", |count| count.ended == 1).await;
    let error = call.await.unwrap().unwrap_err();
    assert_matches!(error, CallError::Disconnected(_));
    assert_eq!(error.executed(), Executed::Unknown);
    met(&[&db]).await;
}

#[tokio::test(start_paused = true)]
async fn call_to_a_partitioned_node_is_retried_elsewhere_only_if_it_is_idempotent() {
    let site = Site::new();
    let [one, two] = ["one", "two"].map(|label| TestHandler::new(label, Behavior::Wait));
    let (a, b) = (site.serve("a", &one).await, site.serve("b", &two).await);
    let client = site.client().await;
    met(&[&a, &b, &client]).await;
    let calls: Vec<_> = (0..12)
        .map(|n| {
            let desk = DeskClient::new(&client);
            tokio::spawn(async move {
                match n % 2 {
                    0 => (true, desk.act().timeout(PATIENCE).await),
                    _ => (false, desk.write().timeout(PATIENCE).await),
                }
            })
        })
        .collect();
    one.until("received some of the calls", |count| count.began > 1).await;
    two.until("received the other calls", |count| count.began + one.count().began == 12).await;
    let (lost, kept) = (one.count().began, two.count().began);
    let began = Instant::now();
    site.network.partition(a.local_addr(), client.local_addr());
    site.network.partition(a.local_addr(), b.local_addr());
    // A reply that `a` sends now reaches no other node.
    one.set_behavior(Behavior::Answer);
    two.set_behavior(Behavior::Answer);
    let mut failed = 0;
    for call in calls {
        match call.await.unwrap() {
            (_, Ok(label)) => assert_eq!(label, "two"),
            (idempotent, Err(error)) => {
                assert!(!idempotent, "{error:#}");
                assert_eq!(error.executed(), Executed::Unknown);
                failed += 1;
            }
        }
    }
    assert!(
        began.elapsed() < PATIENCE,
        "must finish long before the deadline: {:?}",
        began.elapsed()
    );
    assert_eq!(two.count().began, kept + lost - failed, "a call that may have run must not rerun");
}
