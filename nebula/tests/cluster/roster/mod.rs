//! The roster of a service: who counts towards a majority, and who is missing from a multicast call.

mod churn;
mod completeness;
mod declarations;
mod members;
mod rejections;
mod resizing;
mod resync;
mod seats;
mod topologies;
mod vacancies;

use std::time::Duration;

use nebula::NodeBuilder;
use nebula::call::QuorumError;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};

use super::shortfall;

const SECOND: Duration = Duration::from_secs(1);

#[service(global)]
trait Store {
    #[api(idempotent)]
    async fn put(&self);
    #[api(idempotent)]
    async fn get(&self) -> Option<u64>;
}

struct Empty;

impl Store for Empty {
    async fn put(&self) {}

    async fn get(&self) -> Option<u64> {
        None
    }
}

async fn start_replicas(
    cluster: &mut Cluster,
    names: &[&str],
    configure: impl Fn(NodeBuilder) -> NodeBuilder,
) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for name in names {
        nodes.push(cluster.node(*name).tag("store").with(&configure).serve(Empty).start().await);
    }
    cluster.settle().await;
    nodes
}

/// Writes by majority ten times a second while `change` runs, and expects each write to succeed.
async fn assert_writes_succeed_during(caller: &Node, change: impl Future<Output = ()>) {
    let writes = async {
        loop {
            let write = StoreClient::new(caller).put().quorum(majority()).await;
            write.unwrap_or_else(|error| panic!("{error}"));
            tokio::time::sleep(SECOND / 10).await;
        }
    };
    tokio::select! {
        () = change => {}
        _ = writes => {}
    }
}

/// The threshold and the total of a successful majority, or else the live and required nodes.
async fn majority_of(caller: &Node) -> Result<(usize, usize), (usize, usize)> {
    match StoreClient::new(caller).put().quorum(majority()).await {
        Ok(votes) => Ok((votes.required(), votes.total())),
        Err(error) => Err(shortfall(&error)),
    }
}

/// Checks that `old` and a caller that joins now both get this result.
async fn assert_all_callers_get(
    cluster: &mut Cluster,
    old: &Node,
    expected: Result<(usize, usize), (usize, usize)>,
    missing: &[&str],
) {
    for is_hidden in [false, true] {
        let new = cluster.node("new").with(|it| it.hidden(is_hidden));
        let new = new.start().await;
        for caller in [&*new, old] {
            assert_eq!(majority_of(caller).await, expected, "{}, {is_hidden}", caller.name());
            let replies = StoreClient::new(caller).put().all().await.unwrap();
            assert_eq!(replies.missing(), missing, "{}, {is_hidden}", caller.name());
            assert!(missing.is_empty() || !replies.is_complete());
        }
        cluster.shutdown(&new).await.unwrap();
    }
}
