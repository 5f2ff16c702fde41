//! A large fleet of real nodes, in virtual time and without bandwidth limits.

use std::net::{Ipv4Addr, SocketAddr};

use futures_util::future::try_join_all;
use macula::MemoryNetwork;
use nebula::nodes::node;
use nebula::prelude::*;
use nebula::testing::ms;
use test_support::env_number;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::*;

const HUBS: u32 = 12;

fn addr(host: u32) -> SocketAddr {
    (Ipv4Addr::from_bits(0x0a00_0001 + host), 7000).into()
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: 10,000 leaves, or as many as LEAVES says"]
async fn nightly_call_reaches_each_leaf_of_a_large_fleet() {
    let count = env_number("LEAVES").unwrap_or(10_000) as u32;
    // A test cluster has too few addresses.
    let network = MemoryNetwork::new(1);
    let builder = |name: String, host, seed| {
        let builder = Node::builder(name).cookie("the secret of a large fleet");
        builder.memory(network.clone(), addr(host)).seed(addr(seed).to_string())
    };
    let mut nodes = Vec::new();
    for hub in 0..HUBS {
        nodes.push(builder(format!("hub-{hub}"), hub, 0).tag("nebula.hub").start().await.unwrap());
    }
    let web = builder("web".into(), HUBS, 0).start().await.unwrap();
    web.wait_for_nodes(nodes.len() + 1, 60 * SECOND).await.unwrap();
    let start_leaf = |leaf| {
        builder(format!("till-{leaf}"), HUBS + 1 + leaf, leaf % HUBS)
            .serve(Device::default())
            .start()
    };
    for batch in Vec::from_iter(0..count).chunks(200) {
        nodes.extend(try_join_all(batch.iter().copied().map(start_leaf)).await.unwrap());
    }
    within(60 * SECOND, || nodes[HUBS as usize..].iter().all(|it| it.mesh().hub().is_some())).await;
    sleep(2 * SECOND).await;
    network.faults(|faults| faults.delay(ms(25)));

    let till = TillClient::new(&web);
    let began = Instant::now();
    till.name().on(node(format!("till-{}", count - 1))).await.unwrap();
    println!("a call by name: {:?}", began.elapsed());
    let began = Instant::now();
    let before = network.sent().bytes;
    let replies = till.name().timeout(60 * SECOND).all().await.unwrap();
    let bytes = (network.sent().bytes - before) / u64::from(count);
    println!("a call to all {count}: {:?}, {bytes} B per leaf", began.elapsed());
    assert!(replies.is_complete());
    assert_eq!(replies.ok().count(), count as usize);
}
