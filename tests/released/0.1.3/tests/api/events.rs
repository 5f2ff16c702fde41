//! The additions to events and fleets. The binary `depots` has a change of hub.

use std::future::ready;
use std::io::Cursor;

use futures_util::StreamExt as _;
use nebula::Selector;
use nebula::call::rolling_upload;
use nebula::nodes::LeafEvent;
use nebula::prelude::*;
use nebula::pubsub::{PublishError, Received};
use nebula::testing::{Cluster, TestNode, run};
use released_bc74c0e6::{Device, Price, Sold, TillClient, next, price};

/// Starts a hub, a member and two tills.
async fn start_fleet(cluster: &mut Cluster) -> (TestNode, [TestNode; 2]) {
    cluster.node("hub").tag("nebula.hub").start().await;
    let web = cluster.node("web").start().await;
    let first = cluster.node("till-1").tag("eu").serve(Device).start().await;
    let second = cluster.node("till-2").tag("us").serve(Device).start().await;
    cluster.settle().await;
    (web, [first, second])
}

#[test]
fn only_the_named_group_acknowledges() {
    run(1, async |mut cluster| {
        let (web, [till, _]) = start_fleet(&mut cluster).await;
        let db = cluster.node("db").start().await;
        db.subscribe::<Sold>().group("billing").each(|_: Received<Sold>| ready(())).await.unwrap();
        cluster.settle().await;
        let sell =
            async |node: &Node, group| node.publish(Sold { order: 7 }).acknowledged_by(group).await;
        sell(&web, "billing").await.unwrap();
        sell(&till, "billing").await.unwrap();
        assert!(matches!(sell(&web, "shipping").await, Err(PublishError::NoWorker { .. })));
        assert!(matches!(sell(&till, "shipping").await, Err(PublishError::NotReceived(_))));
    });
}

#[test]
fn retained_value_outlives_the_last_publisher_of_an_equal_one() {
    run(1, async |mut cluster| {
        let (first, last) =
            (cluster.node("first").start().await, cluster.node("last").start().await);
        for node in [&first, &last] {
            node.publish(price("tea", 250)).await.unwrap();
            cluster.settle().await;
        }
        cluster.shutdown(&last).await.unwrap();
        let web = cluster.node("web").start().await;
        assert_eq!(next(&mut web.subscribe::<Price>().await.unwrap()).await.cents, 250);
    });
}

#[test]
fn member_watches_leaves_and_lists_their_subscriptions() {
    run(1, async |mut cluster| {
        let (web, tills) = start_fleet(&mut cluster).await;
        let _prices = tills[1].subscribe::<Price>().await.unwrap();
        cluster.settle().await;
        let leaves = web.cluster().leaf_subscribers::<Price>(Selector::any()).await.unwrap();
        assert!(leaves.attached.iter().map(|it| it.id).eq([tills[1].id()]));
        assert!(leaves.clones.is_empty() && leaves.missing_hubs.is_empty());

        let (id, mut changes) = (tills[0].id(), web.cluster().watch_leaves(sel!(&eu)).unwrap());
        assert!(matches!(changes.next().await, Some(LeafEvent::Up(leaf)) if leaf.id == id));
        assert!(matches!(changes.next().await, Some(LeafEvent::Complete)));
        cluster.kill(&tills[0]);
        assert!(matches!(changes.next().await, Some(LeafEvent::Down(leaf)) if leaf.id == id));
    });
}

#[test]
fn rolling_upload_gives_each_device_the_whole_stream() {
    run(1, async |mut cluster| {
        let (web, _tills) = start_fleet(&mut cluster).await;
        let tills = TillClient::new(&web);
        let image = || nebula::stream::from_reader(Cursor::new(vec![7; 100_000]));
        let replies = rolling_upload(1, || tills.install(image())).await.unwrap();
        assert!(replies.is_complete() && replies.ok().eq([&100_000; 2]));
    });
}
