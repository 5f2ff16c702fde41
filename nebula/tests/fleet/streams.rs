//! Streams through a hub: more than the default limit, and while the hub drains or stops.

use futures_util::StreamExt as _;
use nebula::Service;
use nebula::prelude::*;
use tokio::time::{Instant, sleep};

use crate::fleet::fixture::{Fleet, SECOND, limits};

/// The default is 512, plus 64 for methods that have few.
const STREAMS: usize = 1000;

#[service(leaves, max_concurrent = 2048)]
trait Sensor {
    #[api]
    async fn readings(&self) -> impl Stream<Item = u8>;
}

#[service(global, max_concurrent = 2048)]
trait Prices {
    #[api]
    async fn changes(&self) -> impl Stream<Item = u8>;
}

struct Source;
struct Shop;

fn one_item_and_no_end() -> impl Stream<Item = u8> {
    nebula::stream::iter([1]).chain(futures_util::stream::pending())
}

impl Sensor for Source {
    async fn readings(&self) -> impl Stream<Item = u8> {
        one_item_and_no_end()
    }
}

impl Prices for Shop {
    async fn changes(&self) -> impl Stream<Item = u8> {
        one_item_and_no_end()
    }
}

#[tokio::test(start_paused = true)]
async fn declared_streams_pass_a_hub_in_both_directions() {
    let mut fleet = Fleet::new(1);
    // This quota also limits a leaf's calls in flight.
    fleet.add_hub(|hub| hub.limits(limits(|it| it.leaf_calls_per_second = 2048))).await;
    let (web, _) = fleet.start(0, 1).await;
    let leaf = fleet.leaves[0].clone();
    leaf.serve(Source).await.unwrap();
    web.serve(Service::new(Shop).open_to_leaves()).await.unwrap();
    fleet.cluster.settle().await;

    let (sensor, prices) = (SensorClient::new(&web), PricesClient::new(&leaf));
    let mut open = Vec::new();
    for _ in 0..STREAMS {
        open.push(sensor.readings().await.unwrap());
        open.push(prices.changes().await.unwrap());
    }
    for stream in &mut open {
        assert_eq!(stream.next().await, Some(Ok(1)));
    }
}

#[tokio::test(start_paused = true)]
async fn stopping_hub_waits_for_an_idle_stream() {
    let mut fleet = Fleet::new(1);
    let (_web, till) = fleet.start(1, 1).await;
    let mut silence = till.silence().await.unwrap();
    let read = async move {
        tokio::select! {
            item = silence.next() => panic!("the stream has ended with {item:?}"),
            () = sleep(SECOND * 19 / 2) => {}
        }
    };

    let (stopped, ()) = tokio::join!(fleet.cluster.shutdown(&fleet.hubs[0]), read);
    stopped.unwrap();
}

#[tokio::test(start_paused = true)]
async fn hub_with_an_endless_stream_is_not_drained_and_reports_its_abort() {
    let mut fleet = Fleet::new(1);
    let (web, till) = fleet.start(2, 1).await;
    let hub = fleet.hub_of(&fleet.leaves[0]);
    let mut silence = till.silence().await.unwrap();

    let busy = web.cluster().drain(hub.id(), 20 * SECOND).await.unwrap();
    assert_eq!(busy, ["nebula.hub"]);

    let began = Instant::now();
    let error = fleet.cluster.shutdown(&hub).await.unwrap_err().to_string();
    assert!(error.contains("aborted streams that the hub forwards: 1;"), "{error}");
    assert!(began.elapsed() >= 10 * SECOND);
    assert!(silence.next().await.unwrap().is_err());
}
