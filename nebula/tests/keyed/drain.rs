//! A keyed service that stops serving finishes the methods that it has begun.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use futures_util::future::join_all;
use nebula::keyed::Key;
use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use nebula::{Service, plugin};
use tokio::time::{Instant, sleep};

use crate::keyed::fixture::{SECOND, run};

#[service(global, keyed)]
trait Wallet {
    /// The node, and the fencing token.
    #[api]
    async fn place(&self) -> (String, u64);
    /// Works, and then calls the first key with the others.
    #[api]
    async fn pay(&mut self, work: Duration, keys: Vec<String>) -> Result<(), String>;
    /// Yields no item, and ends when the service closes.
    #[api]
    async fn watch(&self, cx: &Context) -> impl Stream<Item = u32>;
}

struct Purse(Key);

impl Wallet for Purse {
    async fn place(&self) -> (String, u64) {
        (self.0.node().unwrap().name().to_owned(), self.0.token().get())
    }

    async fn pay(&mut self, work: Duration, keys: Vec<String>) -> Result<(), String> {
        sleep(work).await;
        let Some((next, rest)) = keys.split_first() else { return Ok(()) };
        let wallet = WalletClient::new(&self.0.node().unwrap()).key(next);
        wallet.pay(ms(10), rest.to_vec()).await.map_err(|error| format!("{error:#}"))
    }

    async fn watch(&self, cx: &Context) -> impl Stream<Item = u32> {
        nebula::stream::StreamExt::take_until(nebula::stream::pending(), cx.closing())
    }
}

/// Is ready only at its first check.
#[derive(Default)]
struct Fading(AtomicBool);

#[plugin]
impl Plugin for Fading {
    async fn ready(&self, _: &Host) -> Result<(), String> {
        if self.0.swap(true, SeqCst) { Err("the database is down".into()) } else { Ok(()) }
    }
}

/// Some keys, relative to the node of `payer`.
struct Keys {
    payer: String,
    neighbours: Vec<String>,
    on_other_node: String,
}

async fn start(cluster: &mut Cluster, count: usize) -> Vec<TestNode> {
    let wallets = || Service::keyed(async |key: Key| Ok::<_, String>(Purse(key)));
    let mut nodes = Vec::new();
    for index in 0..count {
        nodes.push(cluster.node(format!("pod-{index}")).serve_fresh(wallets).start().await);
    }
    cluster.settle().await;
    nodes
}

async fn places(wallets: &WalletClient) -> Vec<(String, (String, u64))> {
    let place = async |key: u32| (key.to_string(), wallets.key(key).place().await.unwrap());
    join_all((0..400).map(place)).await
}

async fn find_keys(wallets: &WalletClient, node: &Node) -> Keys {
    let places = places(wallets).await;
    let (local, remote): (Vec<_>, Vec<_>) = places.iter().partition(|it| it.1.0 == node.name());
    Keys {
        payer: local[0].0.clone(),
        neighbours: local[1..].iter().map(|it| it.0.clone()).collect(),
        on_other_node: remote[0].0.clone(),
    }
}

#[test]
fn running_method_makes_its_nested_calls_however_its_service_stops() {
    for how in ["shutdown", "drain node", "drain", "pause", "not ready", "stop"] {
        run(1, async |mut cluster, _| {
            let shop = cluster.node("shop").start().await;
            let node = start(&mut cluster, 2).await.remove(0);
            let wallets = WalletClient::new(&shop);
            let Keys { payer, neighbours, on_other_node } = find_keys(&wallets, &node).await;
            // This actor is activated during the drain.
            cluster.end_object("Wallet", &neighbours[1]).await;
            let chain = [&neighbours[0], &on_other_node, &neighbours[1], &neighbours[2]];
            let payer = wallets.key(payer);
            let pay = payer.pay(ms(1500), chain.map(String::clone).into()).into_future();
            let service = node.service("Wallet").unwrap();
            let stop = async {
                sleep(ms(100)).await;
                match how {
                    "shutdown" => cluster.shutdown(&node).await.unwrap(),
                    "drain node" => {
                        let busy = node.cluster().drain(node.id(), 5 * SECOND).await.unwrap();
                        assert!(busy.is_empty(), "{busy:?}");
                    }
                    "drain" => service.drain(5 * SECOND).await.unwrap(),
                    "pause" => service.pause("backup").await.unwrap(),
                    "not ready" => {
                        service.add_plugin(Fading::default()).await.unwrap();
                        sleep(ms(1200)).await;
                    }
                    _ => service.stop().await.unwrap(),
                }
                assert!(!service.accepts_calls());
            };
            let began = Instant::now();
            assert_eq!(tokio::join!(pay, stop).0, Ok(()), "{how}");
            assert!(began.elapsed() < 3 * SECOND, "{how}: {:?}", began.elapsed());
            assert!(places(&wallets).await.iter().all(|it| it.1.0 != node.name()), "{how}");
            cluster.settle().await;
            assert_eq!(shop.cluster().instances("Wallet").len(), 1, "{how}");
        });
    }
}

