//! Calls and events between members and leaves. The binary `stores` has tokens and a change of hub.

use futures_util::StreamExt as _;
use nebula::call::RollingError;
use nebula::dht::DhtError;
use nebula::nodes::node;
use nebula::prelude::*;
use nebula::pubsub::Received;
use nebula::testing::{Cluster, TestNode, run};
use nebula::{Selector, Service};
use released_93d7a749::{Device, Price, Shelf, Sold, StockClient, TillClient, next, price, sorted};
use serde_json::json;

/// Starts a hub, a member and three tills, of which the first two have the tag `eu`.
async fn start(cluster: &mut Cluster) -> (TestNode, Vec<TestNode>) {
    cluster.node("hub-1").tag("nebula.hub").start().await;
    let stock = Service::new(Shelf(Some(7))).open_to_leaves();
    let db = cluster.node("db-1").tag("db").start().await;
    db.serve(stock).await.unwrap();
    let mut tills = Vec::new();
    for (number, tag) in [(1, "eu"), (2, "eu"), (3, "us")] {
        let till = cluster.node(format!("till-{number}")).tag(tag).serve(Device(number));
        tills.push(till.start().await);
    }
    cluster.settle().await;
    (db, tills)
}

#[test]
fn member_lists_and_calls_leaves() {
    run(1, async |mut cluster| {
        let (db, tills) = start(&mut cluster).await;
        let leaves = db.cluster().leaves(sel!(&us)).await.unwrap();
        let [leaf] = &leaves.attached[..] else { panic!("{leaves:?}") };
        assert_eq!((leaf.id, &*leaf.name, &*leaf.hub.name), (tills[2].id(), "till-3", "hub-1"));
        assert!(leaf.tags.contains("us") && leaf.services.contains_key("Till"));
        assert!(leaves.missing_hubs.is_empty() && db.nodes().by_name("till-3").is_none());

        let till = TillClient::new(&db);
        assert_eq!(till.caller().on(node("till-2")).await.unwrap(), "db-1");
        assert_eq!(till.number().to(tills[0].id()).await, Ok(1));
        assert_eq!(sorted(till.number().on(sel!(&eu)).all().await.unwrap().ok()), [&1, &2]);
        let receipts = till.receipts(2).on(node("till-1")).await.unwrap();
        assert_eq!(receipts.collect::<Vec<_>>().await, [Ok(0), Ok(1)]);
        let raw = db.call_raw("Till", "number", json!([])).leaves().idempotent();
        assert_eq!(raw.among(["till-3"]).await, Ok(json!(3)));

        let replies = till.number().among(["till-1", "till-9"]).all().await.unwrap();
        let offline = replies.get("till-9").unwrap().result.as_ref().unwrap_err();
        assert!(offline.executed() == Executed::No && !replies.is_complete());

        let Err(RollingError::Stopped(replies)) = till.update(2).all().rolling(1).await else {
            panic!("the rollout did not stop");
        };
        assert_eq!(replies.ok().count(), 1);
    });
}

#[test]
fn leaf_calls_through_its_hub() {
    run(1, async |mut cluster| {
        start(&mut cluster).await;
        let sensor = cluster.node("sensor").with(|node| node.via_hub(true)).start().await;
        cluster.settle().await;
        assert_eq!(StockClient::new(&sensor).count().await, Ok(Some(7)));
        assert_eq!(sensor.dht().lookup("file/7").await, Err(DhtError::Leaf));
        assert!(sensor.cluster().leaves(Selector::any()).await.is_err());
    });
}

#[test]
fn events_reach_leaves_and_come_from_them() {
    run(1, async |mut cluster| {
        let (db, tills) = start(&mut cluster).await;
        db.publish(price("tea.green", 250)).await.unwrap();
        let mut prices = tills[0].subscribe::<Price>().matching("tea.*").await.unwrap();
        assert_eq!(next(&mut prices).await.cents, 250);
        db.publish(price("coffee", 300)).await.unwrap();
        db.publish(price("tea.black", 200)).await.unwrap();
        assert_eq!(next(&mut prices).await.product, "tea.black");

        let mut sales = db.subscribe::<Sold>().await.unwrap();
        let sold = |till: &str| Sold { till: till.into(), cents: 250 };
        assert!(tills[0].publish(sold("till-2")).await.is_err());
        tills[0].publish(sold("till-1/drawer")).acknowledged().await.unwrap();
        let sale = next(&mut sales).await;
        assert_eq!((&*sale.till, Received::publisher(&sale).id), ("till-1/drawer", tills[0].id()));
    });
}
