//! Calls to several nodes, some of which fail.

use std::assert_matches;
use std::time::Duration;

use futures_util::StreamExt;
use nebula::CallError;
use nebula::Node;
use nebula::call::Stragglers;
use nebula::call::{Executed, FirstError, QuorumError};
use nebula::prelude::*;
use tokio::time::{Instant, timeout};

use crate::calls::failures::fixture::{PATIENCE, Site, met};
use crate::calls::failures::scripted_service::{Behavior, Count, DeskClient, TestHandler};
use crate::calls::quorum_errors::assert_too_few_live;

const LIMIT: Duration = Duration::from_secs(3);

/// Nodes `a`, `b`, … with these behaviours, and a client of them.
struct ScriptedCluster {
    handlers: Vec<TestHandler>,
    _nodes: Vec<Node>,
    desk: DeskClient,
}

impl ScriptedCluster {
    async fn new(behaviors: &[Behavior]) -> Self {
        let site = Site::new();
        let count = u16::try_from(behaviors.len()).unwrap();
        let (mut handlers, mut nodes) = (Vec::new(), Vec::new());
        for (name, behavior) in ["a", "b", "c", "d"].into_iter().zip(behaviors) {
            let handler = TestHandler::new(name, *behavior);
            let replica = site.node(name).replicas(count).serve(handler.clone());
            nodes.push(replica.start().await.unwrap());
            handlers.push(handler);
        }
        let client = site.client().await;
        nodes.push(client.clone());
        met(&nodes.iter().collect::<Vec<_>>()).await;
        let desk = DeskClient::new(&client).with(|options| options.timeout(LIMIT));
        Self { handlers, _nodes: nodes, desk }
    }

