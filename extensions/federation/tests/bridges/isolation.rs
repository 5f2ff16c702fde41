//! A heavy or stalled user of a bridge beside a healthy one in the same cluster.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt as _;
use nebula::extend::events::{FeedItem, event_feed};
use nebula::prelude::*;
use nebula::{event, stream};
use nebula_federation::{Bridge, Quota};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::fixture::{OUTER, SECOND, World, offered};

const RATE: usize = 100_000;
const FEED_BURST: usize = 130;

#[service(global)]
trait Files {
    #[api]
    async fn ping(&self);
    #[api]
    async fn hang(&self);
    #[api]
    async fn read(&self, length: usize) -> Bytes;
    #[api]
    async fn download(&self, length: usize) -> impl Stream<Item = Bytes>;
    #[api]
    async fn upload(&self, chunks: Incoming<Bytes>);
}

struct Disk;

impl Files for Disk {
    async fn ping(&self) {}

    async fn hang(&self) {
        std::future::pending().await
    }

    async fn read(&self, length: usize) -> Bytes {
        vec![0; length].into()
    }

    async fn download(&self, length: usize) -> impl Stream<Item = Bytes> {
        chunks(length)
    }

    async fn upload(&self, chunks: Incoming<Bytes>) {
        chunks.count().await;
    }
}

fn chunks(length: usize) -> impl Stream<Item = Bytes> {
    stream::iter(std::iter::repeat(Bytes::from(vec![0; length])))
}

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Scan(Bytes);

#[event]
#[derive(Debug, Deserialize, Serialize)]
struct Alarm(u32);

#[event(key = camera)]
#[derive(Debug, Deserialize, Serialize)]
struct Frame {
    camera: u32,
    pixels: Bytes,
}

/// Returns a node that serves and publishes, and a node of the importing cluster.
async fn start(world: &mut World, quota: Quota) -> (Node, Node) {
    start_with(world, quota, true).await
}

async fn start_with(world: &mut World, quota: Quota, is_protected: bool) -> (Node, Node) {
    let office = world.node("hq", "office").serve(Disk).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let mut bridge = |cluster| {
        let inner = world.node(cluster, cluster).overload_protection(is_protected);
        Bridge::builder(cluster, inner, world.node(OUTER, cluster))
    };
    let hq = bridge("hq").export(["Files"]).export_events(["Scan", "Alarm", "Frame"]);
    hq.quota(quota).start().await.unwrap();
    let shop = bridge("shop").import(["Files@hq"]);
    shop.import_events(["Scan@hq", "Alarm@hq", "Frame@hq"]).start().await.unwrap();
    offered(&till, "Files@hq", 1).await;
    sleep(5 * SECOND).await;
    (office, till)
}

fn small_quota() -> Quota {
    let mut quota = Quota::default();
    quota.calls = 32;
    quota.bytes_per_second = RATE as u64;
    quota
}

async fn publish_scans(office: &Node, count: usize) {
    for scan in std::iter::repeat_n(Bytes::from(vec![0; 100_000]), count) {
        office.publish(Scan(scan)).wait().await.unwrap();
    }
}

/// Asserts that calls and events are not delayed while `heavy` runs, or after it.
async fn assert_unaffected_by(heavy: impl AsyncFnOnce(&Node, &FilesClient)) {
    let (office, till) = start(&mut World::new(), small_quota()).await;
    let files = FilesClient::new(&till);
    let mut alarms = till.subscribe::<Alarm>().await.unwrap();
    let healthy = async {
        for number in 0..10 {
            sleep(SECOND / 2).await;
            files.ping().timeout(SECOND / 10).await.unwrap();
            office.publish(Alarm(number)).await.unwrap();
            let alarm = timeout(SECOND / 10, alarms.next()).await.expect("the event is late");
            assert_eq!(alarm.unwrap().unwrap().0, number);
        }
    };
    let _ = tokio::join!(timeout(6 * SECOND, heavy(&office, &files)), healthy);
}

