//! Devices that share an identity key.

use super::*;

#[tokio::test(start_paused = true)]
async fn busy_clones_on_one_hub_lose_nothing_in_either_direction() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 0).await;
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    sleep(6 * SECOND).await;
    let dir = tempfile::tempdir().unwrap();
    let original = fleet.start_clone(&dir, 0, 0).await;
    let mut prices = vec![original.subscribe::<Price>().await.unwrap()];
    let clone = fleet.start_clone(&dir, 1, 0).await;
    // The last is made on a replaced connection, for a slot that the clone uses.
    for device in [&clone, &clone, &original] {
        prices.push(device.subscribe::<Price>().await.unwrap());
    }
    let read = async {
        for number in 0..10 {
            web.publish(Price("tea".into(), number)).await.unwrap();
            sleep(SECOND).await;
        }
        sleep(25 * SECOND).await;
        futures_util::future::join_all(prices.iter_mut().map(drain)).await
    };
    let sell = async {
        for number in 0..90 {
            let device = [&original, &clone][number as usize % 2];
            device.publish(Sold("till".into(), number)).await.unwrap();
            sleep(ms(500)).await;
        }
    };
    let (prices, ()) = tokio::join!(read, sell);
    let mut sales = drain(&mut sales).await;
    sales.sort_unstable();
    let numbers = |count| Vec::from_iter((0..count).map(Ok));
    assert_eq!((prices, sales), (vec![numbers(10); 4], numbers(90)));
}

#[tokio::test(start_paused = true)]
async fn attachments_shorter_than_the_wait_for_history_do_not_starve_a_subscription() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    let mut prices = fleet.leaves[0].subscribe::<Price>().await.unwrap();
    web.publish(Price("tea".into(), 0)).await.unwrap();
    assert_eq!(drain(&mut prices).await, [Ok(0)]);
    fleet.cluster.kill(&web);
    let hub = fleet.cluster.restart_as_new(&fleet.hubs[0]).await;
    let web = fleet.cluster.restart_as_new(&web).await;
    web.publish(Price("tea".into(), 1)).await.unwrap();
    let mut received = Vec::new();
    for _ in 0..20 {
        // A clone has the same effect when it takes its turn.
        hub.mesh().redirect_leaves(ms(0));
        hub.mesh().accept_leaves();
        received.extend(drain(&mut prices).await);
    }
    assert_eq!(received, [Err(1), Ok(1)]);
}
