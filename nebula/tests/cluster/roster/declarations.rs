//! A total comes from declarations, whatever state the providers are in.

use std::assert_matches;

use futures_util::future::join_all;
use nebula::testing::run;
use tokio::time::sleep;

use super::*;

#[service(global)]
trait Shop {
    /// Returns the votes of a majority, and whether a call to all was complete.
    #[api]
    async fn save(&self) -> (Option<usize>, bool);
}

struct Front(StoreClient);

impl Shop for Front {
    async fn save(&self) -> (Option<usize>, bool) {
        sleep(SECOND / 20).await;
        let votes = self.0.put().quorum(majority()).await;
        let replies = self.0.put().all().await;
        (votes.ok().map(|it| it.successes().len()), replies.is_ok_and(|it| it.is_complete()))
    }
}

#[test]
fn stopping_replica_still_declares_its_count() {
    for count in [1, 3] {
        run(1, async |mut cluster| {
            let mut nodes = Vec::new();
            for number in 0..count {
                let node = cluster.node(format!("db-{number}"));
                let node = node.with(|it| it.replicas(count)).serve(Empty);
                nodes.push(node.serve_with(|it| Front(StoreClient::new(it))).start().await);
            }
            let web = cluster.node("web").start().await;
            cluster.settle().await;
            let shop = ShopClient::new(&web);
            let stop = async {
                sleep(SECOND / 50).await;
                join_all(nodes.iter().map(|node| cluster.shutdown(node))).await
            };
            let (saved, _) = tokio::join!(shop.save().to("db-0").into_future(), stop);
            let expected = if count == 1 { (Some(1), true) } else { (None, false) };
            assert_eq!(saved.unwrap(), expected, "{count}");
        });
    }
}

#[test]
fn declared_replicas_of_other_zones_count_while_they_load() {
    let zones = [("a", "eu"), ("b", "eu"), ("c", "us"), ("d", "us"), ("e", "ap")];
    let add = |topology: Topology, (name, zone)| topology.node(name, [zone]).unwrap();
    let topology = zones.into_iter().fold(Topology::new(), add);
    for selector in ["@a | @b | @c | @d | @e", "*", "&eu | &us | &ap"] {
        run(1, async |mut cluster| {
            let declare = |it: NodeBuilder| it.topology(topology.clone());
            let mut nodes = Vec::new();
            for (name, zone) in zones {
                nodes.push(cluster.node(name).tag(zone).with(declare).start().await);
            }
            for node in &nodes[..2] {
                node.serve(Empty).await.unwrap();
            }
            sleep(20 * SECOND).await;
            let store = StoreClient::new(&nodes[0]);
            let put = || store.put().on(selector.parse::<Selector>().unwrap());
            assert!(put().quorum(majority()).await.is_err(), "{selector}");
            assert_eq!(put().all().await.unwrap().missing(), ["c", "d", "e"]);
        });
    }
}

#[test]
fn crashed_replica_stays_missing_beside_another_shard() {
    run(1, async |mut cluster| {
        let start = async |cluster: &mut Cluster, name: &str| {
            let declare = |it: NodeBuilder| it.replica_group(&name[..1]).replicas(3);
            cluster.node(name).with(declare).serve(Empty).start().await
        };
        let mut nodes = Vec::new();
        for name in ["x0", "x1", "x2", "y0", "y1", "y2"] {
            nodes.push(start(&mut cluster, name).await);
        }
        cluster.settle().await;
        let store = StoreClient::new(&nodes[1]);
        let missing = async |shard: &str| {
            let replies = store.put().on(tag(shard)).all().await.unwrap();
            assert_eq!(replies.is_complete(), replies.missing().is_empty());
            replies.missing().join(" ")
        };
        cluster.kill(&nodes[0]);
        cluster.kill(&nodes[3]);
        sleep(30 * SECOND).await;
        assert_eq!([missing("x").await, missing("y").await], ["x0", "y0"]);

        start(&mut cluster, "y3").await;
        sleep(30 * SECOND).await;
        assert_eq!([missing("x").await, missing("y").await], ["x0", ""]);
        assert_eq!(store.put().on(tag("x")).quorum(majority()).await.unwrap().total(), 3);
        let error = store.put().quorum(majority()).await.unwrap_err().to_string();
        assert!(error.contains("select one replica group"), "{error}");
    });
}

