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

#[tokio::test(start_paused = true)]
async fn group_gets_an_interrupted_upload_exactly_once() {
    for (hubs, has_arrived, restarts) in
        [(1, false, false), (1, true, false), (1, true, true), (2, false, false), (2, true, false)]
    {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(hubs, 1).await;
        let handled = Arc::new(Mutex::new(Vec::new()));
        let log = Arc::clone(&handled);
        let worker = web.subscribe::<Sold>().group("billing").each(move |sold| {
            log.lock().unwrap().push(sold.1);
            async {}
        });
        worker.await.unwrap();
        let leaf = &fleet.leaves[0];
        let hub = &fleet.hub_of(leaf);
        let publish = |number| leaf.publish(Sold("till-0".into(), number));
        publish(0).acknowledged().await.unwrap();
        fleet.cluster.cut(hub, leaf);
        if !has_arrived {
            fleet.cluster.cut(leaf, hub);
        }
        publish(1).await.unwrap();
        within(60 * SECOND, || leaf.mesh().hub() != Some(hub.id())).await;
        assert_eq!(handled.lock().unwrap().contains(&1), has_arrived);
        if restarts {
            fleet.cluster.restart(hub).await;
        }
        if hubs == 1 {
            fleet.cluster.heal();
        }
        publish(2).acknowledged().timeout(60 * SECOND).await.unwrap();
        fleet.cluster.heal();
        sleep(3 * SECOND).await;
        assert_eq!(*handled.lock().unwrap(), [0, 1, 2], "{hubs} {has_arrived} {restarts}");
    }
}
