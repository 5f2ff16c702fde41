//! The keys of imported events, as gateways and taps see them.

use nebula::event;
use nebula::extend::NodeExt as _;
use nebula::extend::events::{Delivery, EventFeed, FeedItem, OpaqueEvents, event_feed};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World};

/// In postcard, the signed 7 equals the unsigned 14.
#[event(key = order, keep_last)]
#[derive(Debug, Deserialize, Serialize)]
struct Paid {
    cents: u32,
    order: i64,
}

async fn keys(feed: &mut EventFeed) -> Vec<String> {
    let mut keys = Vec::new();
    while let Ok(Some(items)) = timeout(SECOND, feed.recv()).await {
        for item in items {
            if let FeedItem::Event { key, .. } = item {
                keys.push(key.unwrap_or_default());
            }
        }
    }
    keys
}

#[tokio::test(start_paused = true)]
async fn imported_event_keeps_a_key_that_is_not_a_string() {
    let mut world = World::new();
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    let pay = async |order| office.publish(Paid { cents: 14, order }).await.unwrap();
    pay(-1).await;
    pay(0).await;
    world.bridge("hq", "hq-1").export_events(["Paid"]).start().await.unwrap();
    let shop = world.bridge("shop", "shop-1").import_events(["Paid@hq"]).start().await.unwrap();
    sleep(5 * SECOND).await;

    let mut feed = event_feed(&till, "Paid");
    let mut tap = till.diagnostics().watch_events("Paid", Some("7"));
    let observed = OpaqueEvents::new(&world.start("hq", "observer").await, "Paid").unwrap();
    let (sender, mut batches) = tokio::sync::mpsc::unbounded_channel();
    let _observer = observed.observe(move |batch| drop(sender.send(batch.clone()))).await.unwrap();
    assert_eq!(keys(&mut feed).await, ["-1", "0"]);
    pay(7).await;
    assert_eq!(keys(&mut feed).await, ["7"]);
    assert_eq!(timeout(SECOND, tap.next()).await.unwrap().unwrap().key, 7);

    // Subscribers compare the bytes of keys, so they get no annotation.
    let mut subscription = till.subscribe::<Paid>().key(7).await.unwrap();
    assert_eq!(timeout(SECOND, subscription.next()).await.unwrap().unwrap().unwrap().order, 7);
    let events = std::iter::from_fn(|| batches.try_recv().ok()).flat_map(|batch| batch.events);
    let plain = events.last().unwrap().without_annotation();
    assert_eq!(serde_json::to_value(&plain).unwrap()["key"], serde_json::json!([14]));

    // A gateway retains one event per key, so a key without an annotation must stay distinct.
    let imported = OpaqueEvents::new(shop.inner(), "Paid").unwrap();
    imported.republish(&plain, Delivery::New, SECOND).await.unwrap();
    assert_eq!(keys(&mut feed).await, ["[14]"]);
}