#[test]
fn isolated_replicas_have_no_majority_and_no_complete_reply() {
    run(1, async |mut cluster| {
        let silent = ["10.9.9.1:7000", "10.9.9.2:7000", "10.9.9.3:7000"];
        let declare = |node: NodeBuilder| {
            let node = node.replicas(1).bootstrap_timeout(SECOND);
            silent.into_iter().fold(node, NodeBuilder::seed)
        };
        let replica = cluster.node("db").with(declare).serve(Empty).start().await;
        sleep(20 * SECOND).await;
        assert!(replica.mesh().is_isolated());

        let store = StoreClient::new(&replica);
        let error = store.put().quorum(majority()).await.unwrap_err().to_string();
        assert!(error.contains("most of its seeds"), "{error}");
        assert!(!store.put().all().await.unwrap().is_complete());

        let picked = store.get().pick(|nodes| nodes.iter().next());
        picked.failover_if(Option::is_none).await.unwrap_err();
        store.get().failover_if(Option::is_none).await.unwrap_err();
    });
}

async fn start_shard(cluster: &mut Cluster, name: &str, count: u16) -> TestNode {
    let node = cluster.node(name).with(|it| it.replica_group(&name[..1]).replicas(count));
    let node = node.start().await;
    node.serve(Empty).await.unwrap();
    cluster.settle().await;
    node
}

#[test]
fn stopped_group_stays_in_the_total_until_it_serves_again() {
    for selector in ["*", "&x | &y"] {
        run(1, async |mut cluster| {
            let x = start_shard(&mut cluster, "x0", 1).await;
            let y = start_shard(&mut cluster, "y0", 1).await;
            let is_complete = async |caller: &Node| {
                let store = StoreClient::new(caller);
                let store = store.with(|it| it.on(selector.parse::<Selector>().unwrap()));
                let is_complete = store.put().all().await.unwrap().is_complete();
                assert_eq!(store.get().failover_if(Option::is_none).await.is_ok(), is_complete);
                is_complete
            };

            cluster.shutdown(&y).await.unwrap();
            cluster.settle().await;
            let newcomer = cluster.node("new").start().await;
            assert_eq!([is_complete(&x).await, is_complete(&newcomer).await], [false; 2]);

            // The node joins long before it has loaded its data.
            let y = cluster.restart(&y).await;
            sleep(100 * SECOND).await;
            assert!(!is_complete(&x).await, "{selector}");
            y.serve(Empty).await.unwrap();
            cluster.settle().await;
            assert!(is_complete(&x).await && is_complete(&newcomer).await);
        });
    }
}

#[test]
fn stopped_group_stays_in_the_total_while_its_restarts_fail() {
    run(1, async |mut cluster| {
        let x = start_shard(&mut cluster, "x0", 1).await;
        let mut y = start_shard(&mut cluster, "y0", 1).await;
        let is_complete = async || {
            sleep(30 * SECOND).await;
            StoreClient::new(&x).put().all().await.unwrap().is_complete()
        };

        for is_graceful in [true, false, false, true] {
            if is_graceful {
                cluster.shutdown(&y).await.unwrap();
            } else {
                cluster.kill(&y);
            }
            assert!(!is_complete().await);
            y = cluster.restart(&y).await;
            assert!(!is_complete().await);
        }
        y.serve(Empty).await.unwrap();
        assert!(is_complete().await);
    });
}

#[test]
fn stopped_members_do_not_keep_a_group_that_has_shrunk_or_is_forgotten() {
    run(1, async |mut cluster| {
        let x = start_shard(&mut cluster, "x0", 1).await;
        let mut shard = Vec::new();
        for (name, count) in [("y0", 2), ("y1", 2), ("y2", 1)] {
            shard.push(start_shard(&mut cluster, name, count).await);
        }
        let store = StoreClient::new(&x);
        for (stopped, missing) in shard.iter().zip(["", "", "y2"]) {
            cluster.shutdown(stopped).await.unwrap();
            sleep(5 * SECOND).await;
            let replies = store.put().all().await.unwrap();
            assert_eq!(replies.missing().join(" "), missing);
            assert_eq!(replies.is_complete(), missing.is_empty());
        }

        assert!(x.cluster().forget("y2").await);
        assert!(store.put().all().await.unwrap().is_complete());
    });
}

#[test]
fn crash_soon_after_a_restart_without_a_service_is_no_shutdown() {
    run(1, async |mut cluster| {
        let x = start_shard(&mut cluster, "x0", 1).await;
        let y = start_shard(&mut cluster, "y0", 1).await;
        y.serve(Front(StoreClient::new(&y))).await.unwrap();
        cluster.settle().await;
        cluster.shutdown(&y).await.unwrap();

        let y = cluster.restart(&y).await;
        y.serve(Empty).await.unwrap();
        sleep(10 * SECOND).await;
        cluster.kill(&y);
        sleep(60 * SECOND).await;

        let replies = StoreClient::new(&x).put().all().await.unwrap();
        assert_eq!(replies.missing(), ["y0"]);
        // A stopped group would be missing too.
        let departures = x.cluster().history().await.departures;
        assert_matches!(&departures[..], [lost] if !lost.has_left, "{departures:?}");
    });
}
