//! A node joins only through a peer that has joined, or by reaching most of its seeds.

use tokio::time::sleep;

use super::*;
use crate::builder::MeshBuilder;

const FIVE_SEEDS: [&str; 3] = ["pods:9443", "10.0.0.4:9443", "10.0.0.5:9443"];

fn has_found_cluster(node: &Mesh) -> bool {
    node.has_joined() && !node.is_isolated() && !node.is_provisional()
}

#[tokio::test(start_paused = true)]
async fn minority_of_seeds_and_their_clients_stay_isolated_until_a_majority_meets() {
    let site = pods();
    let (first, second, client, client_of_one) = tokio::join!(
        site.start(1, &FIVE_SEEDS),
        site.start(2, &FIVE_SEEDS),
        site.start(8, &FIVE_SEEDS),
        site.start(9, &["10.0.0.1:9443"]),
    );
    let tool = site.node(10).hidden(true).seed("10.0.0.1:9443").start().await.unwrap();
    let nodes = [first, second, client, client_of_one];
    sleep(300 * SECOND).await;
    for node in &nodes {
        assert!(size(node) == 4 && node.is_isolated() && !node.has_joined(), "{node:?}");
    }
    let _third = site.start(3, &FIVE_SEEDS).await;
    sleep(5 * SECOND).await;
    assert!(nodes.iter().chain([&tool]).all(has_found_cluster));
}

#[tokio::test(start_paused = true)]
async fn explicit_bootstrap_timeout_completes_the_join_but_not_the_isolation() {
    let site = pods();
    let start = |host| {
        let node = site.node(host).bootstrap_timeout(SECOND);
        FIVE_SEEDS.into_iter().fold(node, MeshBuilder::seed).start()
    };
    let (first, second) = tokio::try_join!(start(1), start(2)).unwrap();
    sleep(300 * SECOND).await;
    assert!([first, second].iter().all(|node| node.has_joined() && node.is_isolated()));
}

#[tokio::test(start_paused = true)]
async fn one_joined_peer_ends_the_isolation() {
    let site = pods();
    let _founder = site.start(3, &[]).await;
    assert!(has_found_cluster(&site.start(1, &FIVE_SEEDS).await));
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_each_others_only_seed_join() {
    let site = pods();
    let began = Instant::now();
    let (first, second) =
        tokio::join!(site.start(1, &["10.0.0.2:9443"]), site.start(2, &["10.0.0.1:9443"]),);
    assert!([first, second].iter().all(has_found_cluster) && began.elapsed() < SECOND);
}

#[tokio::test(start_paused = true)]
async fn pods_join_once_the_name_no_longer_lists_the_deleted_ones() {
    let site = Site::new(FakeResolver::default());
    site.names.set("pods", &["10.0.0.1", "10.0.0.2", "10.0.0.5", "10.0.0.6", "10.0.0.7"]);
    let seeds = ["pods:9443"];
    let (first, second) = tokio::join!(site.start(1, &seeds), site.start(2, &seeds));
    sleep(30 * SECOND).await;
    assert!(first.is_isolated() && second.is_isolated());
    site.names.set("pods", &["10.0.0.1", "10.0.0.2"]);
    sleep(10 * SECOND).await;
    assert!([first, second].iter().all(has_found_cluster));
}

#[tokio::test(start_paused = true)]
async fn unknown_name_is_not_waited_for_but_a_failed_lookup_is() {
    for is_dns_down in [false, true] {
        let names = FakeResolver::default();
        let names = if is_dns_down { names.hangs() } else { names };
        let seeds = ["10.0.0.1:9443", "db-2:9443", "db-3:9443"];
        let node = Site::new(names).start(1, &seeds).await;
        sleep(60 * SECOND).await;
        assert_eq!((node.is_isolated(), node.has_joined()), (is_dns_down, !is_dns_down));
    }
}

/// The in-memory network refuses nothing, so this test needs real sockets.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn seeds_that_refuse_the_connection_are_not_waited_for() {
    let bind = || std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let seeds = [(); 5].map(|()| bind()).map(|socket| socket.local_addr().unwrap());
    let start = |addr| {
        let cookie = Cookie::new(&b"of a test"[..]).unwrap();
        let node = MeshBuilder::new("pod").realm("refused").cookie(cookie).local_discovery(false);
        let node = node.listen(addr).join_timeout(TEST_TIMEOUT);
        seeds.iter().fold(node, |node, seed| node.seed(seed.to_string())).start()
    };
    let (first, second) = tokio::try_join!(start(seeds[0]), start(seeds[1])).unwrap();
    assert!([first, second].iter().all(|node| node.has_joined() && !node.is_isolated()));
}
