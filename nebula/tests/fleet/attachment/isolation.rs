//! A hub without its cluster keeps only the leaves that find no other.

use macula::IncidentKind;
use tokio::time::sleep;

use crate::fleet::fixture::*;

#[tokio::test(start_paused = true)]
async fn leaves_move_to_the_side_of_a_partition_that_has_more_members() {
    let mut fleet = Fleet::new(1);
    fleet.start(2, 3).await;
    fleet.add_hub(|hub| hub).await;
    let api = fleet.node("member", "api", "ops").start().await;
    let db = fleet.node("member", "db", "ops").start().await;
    // The leaves learn of the third hub.
    sleep(21 * SECOND).await;
    let far = [&fleet.hubs[2], &api, &db].map(|it| it.local_addr());
    for near in api.nodes().iter().filter_map(|it| it.addr()).filter(|it| !far.contains(it)) {
        far.iter().for_each(|far| fleet.cluster.network().partition(near, *far));
    }
    within(60 * SECOND, || fleet.counts() == [0, 0, 3]).await;
    assert_eq!(TillClient::new(&api).name().all().await.unwrap().ok().count(), 3);
}

#[tokio::test(start_paused = true)]
async fn hub_that_has_not_joined_sends_its_leaves_elsewhere() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 1).await;
    fleet.cluster.partition(&[&fleet.hubs[1]], &[&fleet.hubs[0], &web]);
    fleet.hubs[1] = fleet.cluster.restart_as_new(&fleet.hubs[1]).await;
    fleet.hubs[0].mesh().redirect_leaves(SECOND);
    within(60 * SECOND, || fleet.counts() == [0, 1]).await;
    fleet.hubs[0].mesh().accept_leaves();
    within(40 * SECOND, || fleet.counts() == [1, 0]).await;
    till.name().await.unwrap();
    // The move proves that the fleet has another hub.
    sleep(45 * SECOND).await;
    let leaves = fleet.hubs[1].cluster().leaves(nebula::Selector::any()).await.unwrap();
    assert!(leaves.missing_hubs["hub-1"].contains("has not found its cluster"));
}

#[tokio::test(start_paused = true)]
async fn only_hub_with_a_retired_seed_is_incomplete() {
    let mut fleet = Fleet::new(1);
    let retired = fleet.cluster.node("retired").start().await;
    fleet.cluster.shutdown(&retired).await.unwrap();
    fleet.add_hub(|hub| hub.seed(retired.local_addr().to_string())).await;
    fleet.add_leaf().await;
    for _ in 0..2 {
        sleep(70 * SECOND).await;
        let mesh = fleet.hubs[0].mesh();
        assert!(!mesh.has_joined() || mesh.is_provisional());
        let tool = fleet.cluster.node(format!("tool-{}", mesh.id()));
        let tool = tool.with(|it| it.hidden(true)).start().await;
        for caller in [&fleet.hubs[0], &tool] {
            let replies = TillClient::new(caller).name().all().await.unwrap();
            assert_eq!(replies.missing(), ["hub-0 (the rest of its cluster)"]);
        }
        fleet.cluster.kill(&tool);
        fleet.hubs[0] = fleet.cluster.restart_as_new(&fleet.hubs[0]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn fleet_is_incomplete_at_a_hub_that_has_not_joined() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub).await;
    fleet.add_hub(|hub| hub).await;
    let (web, _) = fleet.start(0, 1).await;
    fleet.cluster.partition(&[&fleet.hubs[1]], &[&fleet.hubs[0], &web]);
    fleet.hubs[1] = fleet.cluster.restart_as_new(&fleet.hubs[1]).await;
    fleet.hubs[0].mesh().redirect_leaves(SECOND);
    within(60 * SECOND, || fleet.counts() == [0, 1]).await;
    // The result is incomplete for another reason while the hub is new.
    sleep(60 * SECOND).await;
    let till = TillClient::new(&fleet.hubs[1]);
    let replies = till.name().all().await.unwrap();
    assert_eq!(replies.ok().count(), 1);
    assert_eq!(replies.missing(), ["hub-1 (the rest of its cluster)"]);
    let leaves = fleet.hubs[1].cluster().leaves(nebula::Selector::any()).await.unwrap();
    assert_eq!(Vec::from_iter(leaves.missing_hubs.keys()), ["hub-1"]);

    fleet.cluster.heal();
    sleep(180 * SECOND).await;
    assert!(till.name().all().await.unwrap().is_complete());
}

#[tokio::test(start_paused = true)]
async fn only_survivor_takes_new_leaves_and_says_that_it_is_isolated() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 0).await;
    fleet.cluster.kill(&web);
    fleet.cluster.kill(&fleet.hubs[1]);
    sleep(20 * SECOND).await;
    fleet.add_leaf().await;
    let till = TillClient::new(&fleet.hubs[0]);
    let mut dials = Vec::new();
    for _ in 0..20 {
        till.name().await.unwrap();
        dials.push(fleet.leaves[0].mesh().traffic().dials);
        sleep(5 * SECOND).await;
    }
    assert!(dials[0] < dials[13] && dials[13] == dials[19], "the search must end: {dials:?}");
    assert!(fleet.hubs[0].mesh().incidents().iter().any(|it| it.kind == IncidentKind::HubIsolated));
}
