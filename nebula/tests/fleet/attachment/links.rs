//! Leaves on slow links, and behind a load balancer.

use nebula::testing::{TestNode, ms};
use serde::{Deserialize, Serialize};
use test_support::by_profile;
use tokio::time::{sleep, timeout};

use crate::fleet::fixture::*;

fn slow_down(fleet: &Fleet, leaf: &TestNode) {
    fleet.cluster.around(leaf).delay(ms(1500)).bandwidth(2000);
}

#[tokio::test(start_paused = true)]
async fn leaf_on_a_slow_link_attaches_and_stays_callable() {
    for (mut fleet, is_udp_blocked) in
        [(Fleet::new(1), false), (Fleet::certified(1), false), (Fleet::certified(1), true)]
    {
        fleet.add_hub(|hub| hub.tcp_fallback(true)).await;
        let leaf = fleet.node("leaf", "till", "eu").with(|it| it.tcp_fallback(true));
        fleet.leaves.push(leaf.serve(Device::default()).start().await);
        slow_down(&fleet, &fleet.leaves[0]);
        if is_udp_blocked {
            fleet.cluster.network().block_udp(fleet.leaves[0].local_addr());
        }
        let leaf = fleet.cluster.restart_as_new(&fleet.leaves[0]).await;
        within(90 * SECOND, || leaf.mesh().hub().is_some()).await;
        sleep(30 * SECOND).await;
        let dials = leaf.mesh().traffic().dials;
        for pause in [0, 0, 1, 5, 25, 45].repeat(by_profile(1, 1, 5)) {
            sleep(pause * SECOND).await;
            TillClient::new(&fleet.hubs[0]).name().await.unwrap();
        }
        assert_eq!(leaf.mesh().traffic().dials, dials);
    }
}

#[tokio::test(start_paused = true)]
async fn large_event_crosses_a_slow_link_in_both_directions() {
    #[nebula::event(to_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Catalog(String);

    #[nebula::event(from_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Journal(String);

    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub).await;
    fleet.add_leaf().await;
    let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[0]);
    let mut catalogs = leaf.subscribe::<Catalog>().await.unwrap();
    let mut journals = hub.subscribe::<Journal>().await.unwrap();
    fleet.cluster.around(leaf).delay(ms(200)).bandwidth(2000);
    hub.publish(Catalog("x".repeat(200_000))).await.unwrap();
    timeout(240 * SECOND, catalogs.next()).await.unwrap().unwrap().unwrap();
    leaf.publish(Journal("x".repeat(200_000))).await.unwrap();
    timeout(240 * SECOND, journals.next()).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn leaf_whose_link_has_become_slow_fails_over_and_remembers_that() {
    let mut fleet = Fleet::new(1);
    fleet.start(2, 1).await;
    let leaf = &fleet.leaves[0];
    let first = fleet.hub_of(leaf);
    slow_down(&fleet, leaf);
    fleet.cluster.partition(&[leaf], &[&first]);
    within(180 * SECOND, || leaf.mesh().hub().is_some_and(|it| it != first.id())).await;

    fleet.cluster.heal();
    sleep(10 * SECOND).await;
    let dials = leaf.mesh().traffic().dials;
    fleet.hub_of(leaf).mesh().redirect_leaves(SECOND);
    within(60 * SECOND, || leaf.mesh().hub() == Some(first.id())).await;
    // The other seed is no hub.
    assert!(leaf.mesh().traffic().dials - dials <= 2);
}

#[tokio::test(start_paused = true)]
async fn only_reachable_address_is_not_tried_after_all_others() {
    let mut fleet = Fleet::new(1);
    for _ in 0..5 {
        fleet.add_hub(|hub| hub).await;
    }
    fleet.cluster.settle().await;
    fleet.add_leaf().await;
    let leaf = &fleet.leaves[0];
    let hub = fleet.hub_of(leaf);
    let private = Vec::from_iter(fleet.hubs.iter().filter(|it| it.id() != hub.id()));
    fleet.cluster.partition(&[leaf], &private);
    sleep(SECOND).await;
    let serial = || hub.mesh().leaf(&leaf.id()).map(|it| it.serial);
    let before = serial();
    let dials = leaf.mesh().traffic().dials;
    fleet.cluster.network().black_hole_connections(leaf.local_addr());
    within(30 * SECOND, || leaf.mesh().traffic().dials > dials).await;
    within(5 * SECOND, || serial() > before).await;
}
