//! Which subscribers receive an event, and in which order.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::extend::NodeExt as _;
use nebula::pubsub::{PublishError, Received};
use nebula::testing::{Cluster, TestRealm};

use super::{Message, Tick, is_quiet, message, next};

#[tokio::test(start_paused = true)]
async fn event_reaches_the_subscriptions_of_all_nodes_once() {
    let mut cluster = Cluster::new(1);
    let publisher = cluster.node("a").start().await;
    let others = [cluster.node("b").start().await, cluster.node("c").start().await];
    let mut subscriptions = vec![publisher.subscribe::<Tick>().await.unwrap()];
    for node in &others {
        subscriptions.push(node.subscribe::<Tick>().await.unwrap());
        subscriptions.push(node.subscribe::<Tick>().await.unwrap());
    }
    cluster.settle().await;
    let published = publisher.publish(Tick { number: 7 }).await.unwrap();
    assert_eq!((published.nodes, published.dropped), (3, 0));
    for subscription in &mut subscriptions {
        let tick = next(subscription).await.unwrap();
        assert_eq!(tick.number, 7);
        assert_eq!(&*Received::publisher(&tick).name, "a");
        assert!(is_quiet(subscription).await);
    }
    let mut names: Vec<_> =
        others[0].cluster().subscribers::<Tick>().into_iter().map(|n| n.name).collect();
    names.sort();
    assert_eq!(names, ["a".into(), "b".into(), Arc::<str>::from("c")]);
    assert!(publisher.diagnostics().routes().to_string().contains("event:Tick"));
}

#[tokio::test(start_paused = true)]
async fn first_event_after_subscribing_arrives_without_waiting() {
    let mut cluster = Cluster::new(2);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    // The node is already a publisher, so a subscription is ready once it has propagated to that
    // node.
    publisher.publish(Tick { number: 0 }).await.unwrap();
    cluster.settle().await;
    for number in 1..20 {
        let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
        publisher.publish(Tick { number }).await.unwrap();
        assert_eq!(next(&mut ticks).await.unwrap().number, number);
    }
}

#[tokio::test(start_paused = true)]
async fn events_of_a_node_arrive_in_order_when_the_network_reorders_and_loses_packets() {
    let mut cluster = Cluster::new(3);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut remote = subscriber.subscribe::<Tick>().buffer(5000).await.unwrap();
    let mut local = publisher.subscribe::<Tick>().buffer(5000).await.unwrap();
    cluster.settle().await;
    cluster.everywhere().loss(0.05).reorder(0.2, Duration::from_millis(20)).duplicate(0.1);
    let publish = async {
        for number in 0..5000 {
            publisher.publish(Tick { number }).wait().await.unwrap();
        }
    };
    let read = async {
        for number in 0..5000 {
            assert_eq!(next(&mut remote).await.unwrap().number, number);
            assert_eq!(next(&mut local).await.unwrap().number, number);
        }
    };
    tokio::join!(publish, read);
    assert!(is_quiet(&mut remote).await);
}

