//! Runs the copy of the folder `pubsub` that was compiled outside of nebula.

#![expect(deprecated, reason = "the methods of `Node` call the folder inside of nebula")]

use nebula::testing::TestRealm;
use outside::pubsub::{self, Event, EventInfo, NoKey};
use serde::{Deserialize, Serialize};

#[derive(Deserialize, Serialize)]
struct Tick(u64);

impl Event for Tick {
    const INFO: EventInfo = EventInfo::new("Tick", 1);
    type Key = NoKey;

    fn key(&self) -> &NoKey {
        &NoKey
    }
}

#[tokio::test]
async fn events_travel_between_nodes_when_compiled_outside_of_nebula() {
    let realm = TestRealm::new();
    let publisher = realm.node("a").start().await.unwrap();
    let subscriber = realm.node("b").start().await.unwrap();
    let mut ticks = pubsub::subscribe::<Tick>(&subscriber).await.unwrap();
    pubsub::publish(&publisher, Tick(7)).at_least(1).await.unwrap();
    assert_eq!(ticks.next().await.unwrap().unwrap().0, 7);
    publisher.shutdown().await.unwrap();
    subscriber.shutdown().await.unwrap();
}
