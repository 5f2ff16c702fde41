//! What the versions change about the start, the shutdown and the departure of a node.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use macula::MemoryNetwork;
use nebula::BehaviorVersion::V0_1_4;
use nebula::Service;
use nebula::nodes::NodeEvent;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::testing::run;
use nebula_gateway::probes;
use released_70dcba00::{CatalogClient, Order, Replica, SECOND, Tape, until};
use tokio::time::{sleep, timeout};

use crate::fixture::{assert_by_version, get};

#[test]
fn node_starts_with_an_unclosed_bracket_in_its_tags() {
    assert_by_version([true, true, false], async |mut cluster| {
        cluster.node("db").tag("[db").try_start().await.is_ok()
    });
}

#[test]
fn replica_stays_isolated_until_it_reaches_its_seeds() {
    run(1, async |_| {
        let network = MemoryNetwork::new(1);
        let address = |host: u8| SocketAddr::from(([10, 0, 0, host], 7000));
        let start = async |host: u8| {
            let name = format!("db-{host}");
            let node = Node::builder(&name).cookie("the secret of this test");
            let node = node.behavior_version(V0_1_4).memory(network.clone(), address(host));
            let node = (1..=3).fold(node, |node, seed| node.seed(address(seed).to_string()));
            node.replicas(3).serve(Replica(name)).start().await.unwrap()
        };
        for other in [2, 3] {
            network.partition(address(1), address(other));
        }
        let (node, _second, _third) = tokio::join!(start(1), start(2), start(3));
        let is_ready = async || get(probes(&node), "/ready", &[]).await.status() == 200;
        let catalog = CatalogClient::new(&node);

        sleep(300 * SECOND).await;
        assert!(node.mesh().is_isolated() && !node.mesh().has_joined());
        assert!(!is_ready().await);
        catalog.find().failover_if(Option::is_none).await.unwrap_err();

        network.heal();
        until("the join", async || is_ready().await && !node.mesh().is_isolated()).await;
        sleep(10 * SECOND).await;
        assert_eq!(catalog.find().failover_if(Option::is_none).await, Ok(None));
    });
}

#[test]
fn cause_follows_each_departure() {
    let old = || vec!["down".to_owned(); 2];
    let new = ["down", "left a", "down", "lost b"].map(String::from).to_vec();
    assert_by_version([old(), old(), new], async |mut cluster| {
        let web = cluster.node("web").start().await;
        let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
        cluster.settle().await;
        let mut events = web.events();
        cluster.shutdown(&a).await.unwrap();
        cluster.settle().await;
        cluster.kill(&b);

        let mut seen = Vec::new();
        while let Ok(event) = timeout(30 * SECOND, events.next()).await {
            match event.unwrap() {
                NodeEvent::Down(_) => seen.push("down".to_owned()),
                NodeEvent::Left { id, name, .. } if id == a.id() => {
                    seen.push(format!("left {name}"))
                }
                NodeEvent::Lost { id, name: Some(name), .. } if id == b.id() => {
                    seen.push(format!("lost {name}"));
                }
                _ => {}
            }
        }
        seen
    });
}

/// Its stop hook fails.
pub struct Flush;

#[nebula::plugin]
impl Plugin for Flush {
    async fn stop(&self, _: &Host) -> nebula::Result<()> {
        Err(nebula::Error::msg("cannot flush"))
    }
}

#[test]
fn failed_stop_hook_fails_the_shutdown() {
    assert_by_version([false, false, true], async |mut cluster| {
        let db = cluster.node("db").start().await;
        db.serve(Service::new(Tape).plugin(Flush)).await.unwrap();
        cluster.shutdown(&db).await.is_err()
    });
}

#[test]
fn shutdown_aborts_an_event_handler_that_outlasts_it() {
    assert_by_version([false, false, true], async |mut cluster| {
        let (worker, web) =
            (cluster.node("worker").start().await, cluster.node("web").start().await);
        let ticks = Arc::<AtomicU32>::default();
        let counter = ticks.clone();
        let handle = move |_: Received<Order>| {
            let counter = counter.clone();
            async move {
                for _ in 0..1000 {
                    counter.fetch_add(1, SeqCst);
                    sleep(SECOND).await;
                }
            }
        };
        worker.subscribe::<Order>().group("billing").each(handle).await.unwrap();
        web.publish(Order { number: 1 }).await.unwrap();
        until("the handler", async || ticks.load(SeqCst) > 0).await;

        cluster.shutdown(&worker).await.unwrap_err();
        let at_shutdown = ticks.load(SeqCst);
        sleep(5 * SECOND).await;
        ticks.load(SeqCst) == at_shutdown
    });
}
