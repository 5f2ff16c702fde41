//! Calls of all kinds, with all that can be written on them.

use std::time::Duration;

use futures_util::StreamExt;
use nebula::call::{CastCounts, Log, Path, Phase, Why};
use nebula::prelude::*;
use nebula::testing::{self, Cluster, TestNode, ms};
use nebula::{
    FullReply, Headers, NoTarget, NodeInfo, NodeRef, Nodes, Options, Stragglers, VersionRequirement,
};

use crate::contract::{Book, Entry as Line, LedgerClient, Refused};

pub async fn two(cluster: &mut Cluster) -> [TestNode; 2] {
    let server =
        cluster.node("db-1@h1").tags(["db", "eu"]).serve_as::<LedgerClient>(Book).start().await;
    let client = cluster.node("web@h3").tag("web").start().await;
    cluster.settle().await;
    [server, client]
}

fn emptiest(nodes: Nodes) -> Option<NodeInfo> {
    nodes.connected().min_by_key(|node| node.memory_permille())
}

fn line(cents: i64) -> Line {
    Line { cents, text: "tea".into() }
}

#[test]
fn one_node() {
    testing::run(1, async |mut cluster| {
        let [server, client] = two(&mut cluster).await;
        let ledger = LedgerClient::new(&client);
        let found: Result<Option<Line>, CallError> = ledger.find(1).await;
        assert!(found.unwrap().is_some());
        ledger.find(1).on(tag("db") & !node("backup") | node("x")).await.unwrap();
        ledger.find(1).on(sel!(&db !@backup)).timeout(ms(500)).await.unwrap();
        ledger
            .find(1)
            .on("&db".parse::<Selector>().unwrap())
            .header("tenant", "acme")
            .await
            .unwrap();
        ledger.find(1).to(server.id()).policy(Policy::sticky(7)).max_extensions(2).await.unwrap();
        ledger.find(1).pick(emptiest).stragglers(Stragglers::Cancel).await.unwrap();
        ledger.find(1).pick(|nodes| nodes.with_tag("db").next()).await.unwrap();
        ledger.find(1).hedge().await.unwrap();
        ledger.find(1).hedge().timeout(ms(500)).reply().await.unwrap();
        let FullReply { node: who, value, elapsed, headers } =
            ledger.book(line(1)).reply().await.unwrap();
        let _: (NodeRef, u64, Duration, Headers) = (who.clone(), value, elapsed, headers.clone());
        assert_eq!((who.id, &*who.name, headers.get("by")), (server.id(), "db-1@h1", Some("book")));
        let reply = Reply::from(FullReply { node: who, value, elapsed, headers });
        let Entry { node: _, result, elapsed: _ } = Entry::<u64, Refused>::from(reply);
        assert_eq!(result, Ok(7));

        // All that a client can say for its calls.
        let all = |options: Options| {
            let version: VersionRequirement = ">=1.2, <2".parse().unwrap();
            let options = options.timeout(ms(900)).max_extensions(2).stragglers(Stragglers::Finish);
            options.header("tenant", "acme").on(sel!(&db)).version(version).policy(Policy::Random)
        };
        ledger.with(all).find(1).await.unwrap();
        ledger.version(">=1").unwrap().find(1).await.unwrap();
        ledger.within(&Context::detached(ms(100))).find(1).await.unwrap();
        assert!(LedgerClient::named(&client, "ledger-2").unwrap().find(1).await.is_err());

        // Before and without a call.
        let why: Why = ledger.find(1).why();
        assert_eq!((why.service(), why.method(), why.askable()), ("ledger", "look_up", 1));
        assert!(why.nodes().any(|(name, said)| name == "db-1@h1" && !said.is_empty()));
        assert_eq!(why.tried().len(), 0);
        let available: Vec<NodeRef> = ledger.find(1).available_nodes();
        assert_eq!(available.len(), 1);
        let _: Vec<String> = ledger.find(1).configured_nodes();

        // One way, and by name.
        ledger.book(line(1)).cast().await.unwrap();
        tokio::time::sleep(ms(100)).await;
        let CastCounts { begun, answered, failed, .. } = client.cast_counts();
        assert_eq!((begun, answered, failed), (1, 1, 0));
        let raw = client.call_raw("ledger", "look_up", serde_json::json!([1]));
        let raw = raw.timeout(ms(500)).header("a", "b").on(sel!(&db)).to(server.id());
        assert_eq!(raw.await.unwrap()["cents"], 100);
        let raw =
            client.call_raw("ledger", "look_up", serde_json::json!([2])).reply().await.unwrap();
        assert!(raw.value.is_null());

        // A call is a future like any other: it can be kept, raced and spawned.
        let (first, second) = tokio::join!(ledger.find(1), ledger.find(2));
        assert!(first.unwrap().is_some() && second.unwrap().is_none());
        let task = tokio::spawn({
            let ledger = ledger.clone();
            async move { ledger.find(1).await }
        });
        assert!(task.await.unwrap().unwrap().is_some());
        let raced = tokio::time::timeout(ms(10), ledger.slow().into_future()).await;
        assert!(raced.is_err());
    });
}

