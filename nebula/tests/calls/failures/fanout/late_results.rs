//! The replies of stragglers, which the connection accounts for without a task.

use std::assert_matches;

use futures_util::StreamExt as _;

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use serde::{Deserialize, Deserializer, Serialize, de};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

/// A value that its own `Deserialize` rejects.
const UNREADABLE: u32 = 666;

#[derive(Debug, PartialEq, Serialize)]
struct Checked(u32);

impl<'de> Deserialize<'de> for Checked {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        #[derive(Deserialize)]
        #[serde(rename = "Checked")]
        struct Unchecked(u32);
        match Unchecked::deserialize(deserializer)? {
            Unchecked(UNREADABLE) => Err(de::Error::custom("out of range")),
            Unchecked(value) => Ok(Self(value)),
        }
    }
}

#[service(global, timeout = "1h")]
trait Replica {
    /// The slow replica returns this after `delay_ms`.
    #[api]
    async fn put(&self, delay_ms: u64, reply: Result<u32, String>) -> Result<Checked, String>;
}

struct Store {
    is_slow: bool,
}

impl Replica for Store {
    async fn put(&self, delay_ms: u64, reply: Result<u32, String>) -> Result<Checked, String> {
        if !self.is_slow {
            return Ok(Checked(0));
        }
        sleep(ms(delay_ms)).await;
        reply.map(Checked)
    }
}

/// Starts a fast and a slow replica, and returns a caller that is connected to both.
async fn start(cluster: &mut Cluster) -> TestNode {
    for (name, is_slow) in [("fast", false), ("slow", true)] {
        cluster.node(name).serve(Store { is_slow }).start().await;
    }
    let caller = cluster.node("caller").with(|node| node.grace(ms(3000))).start().await;
    cluster.settle().await;
    assert!(ReplicaClient::new(&caller).put(0, Ok(0)).all().await.unwrap().is_complete());
    caller
}

async fn put(caller: &Node, delay_ms: u64, reply: Result<u32, String>) -> Votes<Checked, String> {
    ReplicaClient::new(caller).put(delay_ms, reply).quorum(at_least(1)).await.unwrap()
}

async fn late_result(votes: &Votes<Checked, String>) -> Result<Checked, CallError<String>> {
    let mut entries: Vec<_> = votes.stragglers().collect().await;
    assert_eq!(entries.len(), 1);
    entries.remove(0).result
}

#[test]
fn straggler_has_no_task_on_its_caller() {
    run(1, async |mut cluster| {
        let caller = start(&mut cluster).await;
        let tasks = || Handle::current().metrics().num_alive_tasks();

        let before = tasks();
        for _ in 0..100 {
            put(&caller, 60_000, Ok(1)).await;
        }

        // Each handler has one, on the slow node.
        let added = tasks() - before;
        assert!((90..150).contains(&added), "{added}");
    });
}

#[test]
fn late_reply_is_counted_unread_and_decoded_when_read() {
    run(1, async |mut cluster| {
        let caller = start(&mut cluster).await;
        put(&caller, 100, Ok(1)).await;
        put(&caller, 100, Err("disk full".into())).await;
        let read = put(&caller, 100, Ok(2)).await;

        sleep(ms(1500)).await;
        let report = caller.cluster().report(caller.id()).await.unwrap();
        let edge =
            report.outgoing.iter().find(|edge| edge.node.as_deref() == Some("slow")).unwrap();
        assert_eq!((edge.calls, edge.errors, edge.failed), (4, 1, 0));
        assert_eq!(late_result(&read).await.unwrap(), Checked(2));

        let error = late_result(&put(&caller, 100, Ok(UNREADABLE)).await).await.unwrap_err();
        assert_matches!(error, CallError::Protocol(_), "{error}");
        assert_eq!(error.executed(), Executed::Yes);
    });
}

#[test]
fn shutdown_waits_for_a_remote_straggler_within_the_grace_period() {
    for (delay_ms, finishes) in [(1000, true), (60_000, false)] {
        run(1, async |mut cluster| {
            let caller = start(&mut cluster).await;
            let votes = put(&caller, delay_ms, Ok(1)).await;

            let began = Instant::now();
            let timed = async { (late_result(&votes).await, began.elapsed()) };
            let (stopped, (late, waited)) = tokio::join!(cluster.shutdown(&caller), timed);
            assert_eq!(stopped.is_ok(), finishes);
            match late {
                Ok(value) => assert!(finishes && value == Checked(1)),
                Err(error) => {
                    assert!(!finishes && matches!(error, CallError::Cancelled(_)), "{error}")
                }
            }
            // The connection closes only later.
            assert!(waited <= ms(delay_ms.min(3000) + 50), "{waited:?}");
        });
    }
}

#[test]
fn straggler_is_cancelled_when_the_runtime_of_its_node_is_dropped() {
    let votes = run(1, async |mut cluster| {
        let caller = start(&mut cluster).await;
        let votes = put(&caller, 60_000, Ok(1)).await;
        // Nothing but the runtime may stop the nodes.
        std::mem::forget(cluster);
        votes
    });

    let late = run(2, async |_| tokio::time::timeout(ms(1000), late_result(&votes)).await);
    assert_matches!(late, Ok(Err(CallError::Cancelled(_))));
}