#[test]
fn calls_wait_for_a_busy_actor_to_move_but_idle_ones_move_immediately() {
    run(2, async |mut cluster, _| {
        let shop = cluster.node("shop").start().await;
        let nodes = start(&mut cluster, 2).await;
        let wallets = WalletClient::new(&shop);
        let keys = find_keys(&wallets, &nodes[0]).await;
        let began = Instant::now();
        let place = async |key: &str, after: u64| {
            sleep(ms(after)).await;
            let (node, _) = wallets.key(key).place().await.unwrap();
            assert_eq!(node, nodes[1].name());
            began.elapsed().as_secs()
        };
        let pay = async { wallets.key(&keys.payer).pay(12 * SECOND, Vec::new()).await.unwrap() };
        let drain = async {
            sleep(ms(100)).await;
            nodes[0].service("Wallet").unwrap().drain(15 * SECOND).await.unwrap();
        };
        let (queued, idle, (), ()) =
            tokio::join!(place(&keys.payer, 50), place(&keys.neighbours[0], 200), pay, drain,);
        assert_eq!((queued, idle), (12, 0));
    });
}

/// For many keys, all nodes that a call tries first are draining, and wait for such calls.
#[test]
fn methods_finish_in_a_simultaneous_scale_in() {
    run(4, async |mut cluster, _| {
        let shop = cluster.node("shop").start().await;
        let nodes = start(&mut cluster, 8).await;
        let wallets = WalletClient::new(&shop);
        let places = places(&wallets).await;
        let pay = async |node: &TestNode| {
            let (payer, _) = places.iter().find(|it| it.1.0 == node.name()).unwrap();
            let payees = (0..4).map(|it| format!("{}/{it}", node.name())).collect();
            wallets.key(payer).pay(ms(300), payees).await.unwrap();
        };
        let stop = async |node| {
            sleep(ms(100)).await;
            cluster.shutdown(node).await.unwrap();
        };
        let leaving = || nodes[1..].iter();
        let began = Instant::now();
        tokio::join!(join_all(leaving().map(pay)), join_all(leaving().map(stop)));
        assert!(began.elapsed() < 5 * SECOND, "{:?}", began.elapsed());
    });
}

#[test]
fn neither_an_idle_stream_nor_steady_calls_of_other_actors_prevent_a_drain() {
    for is_stream in [true, false] {
        run(5, async |mut cluster, _| {
            let shop = cluster.node("shop").start().await;
            let nodes = start(&mut cluster, 2).await;
            let wallets = WalletClient::new(&shop);
            let places = places(&wallets).await;
            let on = |node: &TestNode| {
                Vec::from_iter(places.iter().filter(|it| it.1.0 == node.name()).map(|it| &it.0))
            };
            let hot = on(&nodes[0])[0];
            let is_drained = AtomicBool::new(false);
            let load = on(&nodes[1]).into_iter().take(8).map(async |key| {
                while !is_stream && !is_drained.load(SeqCst) {
                    wallets.key(key).pay(ms(0), vec![hot.clone()]).await.unwrap();
                }
            });
            let drain = async {
                let watcher = wallets.key(hot);
                let _stream = if is_stream { Some(watcher.watch().await.unwrap()) } else { None };
                sleep(ms(200)).await;
                let drained = nodes[0].service("Wallet").unwrap().drain(8 * SECOND).await;
                is_drained.store(true, SeqCst);
                drained.unwrap();
            };
            tokio::join!(join_all(load), drain);
        });
    }
}

#[test]
fn steady_calls_do_not_delay_a_drain_however_deeply_they_are_nested() {
    for depths in [[1, 1], [2, 2], [1, 3], [10, 10]] {
        run(6, async |mut cluster, _| {
            let shop = cluster.node("shop").start().await;
            let nodes = start(&mut cluster, 2).await;
            let wallets = WalletClient::new(&shop);
            let hot = find_keys(&wallets, &nodes[0]).await.neighbours;
            let places = places(&wallets).await;
            let remote = places.into_iter().filter(|it| it.1.0 == nodes[1].name());
            let remote = Vec::from_iter(remote.map(|(key, _)| key));

            // There are so many callers that the hot actors always have a call to run.
            let is_drained = AtomicBool::new(false);
            let load = remote.chunks(10).zip(depths.repeat(8)).map(async |(keys, depth)| {
                let chain = [&keys[1..depth], &hot[..2]].concat();
                while !is_drained.load(SeqCst) {
                    wallets.key(&keys[0]).pay(ms(0), chain.clone()).await.unwrap();
                }
            });
            let drain = async {
                sleep(SECOND).await;
                let drained = nodes[0].service("Wallet").unwrap().drain(ms(1500)).await;
                is_drained.store(true, SeqCst);
                drained.unwrap();
            };
            tokio::join!(join_all(load), drain);
        });
    }
}

#[test]
fn methods_that_call_keys_which_move_do_not_deadlock_a_drain() {
    for do_both_drain in [true, false] {
        run(7, async |mut cluster, _| {
            let shop = cluster.node("shop").start().await;
            let nodes = start(&mut cluster, 3).await;
            let wallets = WalletClient::new(&shop);
            let first = find_keys(&wallets, &nodes[0]).await;
            let second = find_keys(&wallets, &nodes[1]).await;
            let pay = async |payer: &String, payee: &String| {
                wallets.key(payer).pay(ms(500), vec![payee.clone()]).await.unwrap();
            };
            let drain = async |node: &TestNode| {
                sleep(ms(100)).await;
                node.service("Wallet").unwrap().drain(2 * SECOND).await.unwrap();
            };

            // The first payer waits for a key of the other node, or in the second payer's mailbox.
            let payee = if do_both_drain { &second.neighbours[0] } else { &second.payer };
            tokio::join!(
                pay(&first.payer, payee),
                pay(&second.payer, &first.neighbours[0]),
                join_all(nodes[..=usize::from(do_both_drain)].iter().map(drain)),
            );
        });
    }
}