#[tokio::test(start_paused = true)]
async fn several_nodes() {
    let mut cluster = Cluster::new(2);
    let [server, client] = two(&mut cluster).await;
    let ledger = LedgerClient::new(&client);
    let replies: Result<Replies<Option<Line>>, NoTarget> = ledger.find(1).all().await;
    let replies = replies.unwrap();
    assert!(replies.all_ok() && !replies.is_empty());
    assert_eq!((replies.len(), replies.iter().len(), replies.ok().count()), (1, 1, 1));
    assert!(replies.get("db-1@h1").is_some() && replies.failures().next().is_none());
    let _: Option<&Headers> = replies.headers(server.id());
    for Entry { node, result, elapsed } in &replies {
        assert!(result.is_ok(), "{node} {elapsed:?}");
    }
    for entry in replies {
        assert_eq!(entry.node.id, server.id());
    }
    let mut stream = ledger.find(1).all().stream();
    while let Some(entry) = stream.next().await {
        entry.result.unwrap();
    }
    let Reply { node, value, elapsed } =
        ledger.find(1).first().success(|found| found.is_some()).await.unwrap();
    let _: (NodeRef, Option<Line>, Duration) = (node, value, elapsed);
    let votes: Votes<u64, Refused> = ledger.book(line(1)).quorum(majority()).await.unwrap();
    assert_eq!((votes.required(), votes.len(), votes.is_empty()), (1, 1, false));
    assert_eq!((votes.successes().len(), votes.failures().len()), (1, 0));
    assert!(votes.headers(server.id()).is_some());
    for entry in votes {
        let _: Entry<u64, Refused> = entry;
    }
    ledger.find(1).quorum(available_majority()).await.unwrap();
    ledger
        .find(1)
        .pick_many(|nodes| nodes.connected())
        .quorum(at_least(1))
        .success(|_| true)
        .await
        .unwrap();

    // What can go wrong is matched without a last arm where there is none to come.
    match ledger.find(1).quorum(at_least(2)).await {
        Ok(_) => unreachable!(),
        Err(QuorumError::Unreachable { workers, required }) => {
            assert_eq!((workers, required), (1, 2))
        }
        Err(QuorumError::NoTarget(why)) => panic!("{why}"),
        Err(QuorumError::TopologyMismatch { ours, theirs }) => panic!("{ours:?} {theirs:?}"),
        Err(QuorumError::NotReached(replies) | QuorumError::Deadline(replies)) => {
            panic!("{replies:?}")
        }
    }
    match ledger.book(line(0)).first().await {
        Ok(_) => unreachable!(),
        Err(FirstError::NoTarget(why)) => panic!("{why}"),
        Err(FirstError::NoSuccess(replies)) => assert_eq!(replies.failures().count(), 1),
    }
    let Err(NoTarget(why)) = ledger.find(1).on(sel!(&nobody)).all().await else { panic!() };
    assert_eq!(why.askable(), 0);
}

#[tokio::test(start_paused = true)]
async fn what_was_tried() {
    let mut cluster = Cluster::new(3);
    let [_server, client] = two(&mut cluster).await;
    let error = LedgerClient::new(&client).slow().timeout(ms(10)).await.unwrap_err();
    let CallError::Deadline(log) = &error else { panic!("{error}") };
    let _: &Log = log;
    let attempt = &error.attempts()[0];
    assert_eq!((attempt.path, attempt.phase), (Path::Direct, Phase::Run));
    let _ = (&attempt.node, &attempt.name, attempt.elapsed, &attempt.outcome);
    match attempt.executed {
        Executed::No | Executed::Yes | Executed::Unknown => {}
    }
    assert_eq!(log.executed(), error.executed());
}