#[tokio::test]
async fn concurrent_publishers_of_a_node_are_seen_in_one_order_by_all() {
    let realm = TestRealm::new();
    let publisher = realm.node("a").start().await.unwrap();
    let subscriber = realm.node("b").start().await.unwrap();
    let mut here = publisher.subscribe::<Tick>().buffer(4000).await.unwrap();
    let mut there = subscriber.subscribe::<Tick>().buffer(4000).await.unwrap();
    publisher.publish(Tick { number: 0 }).at_least(2).await.unwrap();
    let tasks: Vec<_> = (0..4_u64)
        .map(|task| {
            let publisher = publisher.clone();
            tokio::spawn(async move {
                for number in 0..500 {
                    let number = task * 1000 + number;
                    publisher.publish(Tick { number }).wait().await.unwrap();
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    for _ in 0..2001 {
        assert_eq!(*next(&mut here).await.unwrap(), *next(&mut there).await.unwrap());
    }
    publisher.shutdown().await.unwrap();
    subscriber.shutdown().await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn subscribers_on_one_node_share_the_event() {
    let mut cluster = Cluster::new(4);
    let node = cluster.node("a").start().await;
    let mut one = node.subscribe::<Message>().await.unwrap();
    let mut two = node.subscribe::<Message>().key("lobby").await.unwrap();
    node.publish(message("lobby", "hello")).await.unwrap();
    let one = next(&mut one).await.unwrap();
    let two = next(&mut two).await.unwrap();
    assert!(std::ptr::eq::<Message>(&*one, &*two));
}

#[tokio::test(start_paused = true)]
async fn at_least_waits_for_subscribers_and_fails_in_time() {
    let mut cluster = Cluster::new(5);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    cluster.settle().await;
    let publish = publisher.publish(Tick { number: 1 }).at_least(1);
    let error = publish.timeout(Duration::from_secs(1)).await.unwrap_err();
    assert_eq!(error, PublishError::NoSubscribers { wanted: 1, found: 0 });
    let publish = async { publisher.publish(Tick { number: 2 }).at_least(1).await };
    let subscribe = async {
        tokio::time::sleep(Duration::from_secs(2)).await;
        subscriber.subscribe::<Tick>().await
    };
    let (published, ticks) = tokio::join!(publish, subscribe);
    assert_eq!(published.unwrap().nodes, 1);
    assert_eq!(next(&mut ticks.unwrap()).await.unwrap().number, 2);
}

#[tokio::test(start_paused = true)]
async fn acknowledged_event_is_in_the_buffers_when_publishing_ends() {
    let mut cluster = Cluster::new(6);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut ticks = subscriber.subscribe::<Tick>().await.unwrap();
    cluster.settle().await;
    for number in 0..10 {
        publisher.publish(Tick { number }).acknowledged().await.unwrap();
        let waiting = ticks.next().now_or_never();
        assert_eq!(waiting.unwrap().unwrap().unwrap().number, number);
    }
}

#[tokio::test(start_paused = true)]
async fn acknowledged_event_names_the_nodes_that_may_not_have_it() {
    let mut cluster = Cluster::new(7);
    let publisher = cluster.node("a").start().await;
    let near = cluster.node("near").start().await;
    let far = cluster.node("far").start().await;
    let _subscriptions =
        (near.subscribe::<Tick>().await.unwrap(), far.subscribe::<Tick>().await.unwrap());
    cluster.settle().await;
    publisher.publish(Tick { number: 0 }).acknowledged().await.unwrap();
    cluster.partition(&[&far], &[&publisher, &near]);
    let error = publisher.publish(Tick { number: 1 }).acknowledged().await.unwrap_err();
    let PublishError::NotReceived(missing) = &error else { panic!("{error}") };
    assert_eq!((missing.len(), missing[0].is_certain()), (1, false));
    assert_eq!(&*missing[0].node().unwrap().name, "far");
    assert_eq!(
        error.to_string(),
        "not all subscribers acknowledged the event: far may have received it"
    );
}

#[tokio::test(start_paused = true)]
async fn events_are_sent_before_their_node_has_stopped() {
    let mut cluster = Cluster::new(8);
    let publisher = cluster.node("a").start().await;
    let subscriber = cluster.node("b").start().await;
    let mut messages = subscriber.subscribe::<Message>().await.unwrap();
    // The publisher's local subscription ends before the events are sent.
    let _own = publisher.subscribe::<Message>().await.unwrap();
    cluster.settle().await;
    for number in 0..100 {
        let text = format!("{number:20000}");
        publisher.publish(message("lobby", &text)).await.unwrap();
    }
    cluster.shutdown(&publisher).await.unwrap();
    for number in 0..100 {
        assert_eq!(next(&mut messages).await.unwrap().text.trim_start(), number.to_string());
    }
    let error = publisher.publish(Tick { number: 0 }).await.unwrap_err();
    assert_eq!(error, PublishError::NodeStopped);
}

#[tokio::test(start_paused = true)]
async fn subscription_ends_after_its_events_when_the_node_stops() {
    let mut cluster = Cluster::new(9);
    let node = cluster.node("a").start().await;
    let mut ticks = node.subscribe::<Tick>().await.unwrap();
    node.publish(Tick { number: 1 }).await.unwrap();
    cluster.shutdown(&node).await.unwrap();
    assert_eq!(next(&mut ticks).await.unwrap().number, 1);
    assert!(ticks.next().await.is_none());
    assert!(node.subscribe::<Tick>().await.is_err());
}

#[tokio::test(start_paused = true)]
async fn subscription_from_others_leaves_out_events_of_its_node() {
    let mut cluster = Cluster::new(11);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    let mut ticks = a.subscribe::<Tick>().from_others().await.unwrap();
    cluster.settle().await;
    assert_eq!(a.publish(Tick { number: 1 }).await.unwrap().nodes, 0);
    assert_eq!(b.publish(Tick { number: 2 }).await.unwrap().nodes, 1);
    assert_eq!(next(&mut ticks).await.unwrap().number, 2);
    assert!(is_quiet(&mut ticks).await);
}

#[tokio::test(start_paused = true)]
async fn watch_shows_subscribers_when_they_come_and_go() {
    let mut cluster = Cluster::new(12);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    let mut watch = a.cluster().watch(|cluster| cluster.subscribers::<Tick>());
    assert_eq!(watch.changed().await.unwrap(), []);
    let _ticks = b.subscribe::<Tick>().await.unwrap();
    assert_eq!(&*watch.changed().await.unwrap()[0].name, "b");
    cluster.shutdown(&b).await.unwrap();
    assert_eq!(watch.changed().await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn publishing_without_subscribers_reaches_no_node() {
    let mut cluster = Cluster::new(10);
    let publisher = cluster.node("a").start().await;
    let published = publisher.publish(Tick { number: 1 }).acknowledged().await.unwrap();
    assert_eq!((published.nodes, published.groups), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn publishing_and_subscribing_work_after_a_first_attempt_was_cancelled() {
    let mut cluster = Cluster::new(13);
    let (a, b) = (cluster.node("a").start().await, cluster.node("b").start().await);
    cluster.settle().await;
    for _ in 0..3 {
        // Polled once, and dropped while the underlying service starts.
        assert!(a.publish(Tick { number: 0 }).into_future().now_or_never().is_none());
        assert!(b.subscribe::<Tick>().into_future().now_or_never().is_none());
    }
    let mut ticks = b.subscribe::<Tick>().await.unwrap();
    a.publish(Tick { number: 1 }).at_least(1).await.unwrap();
    assert_eq!(next(&mut ticks).await.unwrap().number, 1);
}

#[test]
fn events_can_be_published_and_read_outside_of_a_runtime() {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let realm = TestRealm::new();
    let node = runtime.block_on(realm.node("a").start()).unwrap();
    block_on(async {
        let mut ticks = node.subscribe::<Tick>().await.unwrap();
        node.publish(Tick { number: 1 }).at_least(1).acknowledged().await.unwrap();
        assert_eq!(ticks.next().await.unwrap().unwrap().number, 1);
        drop(ticks);
    });
    runtime.block_on(node.shutdown()).unwrap();
}

/// Runs a future on this thread, without any runtime.
fn block_on<T>(work: impl Future<Output = T>) -> T {
    struct Unpark(std::thread::Thread);
    impl std::task::Wake for Unpark {
        fn wake(self: Arc<Self>) {
            self.0.unpark();
        }
    }
    let waker = Arc::new(Unpark(std::thread::current())).into();
    let mut work = std::pin::pin!(work);
    loop {
        match work.as_mut().poll(&mut std::task::Context::from_waker(&waker)) {
            std::task::Poll::Ready(value) => return value,
            std::task::Poll::Pending => std::thread::park(),
        }
    }
}