#[tokio::test(start_paused = true)]
async fn streams_leave_bandwidth_for_calls_and_events() {
    assert_unaffected_by(async |_, files| {
        files.download(64_000).await.unwrap().count().await;
    })
    .await;
    assert_unaffected_by(async |_, files| files.upload(chunks(64_000)).await.unwrap()).await;
}

#[tokio::test(start_paused = true)]
async fn large_reply_gets_only_its_own_method_rejected() {
    assert_unaffected_by(async |_, files| {
        files.read(10 * RATE).await.unwrap();
        assert_matches!(files.read(1).await, Err(CallError::Overloaded { .. }));
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backlog_of_one_event_leaves_bandwidth_for_calls_and_other_events() {
    assert_unaffected_by(async |office, _| publish_scans(office, 10).await).await;
}

#[tokio::test(start_paused = true)]
async fn hung_method_leaves_slots_for_other_methods_and_events() {
    assert_unaffected_by(async |_, files| {
        let mut calls = JoinSet::new();
        for files in std::iter::repeat_n(files.clone(), 100) {
            calls.spawn(async move { files.hang().await });
            sleep(SECOND / 100).await;
        }
        calls.join_all().await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn hung_method_leaves_slots_of_its_caller_for_other_methods() {
    let mut world = World::new();
    let _office = world.node("hq", "office").serve(Disk).start().await.unwrap();
    let till = world.start("shop", "till").await;
    let _hq = world.bridge("hq", "hq").export(["Files"]).start().await.unwrap();
    let mut limits = macula::Limits::default();
    limits.max_calls_per_peer = 64;
    let inner = world.node("shop", "shop").limits(limits);
    let shop = Bridge::builder("shop", inner, world.node(OUTER, "shop"));
    let _shop = shop.import(["Files@hq"]).start().await.unwrap();
    offered(&till, "Files@hq", 1).await;

    let files = FilesClient::new(&till);
    for files in vec![files.clone(); 70] {
        tokio::spawn(async move { files.hang().timeout(60 * SECOND).await });
    }
    sleep(2 * SECOND).await;
    let result = files.hang().await;
    assert_matches!(result, Err(CallError::Overloaded { .. }));
    files.ping().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn downloads_and_calls_share_the_quota_without_exceeding_it() {
    let (_office, till) = start(&mut World::new(), small_quota()).await;
    let files = FilesClient::new(&till);
    let end = Instant::now() + 30 * SECOND;
    let download = async |delay| {
        sleep(delay).await;
        let chunks = files.download(10_000).await.unwrap();
        10_000 * chunks.take_until(tokio::time::sleep_until(end)).count().await
    };
    let calls = async {
        let mut bytes = 0;
        while Instant::now() < end {
            bytes += files.read(RATE / 2).await.map_or(0, |reply| reply.len());
            sleep(SECOND / 4).await;
        }
        bytes
    };
    let (first, second, called) = tokio::join!(download(SECOND), download(5 * SECOND), calls);
    let shares = [first, second, called].map(|bytes| bytes / RATE);
    assert!(shares[0] >= 4 && shares[1] >= 4 && shares[2] >= 13, "{shares:?}");
    assert!(first + second + called <= 35 * RATE, "{shares:?}");
}

/// Reads a burst that overflows the queue of a node, but not the exporter's log.
async fn assert_burst_arrives(office: &Node, till: &Node, interval: Duration) {
    const EVENTS: u32 = 100;
    let mut scans = till.subscribe::<Scan>().buffer(2).lossless().await.unwrap();
    sleep(SECOND).await;
    let read = async {
        for _ in 0..EVENTS {
            scans.next().await.unwrap().unwrap();
            sleep(interval).await;
        }
    };
    let read = timeout(EVENTS * interval + 4 * SECOND, read);
    tokio::join!(read, publish_scans(office, EVENTS as usize)).0.expect("the events are late");
}

/// The subscriber and its neighbour each take this long per event.
async fn assert_burst_arrives_beside(own: Duration, other: Duration) {
    let mut world = World::new();
    let (office, till) = start(&mut world, Quota::default()).await;
    let neighbour = world.start("shop", "neighbour").await;
    let mut scans = neighbour.subscribe::<Scan>().buffer(2).lossless().await.unwrap();
    tokio::spawn(async move {
        while scans.next().await.is_some() {
            sleep(other).await;
        }
    });
    assert_burst_arrives(&office, &till, own).await;
}

#[tokio::test(start_paused = true)]
async fn subscriber_gets_every_event_beside_a_stalled_one() {
    assert_burst_arrives_beside(SECOND / 50, Duration::MAX).await;
}

#[tokio::test(start_paused = true)]
#[ignore = "nightly: many megabytes of events"]
async fn nightly_fastest_subscriber_gets_every_event_at_any_speed() {
    assert_burst_arrives_beside(SECOND / 50, SECOND).await;
    assert_burst_arrives_beside(SECOND / 2, Duration::MAX).await;
    assert_burst_arrives_beside(SECOND / 2, SECOND / 2).await;
}

#[tokio::test(start_paused = true)]
async fn subscriber_gets_every_event_beside_a_hung_queue_group() {
    let mut world = World::new();
    let (office, till) = start(&mut world, Quota::default()).await;
    let worker = world.start("shop", "worker").await;
    worker
        .subscribe::<Scan>()
        .group("archive")
        .each(|_| std::future::pending::<()>())
        .await
        .unwrap();
    assert_burst_arrives(&office, &till, SECOND / 50).await;
}

/// Publishes a burst that overflows the queue of a group, whose worker takes `work_time` per event,
/// and waits until a gateway's feed has it all. Returns a receiver of one item per handled event.
async fn feed_burst_beside_group(world: &mut World, work_time: Duration) -> UnboundedReceiver<()> {
    let (office, till) = start(world, Quota::default()).await;
    let (sender, handled) = unbounded_channel();
    let handle = move |_| {
        let sender = sender.clone();
        async move {
            sleep(work_time).await;
            sender.send(())
        }
    };
    till.subscribe::<Scan>().group("archive").each(handle).await.unwrap();
    let mut feed = event_feed(&till, "Scan");
    sleep(SECOND).await;

    let publish = publish_scans(&office, FEED_BURST);
    let read = async {
        let mut events = 0;
        while events < FEED_BURST {
            let items = feed.recv().await.unwrap();
            events += items.iter().filter(|item| matches!(item, FeedItem::Event { .. })).count();
        }
    };
    tokio::join!(timeout(120 * SECOND, read), publish).0.expect("the events are late");
    handled
}

#[tokio::test(start_paused = true)]
async fn feed_gets_every_event_beside_a_hung_queue_group() {
    feed_burst_beside_group(&mut World::new(), Duration::MAX).await;
}

#[tokio::test(start_paused = true)]
async fn slow_queue_group_gets_every_event_beside_a_feed() {
    let mut world = World::new();
    let handled = feed_burst_beside_group(&mut world, SECOND).await;
    sleep(120 * SECOND).await;
    assert_eq!(handled.len(), FEED_BURST);
}

#[tokio::test(start_paused = true)]
async fn subscriber_gets_every_event_beside_a_stalled_one_of_another_key() {
    let mut world = World::new();
    let (office, till) = start(&mut world, Quota::default()).await;
    let neighbour = world.start("shop", "neighbour").await;
    let _stalled = neighbour.subscribe::<Frame>().key(1_u32).buffer(2).lossless().await.unwrap();
    let mut frames = till.subscribe::<Frame>().key(2_u32).await.unwrap();
    sleep(SECOND).await;
    for _ in 0..20 {
        office.publish(Frame { camera: 1, pixels: vec![0; 500_000].into() }).await.unwrap();
        office.publish(Frame { camera: 2, pixels: Bytes::new() }).await.unwrap();
        timeout(3 * SECOND, frames.next()).await.expect("the event is late").unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn no_call_is_rejected_while_the_cluster_is_within_its_bandwidth() {
    let (_office, till) = start(&mut World::new(), small_quota()).await;
    let files = FilesClient::new(&till);
    files.upload(chunks(RATE / 5).take(1)).await.unwrap();
    files.read(RATE * 3 / 4).await.unwrap();
    files.read(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn without_overload_protection_one_method_gets_the_whole_quota() {
    let (_office, till) = start_with(&mut World::new(), small_quota(), false).await;
    let files = FilesClient::new(&till);
    let calls = std::iter::repeat_n(files.clone(), 40);
    let calls = JoinSet::from_iter(calls.map(|it| async move { it.hang().timeout(SECOND).await }));
    let results = calls.join_all().await;
    let admitted = results.iter().filter(|it| matches!(it, Err(CallError::Deadline(_))));
    assert_eq!(admitted.count(), 32 - 3, "each imported event uses a slot");

    sleep(SECOND).await;
    files.read(10 * RATE).await.unwrap();
    assert_matches!(files.ping().await, Err(CallError::Overloaded { .. }));
}

#[tokio::test(start_paused = true)]
async fn without_overload_protection_slow_subscriber_slows_down_the_import() {
    let mut world = World::new();
    let (office, till) = start_with(&mut world, Quota::default(), false).await;
    let fast = world.start("shop", "fast").await;
    let _scans = fast.subscribe::<Scan>().await.unwrap();
    assert_burst_arrives(&office, &till, SECOND / 4).await;
}

#[tokio::test(start_paused = true)]
async fn without_overload_protection_slow_group_slows_down_the_import() {
    let mut world = World::new();
    let (office, till) = start_with(&mut world, Quota::default(), false).await;
    let _scans = till.subscribe::<Scan>().await.unwrap();
    let worker = world.start("shop", "worker").await;
    let handled = Arc::new(Mutex::new(0));
    let counter = Arc::clone(&handled);
    let handle = move |_| {
        let counter = Arc::clone(&counter);
        async move {
            let mut count = counter.lock().await;
            sleep(SECOND / 6).await;
            *count += 1;
        }
    };
    worker.subscribe::<Scan>().group("archive").each(handle).await.unwrap();
    sleep(SECOND).await;
    publish_scans(&office, 100).await;
    sleep(20 * SECOND).await;
    assert_eq!(*handled.lock().await, 100);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn without_overload_protection_a_replay_to_a_hung_group_does_not_stall_the_import() {
    let mut world = World::new();
    let office = world.start("hq", "office").await;
    let worker = world.start("hq", "worker").await;
    let importer = |world: &mut World, name| {
        let inner = world.node("hq", name).overload_protection(false);
        Bridge::builder("hq", inner, world.node(OUTER, name)).import_events(["Frame@*"]).start()
    };
    let first = importer(&mut world, "hq-1").await.unwrap();
    let mut tills = Vec::new();
    for shop in ["north", "south"] {
        tills.push(world.start(shop, "till").await);
        world.bridge(shop, shop).export_events(["Frame"]).start().await.unwrap();
    }
    let hang = |_| std::future::pending::<()>();
    worker.subscribe::<Frame>().group("archive").each(hang).await.unwrap();
    let mut frames = office.subscribe::<Frame>().key(0_u32).await.unwrap();
    sleep(8 * SECOND).await;

    // The second shop keeps the group's queue full.
    let publish = async |camera: u32, count| {
        for _ in 0..count {
            let frame = Frame { camera, pixels: vec![0; 30_000].into() };
            tills[camera as usize].publish(frame).await.unwrap();
            sleep(SECOND * 3 / 10 * (camera + 1)).await;
        }
    };
    let restart = async {
        sleep(40 * SECOND).await;
        first.shutdown().await.unwrap();
        sleep(10 * SECOND).await;
        importer(&mut world, "hq-2").await.unwrap()
    };
    let receive = timeout(75 * SECOND, async {
        for _ in 0..180 {
            frames.next().await.unwrap().unwrap();
        }
    });
    tokio::join!(receive, publish(0, 180), publish(1, 90), restart).0.expect("the events are late");
}