    async fn until(&self, what: &str, holds: impl Fn(&Count) -> bool) {
        for handler in &self.handlers {
            handler.until(what, &holds).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn first_success_wins_and_other_calls_are_cancelled() {
    let row = ScriptedCluster::new(&[
        Behavior::Wait,
        Behavior::Refuse,
        Behavior::Answer,
        Behavior::Panic,
    ])
    .await;
    let began = Instant::now();
    let reply = row.desk.act().stragglers(Stragglers::Cancel).first().await.unwrap();
    assert_eq!((reply.value.as_str(), &*reply.node.name), ("c", "c"));
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    // Calls in flight are cancelled, and no call starts later.
    row.until("ended", |count| count.began == count.ended + count.dropped).await;
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    tokio::time::sleep(LIMIT).await;
    row.until("ended", |count| count.began == count.ended + count.dropped).await;
    assert_eq!(row.handlers[2].count().ended, 1);
}

#[tokio::test(start_paused = true)]
async fn failed_fan_out_returns_the_error_of_every_node() {
    let row = ScriptedCluster::new(&[Behavior::Wait, Behavior::Refuse, Behavior::Panic]).await;
    let began = Instant::now();
    let FirstError::NoSuccess(replies) = row.desk.write().first().await.unwrap_err() else {
        panic!("the call had targets")
    };
    assert_eq!(began.elapsed().as_secs(), LIMIT.as_secs());
    let result = |name| replies.get(name).unwrap().result.as_ref().unwrap_err();
    assert_matches!(result("a"), CallError::Deadline(_));
    assert_eq!(result("a").executed(), Executed::Unknown);
    assert_matches!(result("b"), CallError::App(_));
    assert_matches!(result("c"), CallError::Panicked { .. });
}

#[tokio::test(start_paused = true)]
async fn stream_yields_replies_immediately_and_unresponsive_nodes_at_the_deadline() {
    let row = ScriptedCluster::new(&[Behavior::Answer, Behavior::Wait, Behavior::Panic]).await;
    let began = Instant::now();
    let mut stream = std::pin::pin!(row.desk.write().all().stream());
    let mut early = Vec::new();
    for _ in 0..2 {
        early.push(timeout(LIMIT / 2, stream.next()).await.unwrap().unwrap());
    }
    early.sort_by(|a, b| a.node.name.cmp(&b.node.name));
    assert!(early[0].result.is_ok());
    assert_matches!(early[1].result, Err(CallError::Panicked { .. }));
    let late = stream.next().await.unwrap();
    assert_eq!(&*late.node.name, "b");
    assert_matches!(late.result, Err(CallError::Deadline(_)));
    assert_eq!(began.elapsed().as_secs(), LIMIT.as_secs());
    assert!(stream.next().await.is_none());
    row.handlers[1].until("was dropped", |count| count.dropped == 1).await;
}

#[tokio::test(start_paused = true)]
async fn all_waits_for_every_node_and_lists_each_once() {
    let row = ScriptedCluster::new(&[Behavior::Refuse, Behavior::Wait, Behavior::Answer]).await;
    let replies = row.desk.write().all().await.unwrap();
    let names: Vec<_> = replies.iter().map(|entry| &*entry.node.name).collect();
    assert_eq!(names, ["a", "b", "c"]);
    assert_eq!((replies.ok().count(), replies.failures().count()), (1, 2));
}

#[tokio::test(start_paused = true)]
async fn quorum_fails_immediately_when_it_becomes_unreachable() {
    let row = ScriptedCluster::new(&[Behavior::Refuse, Behavior::Wait, Behavior::Panic]).await;
    let began = Instant::now();
    let call = row.desk.act().stragglers(Stragglers::Cancel).quorum(majority());
    let error = call.await.unwrap_err();
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
    let text = error.to_string();
    assert!(text.starts_with("a quorum of 2 was not reached: 0 of 3 nodes succeeded"), "{text}");
    let QuorumError::NotReached(replies) = error else { panic!("{error:?}") };
    let silent = replies.get("b").unwrap().result.as_ref().unwrap_err();
    assert_matches!(silent, CallError::Cancelled(_));
    assert_eq!(silent.executed(), Executed::Unknown);
    row.handlers[1].until("was dropped", |count| count.dropped == 1).await;
    assert!(began.elapsed() < LIMIT, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn quorum_that_can_still_be_reached_ends_at_the_deadline() {
    let row = ScriptedCluster::new(&[Behavior::Answer, Behavior::Wait, Behavior::Refuse]).await;
    let began = Instant::now();
    let error = row.desk.write().quorum(majority()).await.unwrap_err();
    assert_eq!(began.elapsed().as_secs(), LIMIT.as_secs());
    let text = error.to_string();
    assert!(text.starts_with("timed out before reaching a quorum of 2: 1 of 3"), "{text}");
    let QuorumError::Deadline(replies) = error else { panic!("{error:?}") };
    assert_eq!(replies.len(), 3);
    let silent = replies.get("b").unwrap().result.as_ref().unwrap_err();
    assert_matches!(silent, CallError::Deadline(_));
}

#[tokio::test(start_paused = true)]
async fn quorum_succeeds_with_one_failed_and_one_hanging_node() {
    let row = ScriptedCluster::new(&[
        Behavior::Answer,
        Behavior::Refuse,
        Behavior::Answer,
        Behavior::Wait,
    ])
    .await;
    let votes = row.desk.write().quorum(at_least(2)).await.unwrap();
    let mut names: Vec<_> = votes.successes().iter().map(|reply| reply.value.as_str()).collect();
    names.sort_unstable();
    assert_eq!(names, ["a", "c"]);
    let picky = row.desk.write().quorum(at_least(2)).success(|label| label == "a");
    assert_matches!(picky.await, Err(QuorumError::Deadline(_) | QuorumError::NotReached(_)));
    let none = row.desk.write().quorum(at_least(5)).await.unwrap_err();
    assert_too_few_live(&none, 4, 5);
}

#[tokio::test(start_paused = true)]
async fn stragglers_are_cancelled_or_finish_as_configured() {
    let row = ScriptedCluster::new(&[Behavior::Answer, Behavior::Wait, Behavior::Answer]).await;
    row.desk.act().stragglers(nebula::call::Stragglers::Cancel).quorum(majority()).await.unwrap();
    timeout(LIMIT / 2, row.handlers[1].until("was dropped", |count| count.dropped == 1))
        .await
        .unwrap();

    row.desk.finish().timeout(PATIENCE).quorum(majority()).await.unwrap();
    tokio::time::sleep(LIMIT).await;
    assert_eq!(row.handlers[1].count(), Count { began: 2, dropped: 1, ..Count::default() });
    row.handlers[1].set_behavior(Behavior::Answer);
    row.handlers[1].until("finished", |count| count.ended == 1).await;

    // Stragglers do not run past their deadline.
    row.handlers[1].set_behavior(Behavior::Wait);
    row.desk.finish().quorum(majority()).await.unwrap();
    row.handlers[1].until("was dropped", |count| count.dropped == 2).await;
}

#[tokio::test(start_paused = true)]
async fn dropped_fan_out_stops_on_all_nodes() {
    let row = ScriptedCluster::new(&[Behavior::Wait; 3]).await;
    let desk = row.desk.clone();
    let call = tokio::spawn(async move { desk.act().timeout(PATIENCE).all().await.is_ok() });
    row.until("began", |count| count.began == 1).await;
    call.abort();
    row.until("was dropped", |count| count.dropped == 1).await;
}
