//! Identical replicas in a network that carries only TCP.

use macula::Reach;

use super::*;

fn without_udp() -> World {
    let world = World::new();
    (1..=4).for_each(|host| world.network.block_udp(addr(host)));
    world
}

async fn assert_all_pairs(nodes: &[Mesh], is_expected: fn(PeerPath) -> bool) {
    for from in nodes {
        for to in nodes.iter().filter(|to| to.id() != from.id()) {
            call(from, to).await.unwrap();
            let path = from.path(&to.id()).unwrap();
            assert!(is_expected(path), "{path:?}");
        }
    }
}

fn is_tcp(path: PeerPath) -> bool {
    matches!(path, PeerPath::Tcp(_))
}

#[tokio::test(start_paused = true)]
async fn replicas_connect_directly_and_a_tool_needs_no_setting() {
    let world = without_udp();
    let nodes = world.three(|node| node.tcp_fallback(true)).await;
    assert_all_pairs(&nodes, is_tcp).await;
    world.network.reset_tcp();
    assert_all_pairs(&nodes, is_tcp).await;
    let tool = world.hidden(4).reach(Reach::Auto).start().await.unwrap();
    for node in &nodes {
        until(&tool, PATIENCE, "the record", |it| it.record(&node.id()).is_some()).await;
        call(&tool, node).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn relays_connect_to_each_other() {
    let nodes = without_udp().three(|node| node.relay_tcp("0.0.0.0:7000".parse().unwrap())).await;
    assert_all_pairs(&nodes, is_tcp).await;
}

#[tokio::test(start_paused = true)]
async fn first_node_recognises_itself_behind_a_tunnel() {
    let world = without_udp();
    let first = world.node(1, 1).advertise(addr(99)).tcp_fallback(true).join_timeout(SECOND);
    assert!(first.start().await.unwrap().has_joined());
}

#[tokio::test(start_paused = true)]
async fn idle_cluster_survives_the_loss_of_udp_and_returns_to_it() {
    let world = World::new();
    let nodes = world.three(|node| node.tcp_fallback(true)).await;
    let mut events = nodes[0].watch_members();
    nodes.iter().for_each(|node| world.network.block_udp(node.addr()));
    sleep(15 * SECOND).await;
    assert_all_pairs(&nodes, is_tcp).await;
    world.network.heal();
    sleep(35 * SECOND).await;
    assert_all_pairs(&nodes, |path| matches!(path, PeerPath::Direct(_))).await;
    assert!(events.try_recv().is_err());
}

#[tokio::test(start_paused = true)]
async fn replica_is_restarted_in_place() {
    let world = without_udp();
    let [a, dead, c] = world.three(|node| node.tcp_fallback(true)).await;
    world.network.unplug(dead.addr());
    dead.abort();
    world.network.reset_tcp();
    sleep(SECOND / 5).await;
    let replacement = world.node(2, 1).tcp_fallback(true).start().await.unwrap();
    until(&c, SECOND, "the eviction", |it| it.view().node(&dead.id()).is_none()).await;
    assert_all_pairs(&[a, replacement, c], is_tcp).await;
}
