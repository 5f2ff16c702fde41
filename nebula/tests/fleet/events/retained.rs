//! The retained events of a hub equal those of their publishers.

use nebula::Node;
use nebula::testing::TestNode;

use super::*;

#[event(to_leaves, keep_last)]
#[derive(Deserialize, Serialize)]
struct Banner(u64);

impl Numbered for Banner {
    fn number(&self) -> u64 {
        self.0
    }
}

async fn retained<E: Numbered>(node: &Node) -> Vec<Result<u64, u64>> {
    drain(&mut node.subscribe::<E>().await.unwrap()).await
}

/// Replaces the only hub by one that has nothing but what the running publishers send it.
async fn crash_hub(fleet: &mut Fleet) {
    fleet.cluster.kill(&fleet.hubs[0]);
    fleet.hubs[0] = fleet.cluster.restart_as_new(&fleet.hubs[0]).await;
    sleep(15 * SECOND).await;
}

async fn start_publishers(fleet: &mut Fleet) -> [TestNode; 2] {
    let (first, _) = fleet.start(1, 0).await;
    let second = fleet.node("member", "second", "ops").start().await;
    fleet.cluster.settle().await;
    [first, second]
}

#[tokio::test(start_paused = true)]
async fn replayed_history_retains_no_replaced_event() {
    let mut fleet = Fleet::new(1);
    let [first, second] = start_publishers(&mut fleet).await;
    for (key, number) in [("tea", 1), ("milk", 2), ("tea", 3), ("rice", 4)] {
        first.publish(Config(format!("till-0/{key}"), number)).await.unwrap();
    }
    first.publish(Banner(1)).await.unwrap();
    sleep(SECOND).await;
    for key in ["tea", "rice"] {
        second.publish(Config(format!("till-0/{key}"), 5)).await.unwrap();
    }
    second.publish(Banner(2)).await.unwrap();
    sleep(SECOND).await;
    first.publish(Config("till-0/rice".into(), 6)).await.unwrap();
    fleet.cluster.shutdown(&second).await.unwrap();

    // The leaf's hub gets the history from a hub that has replayed it.
    crash_hub(&mut fleet).await;
    let (old, hub) = (fleet.hubs.remove(0), fleet.node("member", "successor", "nebula.hub"));
    fleet.hubs.push(hub.start().await);
    fleet.cluster.shutdown(&old).await.unwrap();
    fleet.add_leaf().await;

    for node in [&first, &fleet.leaves[0]] {
        assert_eq!(retained::<Config>(node).await, [Ok(2), Ok(6)], "{}", node.name());
        assert_eq!(retained::<Banner>(node).await, [], "{}", node.name());
    }
}

#[tokio::test(start_paused = true)]
async fn hub_drops_its_older_value_if_the_history_that_it_lacks_was_replaced() {
    let mut fleet = Fleet::new(1);
    let [first, second] = start_publishers(&mut fleet).await;
    first.publish(Banner(1)).await.unwrap();
    sleep(SECOND).await;
    fleet.cluster.partition(&[&fleet.hubs[0]], &[&first, &second]);
    sleep(20 * SECOND).await;

    first.publish(Banner(2)).await.unwrap();
    second.publish(Banner(3)).await.unwrap();
    sleep(SECOND).await;
    fleet.cluster.kill(&second);
    fleet.cluster.heal();
    fleet.cluster.settle().await;

    fleet.add_leaf().await;
    assert_eq!(retained::<Banner>(&fleet.leaves[0]).await, []);
}

#[tokio::test(start_paused = true)]
async fn values_that_members_do_not_get_are_shared_and_replaced_like_the_others() {
    const KEYS: u64 = 1500;
    let mut fleet = Fleet::new(1);
    let [first, second] = start_publishers(&mut fleet).await;
    fleet.cluster.everywhere().delay(ms(1));
    let padding = "x".repeat(500);
    for (node, changed) in [(&first, 0), (&second, 1)] {
        for index in 0..KEYS {
            // Each leaf has ten keys, of which the second publisher changes the first.
            let key = format!("till-{}/{index}{padding}", index % 150);
            let number = if index < 150 { changed } else { index };
            node.publish(Config(key, number)).await.unwrap();
        }
        sleep(SECOND).await;
    }
    let equal = Vec::from_iter((150..KEYS).step_by(150).map(Ok));

    fleet.add_leaf().await;
    crash_hub(&mut fleet).await;
    within(60 * SECOND, || fleet.hubs[0].mesh().leaf_count().0 == 1).await;
    assert_eq!(retained::<Config>(&fleet.leaves[0]).await, [&[Ok(1)], &equal[..]].concat());

    fleet.cluster.shutdown(&second).await.unwrap();
    crash_hub(&mut fleet).await;
    within(60 * SECOND, || fleet.hubs[0].mesh().leaf_count().0 == 1).await;
    assert_eq!(retained::<Config>(&fleet.leaves[0]).await, equal);
}
