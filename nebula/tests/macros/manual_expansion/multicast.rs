//! Tests `all`, `first` and `quorum` with a single node.

use std::assert_matches;
use std::fmt::Debug;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::StreamExt;
use nebula::CallError;
use nebula::Topology;
use nebula::call::{Executed, FirstError, QuorumError, Replies, Reply, Votes, at_least, majority};
use nebula::nodes::tag;

use crate::macros::manual_expansion::alone;
use crate::macros::manual_expansion::contract::{PutError, User, UsersClient};
use crate::macros::manual_expansion::store::{NEVER, PANICS, Store, ada};

const SHORT: Duration = Duration::from_millis(50);

#[tokio::test]
async fn service_without_a_node_is_one_target() {
    let users = UsersClient::local(Store::new());
    let all: Replies<Option<User>> = users.find(7).all().await.unwrap();
    assert_eq!((all.len(), all.is_complete()), (1, true));
    assert_eq!(all.get("local").unwrap().result, Ok(Some(ada(7))));
    let first: Reply<_> = users.find(7).first().await.unwrap();
    assert_eq!((&*first.node.name, first.value), ("local", Some(ada(7))));
    let votes: Votes<_, PutError> = users.put(ada(1)).quorum(majority()).await.unwrap();
    assert_eq!((votes.required(), votes.successes().len()), (1, 1));
    let entries: Vec<_> = users.find(7).all().stream().collect().await;
    assert_eq!(entries.len(), 1);
    assert_eq!(entries[0].result, Ok(Some(ada(7))));
}

#[tokio::test]
async fn failures_are_entries_and_do_not_count_as_successes() {
    let users = UsersClient::local(Store::new());
    let all = users.put(ada(0)).all().await.unwrap();
    let entry = all.get("local").unwrap();
    assert_eq!(entry.result, Err(CallError::App(PutError::ReadOnly)));
    match users.find(PANICS).first().await {
        Err(FirstError::NoSuccess(replies)) => {
            assert_matches!(replies.get("local").unwrap().result, Err(CallError::Panicked { .. }));
        }
        other => panic!("{other:?}"),
    }
    let quorum = users.put(ada(0)).quorum(at_least(1)).await;
    assert_matches!(quorum, Err(QuorumError::NotReached(_)));
}

#[tokio::test]
async fn success_filter_applies_to_replies_and_its_panics_are_contained() {
    let users = UsersClient::local(Store::new());
    let wanted = String::from("Ada");
    let named = |user: &Option<User>| user.as_ref().is_some_and(|user| user.name == wanted);
    assert!(users.find(7).first().success(named).await.is_ok());
    assert!(users.find(0).first().success(named).await.is_err());
    assert!(users.find(7).quorum(majority()).success(named).await.is_ok());
    let broken = users.find(7).first().success(|_| panic!("no")).await;
    match broken {
        // The node replied, but the reply is not counted as a success.
        Err(FirstError::NoSuccess(replies)) => assert_eq!(replies.failures().count(), 0),
        other => panic!("{other:?}"),
    }
}

/// Checks that the quorum was rejected because only `live` of the `required` nodes are live.
#[track_caller]
fn assert_too_few_live<T: Debug, E: Debug>(
    error: &QuorumError<T, E>,
    live: usize,
    required: usize,
) {
    let QuorumError::NoTarget(why) = error else { panic!("{error:?}") };
    let verb = if live == 1 { "is" } else { "are" };
    let expected =
        format!("quorum of {required} rejected before any call was sent: {live} {verb} live; ");
    assert!(why.to_string().starts_with(&expected), "expected `{expected}` in: {why}");
}

#[tokio::test]
async fn impossible_quorum_is_rejected_before_any_call() {
    let store = Store::new();
    let users = UsersClient::local(store.clone());
    let quorum = users.find(7).quorum(at_least(2)).await;
    assert_too_few_live(&quorum.unwrap_err(), 1, 2);
    let topology = Topology::new().node("db@h1", ["db"]).unwrap();
    let topology = topology.node("db@h2", ["db"]).unwrap().node("web@h3", ["web"]).unwrap();
    let builder = alone("db@h1").tag("db").topology(topology);
    let db = builder.serve(store.clone()).start().await.unwrap();
    let users = UsersClient::new(&db);
    // The topology gives two nodes the tag, but only one of them is running.
    let quorum = users.find(7).on(tag("db")).quorum(majority()).await;
    assert_too_few_live(&quorum.unwrap_err(), 1, 2);
    assert_eq!(store.0.dropped.load(SeqCst), 0);
}

#[tokio::test(start_paused = true)]
async fn nodes_without_a_reply_are_listed_at_the_deadline() {
    let store = Store::new();
    let users = UsersClient::local(store.clone());
    let start = tokio::time::Instant::now();
    let all = users.find(NEVER).timeout(SHORT).all().await.unwrap();
    assert_matches!(all.get("local").unwrap().result, Err(CallError::Deadline(_)));
    assert_eq!(start.elapsed().as_millis() / 10, 5);
    let entries: Vec<_> = users.find(NEVER).timeout(SHORT).all().stream().collect().await;
    assert_matches!(entries[0].result, Err(CallError::Deadline(_)));
    let quorum = users.find(NEVER).timeout(SHORT).quorum(at_least(1)).await;
    assert_matches!(quorum, Err(QuorumError::Deadline(_)));
    assert_eq!(store.0.dropped.load(SeqCst), 3);
}

#[tokio::test]
async fn fan_out_with_a_zero_timeout_runs_no_handler() {
    let store = Store::new();
    let users = UsersClient::local(store.clone());
    let all = users.find(7).timeout(Duration::ZERO).all().await.unwrap();
    let error = all.get("local").unwrap().result.as_ref().unwrap_err();
    assert_matches!(error, CallError::Deadline(_));
    assert_eq!(error.executed(), Executed::No);
    let quorum = users.find(7).timeout(Duration::ZERO).quorum(majority()).await;
    assert_matches!(quorum, Err(QuorumError::Deadline(_)));
    assert_eq!(store.0.dropped.load(SeqCst), 0);
}

#[tokio::test]
async fn call_without_targets_returns_the_reason() {
    let web = alone("web").start().await.unwrap();
    let users = UsersClient::new(&web);
    let error = users.find(7).no_wait().all().await.unwrap_err();
    assert!(error.to_string().contains("web (does not serve it)"), "{error}");
    assert_matches!(users.find(7).no_wait().first().await, Err(FirstError::NoTarget(_)));
    let entries: Vec<_> = users.find(7).no_wait().all().stream().collect().await;
    assert_matches!(
        entries[..],
        [nebula::call::Entry { result: Err(CallError::NoProvider(_)), .. }]
    );
    let picked =
        users.find(7).no_wait().pick_many(|nodes| nodes.connected()).quorum(at_least(1)).await;
    assert_too_few_live(&picked.unwrap_err(), 0, 1);
}
