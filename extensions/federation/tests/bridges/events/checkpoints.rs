//! The position of an import outlives the bridges that stored it, so that a loss is still counted.

use macula::directory::ServiceRecord;
use nebula::event;
use nebula::pubsub::Subscription;
use nebula_federation::Bridge;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use crate::fixture::{SECOND, World, until};

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct RefundEvent;

/// The number of events that are published while no bridge exports them.
const LOST: u64 = 3;

async fn start_exporter(world: &mut World) -> Bridge {
    world.bridge("hq", "hq").export_events(["RefundEvent"]).start().await.unwrap()
}

async fn start_importer(world: &mut World) -> Bridge {
    world.bridge("shop", "shop").import_events(["RefundEvent@*"]).start().await.unwrap()
}

/// Kills the only exporter and publishes events. Returns the only bridge with the position.
async fn start_outage(world: &mut World) -> (Subscription<RefundEvent>, Bridge) {
    let (office, till) = (world.start("hq", "office").await, world.start("shop", "till").await);
    let mut refunds = till.subscribe::<RefundEvent>().await.unwrap();
    let (exporter, importer) = (start_exporter(world).await, start_importer(world).await);
    sleep(4 * SECOND).await;
    office.publish(RefundEvent).await.unwrap();
    refunds.next().await.unwrap().unwrap();
    sleep(2 * SECOND).await;
    world.kill_bridge(&exporter);
    for _ in 0..LOST {
        office.publish(RefundEvent).await.unwrap();
    }
    sleep(20 * SECOND).await;
    (refunds, importer)
}

async fn missed(refunds: &mut Subscription<RefundEvent>) -> u64 {
    let next = timeout(60 * SECOND, refunds.next()).await.expect("the loss is not reported");
    next.unwrap().unwrap_err().count
}

#[tokio::test(start_paused = true)]
async fn position_survives_a_rolling_restart_during_an_outage() {
    for is_killed in [false, true] {
        let mut world = World::new();
        let (mut refunds, mut importer) = start_outage(&mut world).await;
        for _ in 0..3 {
            let successor = start_importer(&mut world).await;
            if is_killed {
                sleep(2 * SECOND).await;
                world.kill_bridge(&importer);
            } else {
                let record = || importer.inner().mesh().record(&successor.inner().id());
                let is_importer = |it: &ServiceRecord| it.name == "nebula.importer";
                until(|| record().is_some_and(|it| it.services.iter().any(is_importer))).await;
                importer.shutdown().await.unwrap();
            }
            importer = successor;
        }
        start_exporter(&mut world).await;
        assert_eq!(missed(&mut refunds).await, LOST, "is_killed: {is_killed}");
    }
}

#[tokio::test(start_paused = true)]
async fn position_survives_a_crash_during_the_takeover() {
    let mut world = World::new();
    let (mut refunds, first) = start_outage(&mut world).await;
    let second = start_importer(&mut world).await;
    sleep(2 * SECOND).await;
    first.shutdown().await.unwrap();
    start_exporter(&mut world).await;
    // The new reader waits 5 s for an exporter that has the lost events.
    sleep(4 * SECOND).await;
    assert!(timeout(SECOND / 10, refunds.next()).await.is_err(), "the takeover has finished");
    world.kill_bridge(&second);
    start_importer(&mut world).await;
    assert_eq!(missed(&mut refunds).await, LOST);
}
