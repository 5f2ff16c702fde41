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
