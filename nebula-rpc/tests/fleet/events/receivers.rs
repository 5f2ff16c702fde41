//! Who has the events of leaves, and which leaves get those of members.

use nebula::sel;

use super::*;

#[tokio::test(start_paused = true)]
async fn leaf_can_require_a_group_whatever_else_subscribes() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let _sales = web.subscribe::<Sold>().await.unwrap();
    let publish = || fleet.leaves[0].publish(Sold("till-0".into(), 1)).acknowledged_by("billing");
    assert_error(publish().await, "billing");
    web.subscribe::<Sold>().group("billing").each(async |_| ()).await.unwrap();
    publish().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn group_behind_a_partition_loses_nothing_although_the_hub_sees_other_members() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let bystander = fleet.node("member", "bystander", "ops").start().await;
    let handled = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&handled);
    let worker = web.subscribe::<Reading>().group("database").each(move |reading| {
        log.lock().unwrap().push(reading.1);
        async {}
    });
    worker.await.unwrap();
    fleet.cluster.partition(&[&web], &[&fleet.hubs[0], &bystander]);
    for number in 0..4 {
        fleet.leaves[0].publish(Reading(String::new(), number)).await.unwrap();
        sleep(25 * SECOND).await;
    }
    fleet.cluster.heal();
    within(120 * SECOND, || (0..4).all(|it| handled.lock().unwrap().contains(&it))).await;
}

#[tokio::test(start_paused = true)]
async fn members_list_the_leaves_that_subscribe() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(2, 2).await;
    let prices = fleet.leaves[0].subscribe::<Price>().key("tea").await.unwrap();
    let _configs = fleet.leaves[1].subscribe::<Config>().await.unwrap();
    let list = async |node: &nebula::Node| {
        let leaves = node.cluster().leaf_subscribers::<Price>(sel!(!&ops)).await.unwrap();
        assert!(leaves.missing_hubs.is_empty());
        Vec::from_iter(leaves.attached.into_iter().map(|leaf| leaf.name))
    };
    assert_eq!(list(&web).await, ["till-0"]);
    assert_eq!(list(&fleet.hub_of(&fleet.leaves[0])).await, ["till-0"]);
    drop(prices);
    sleep(SECOND).await;
    assert!(list(&web).await.is_empty());
}
