//! A call succeeds on a healthy node although several other nodes fail.

use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms, run};
use tokio::time::sleep;

#[service(global)]
trait Store {
    #[api(idempotent)]
    async fn get(&self) -> Option<u32>;
    #[api]
    async fn ping(&self);
}

#[derive(Clone, Copy)]
enum Replica {
    Empty,
    Full,
    Broken,
}

impl Store for Replica {
    async fn ping(&self) {}

    async fn get(&self) -> Option<u32> {
        match self {
            Self::Empty => None,
            Self::Full => {
                sleep(ms(200)).await;
                Some(7)
            }
            Self::Broken => panic!("the handler has a bug"),
        }
    }
}

/// Starts the nodes `r0`, `r1` and so on, and returns a client that is connected to all of them.
async fn start(cluster: &mut Cluster, replicas: &[Replica]) -> (StoreClient, Vec<TestNode>) {
    let web = cluster.node("web").start().await;
    let mut nodes = Vec::new();
    for (index, replica) in replicas.iter().enumerate() {
        nodes.push(cluster.node(format!("r{index}")).serve(*replica).start().await);
    }
    cluster.settle().await;
    let store = StoreClient::new(&web);
    assert_eq!(store.ping().all().await.unwrap().len(), replicas.len());
    (store, nodes)
}

#[test]
fn lookup_skips_a_second_dead_node_after_a_live_one_has_declined() {
    use Replica::{Empty, Full};
    run(1, async |mut cluster| {
        let (store, nodes) = start(&mut cluster, &[Empty, Empty, Empty, Full]).await;
        cluster.kill(&nodes[0]);
        cluster.kill(&nodes[2]);
        let call = store.get().among(["r0", "r1", "r2", "r3"]);
        assert_eq!(call.failover_if(Option::is_none).await, Ok(Some(7)));
    });
}

#[test]
fn call_fails_over_to_a_provider_that_appeared_after_its_start() {
    run(1, async |mut cluster| {
        let late = cluster.node("late").start().await;
        let (store, nodes) = start(&mut cluster, &[Replica::Empty; 2]).await;
        nodes.iter().for_each(|node| cluster.kill(node));
        let (reply, served) = tokio::join!(biased; store.get(), late.serve(Replica::Full));
        served.unwrap();
        assert_eq!(reply, Ok(Some(7)));
    });
}

#[test]
fn panic_of_a_hedge_does_not_cancel_the_first_attempt() {
    run(1, async |mut cluster| {
        let (remote, nodes) = start(&mut cluster, &[Replica::Full, Replica::Broken]).await;
        for store in [remote, StoreClient::new(&nodes[1])] {
            assert_eq!(store.get().among(["r0", "r1"]).hedge().await, Ok(Some(7)));
        }
    });
}
