//! An event of a queue group is acknowledged by its handler, or redelivered, or counted as lost.

use std::collections::BTreeMap;
use std::future::pending;

use nebula::Node;
use nebula::extend::diagnostics::IncidentKind;
use nebula::pubsub::PublishError;
use nebula::testing::{Cluster, TestNode};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

#[event(idempotent)]
#[derive(Deserialize, Serialize)]
struct Resize;

async fn join_and_hang<E: Event>(node: &Node) {
    node.subscribe::<E>().group("g").each(|_| pending::<()>()).await.unwrap();
}

/// The failures in a node's record of work by cause, and the groups that its incidents name.
async fn losses(node: &TestNode, name: &str) -> (BTreeMap<String, u64>, Vec<String>) {
    sleep(10 * SECOND).await;
    let work = node.cluster().report(node.id()).await.unwrap().work;
    let failures = work.into_iter().filter(|it| it.name == name).flat_map(|it| it.recent.failures);
    let incidents = node.mesh().incidents().into_iter();
    let incidents = incidents.filter(|incident| incident.kind == IncidentKind::EventsLost);
    let failures = failures.map(|(cause, count)| (cause.to_string(), count));
    (failures.collect(), incidents.map(|incident| incident.subject).collect())
}

#[tokio::test(start_paused = true)]
async fn idempotent_event_is_redelivered_if_a_shutdown_aborts_its_handler() {
    for is_local in [false, true] {
        let mut cluster = Cluster::new(1);
        let (old, new) = (cluster.node("old").start().await, cluster.node("new").start().await);
        join_and_hang::<Resize>(&old).await;
        let publisher = if is_local { &old } else { &new };
        publisher.publish(Resize).await.unwrap();
        sleep(SECOND).await;

        let (sender, mut handled) = mpsc::unbounded_channel();
        let handle = move |_| std::future::ready(sender.send(()));
        new.subscribe::<Resize>().group("g").each(handle).await.unwrap();
        cluster.shutdown(&old).await.unwrap_err();

        sleep(SECOND).await;
        assert_eq!((handled.try_recv().is_ok(), handled.len()), (true, 0), "local: {is_local}");
    }
}

#[tokio::test(start_paused = true)]
async fn aborted_event_is_redelivered_although_its_group_had_no_worker_for_a_minute() {
    let mut cluster = Cluster::new(2);
    let web = cluster.node("web").start().await;
    let old = cluster.node("old").with(|node| node.grace(100 * SECOND)).start().await;
    join_and_hang::<Resize>(&old).await;

    let replace_worker = async {
        sleep(SECOND).await;
        cluster.shutdown(&old).await.unwrap_err();
        web.subscribe::<Resize>().group("g").each(async |_| ()).await.unwrap();
    };
    let published = web.publish(Resize).acknowledged().timeout(300 * SECOND).into_future();
    tokio::join!(published, replace_worker).0.unwrap();
}

#[tokio::test(start_paused = true)]
async fn event_that_is_lost_with_its_worker_is_counted_and_named() {
    for is_crash in [true, false] {
        let mut cluster = Cluster::new(3);
        let (web, app) = (cluster.node("web").start().await, cluster.node("app").start().await);
        join_and_hang::<Tick>(&app).await;

        let lose_worker = async {
            sleep(SECOND).await;
            if is_crash {
                cluster.kill(&app);
            } else {
                cluster.shutdown(&app).await.unwrap_err();
            }
        };
        let published = web.publish(Tick { number: 1 }).acknowledged().timeout(60 * SECOND);
        let (published, ()) = tokio::join!(published.into_future(), lose_worker);

        let Err(PublishError::NotReceived(missing)) = published else { panic!("{published:?}") };
        assert_eq!(missing[0].to_string(), "group \"g\" may have received it");
        let expected = ([("worker_lost".into(), 1)].into(), vec!["Tick@g".into()]);
        assert_eq!(losses(&web, "Tick@g").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn event_that_crashes_three_workers_is_counted_and_named() {
    let mut cluster = Cluster::new(4);
    let web = cluster.node("web").start().await;
    let (sender, mut victims) = mpsc::unbounded_channel();
    let mut workers = Vec::new();
    for index in 0..4 {
        let node = cluster.node(format!("app-{index}")).start().await;
        let sender = sender.clone();
        let handle = move |_| {
            sender.send(index).unwrap();
            pending::<()>()
        };
        node.subscribe::<Resize>().group("g").each(handle).await.unwrap();
        workers.push(node);
    }

    let crash_three = async {
        for _ in 0..3 {
            cluster.kill(&workers[victims.recv().await.unwrap()]);
        }
    };
    let published = web.publish(Resize).acknowledged().timeout(300 * SECOND).into_future();
    tokio::join!(published, crash_three).0.unwrap_err();

    let expected = ([("given_up".into(), 1)].into(), vec!["Resize@g".into()]);
    assert_eq!(losses(&web, "Resize@g").await, expected);
    assert!(victims.is_empty());
}

#[tokio::test(start_paused = true)]
async fn unresponsive_worker_gets_no_events_until_it_responds() {
    for has_other_worker in [true, false] {
        let mut cluster = Cluster::new(5);
        let mut limits = macula::Limits::default();
        limits.acceptable_pause = 60 * SECOND;
        let mut nodes = Vec::new();
        for name in ["web", "stalled", "other"] {
            let limits = limits.clone();
            nodes.push(cluster.node(name).with(move |node| node.limits(limits)).start().await);
        }
        let [web, stalled, other] = &nodes[..] else { unreachable!() };
        let (sender, mut handled) = mpsc::unbounded_channel();
        for node in [stalled].into_iter().chain(has_other_worker.then_some(other)) {
            let (sender, id) = (sender.clone(), node.id());
            let handle =
                move |tick: Received<Tick>| std::future::ready(sender.send((id, tick.number)));
            node.subscribe::<Tick>().group("g").concurrency(64).each(handle).await.unwrap();
        }
        let publish = |number| web.publish(Tick { number });
        for _ in 0..2 {
            publish(0).at_least(1).acknowledged().await.unwrap();
        }

        // These events reveal the stall.
        cluster.pause(stalled);
        for _ in 0..2 {
            publish(1).await.unwrap();
        }
        sleep(2 * SECOND).await;
        for _ in 0..4 {
            match publish(2).acknowledged().timeout(SECOND).await {
                Ok(_) => assert!(has_other_worker),
                Err(PublishError::NotReceived(missing)) => {
                    assert!(!has_other_worker && missing[0].is_certain(), "{missing:?}");
                }
                Err(error) => panic!("{error}"),
            }
        }

        // Only the queue of a group without another worker holds this event meanwhile.
        publish(3).await.unwrap();
        cluster.resume(stalled);
        sleep(5 * SECOND).await;
        let mut take = || Vec::from_iter(std::iter::from_fn(|| handled.try_recv().ok()));
        let worker = if has_other_worker { other } else { stalled };
        assert!(take().contains(&(worker.id(), 3)));
        for _ in 0..2 {
            publish(4).acknowledged().await.unwrap();
        }
        assert!(take().contains(&(stalled.id(), 4)));
    }
}

#[tokio::test(start_paused = true)]
async fn event_that_a_plugin_denies_fails_and_delays_no_other() {
    use nebula::plugin;
    use nebula::plugin::{Inbound, Plugin, Refusal};

    struct DenySpam;

    #[plugin]
    impl Plugin for DenySpam {
        fn before(&self, call: &mut Inbound<'_>) -> Result<(), Refusal> {
            let args = call.encoded_args();
            let is_spam = args.is_some_and(|args| args.windows(4).any(|word| word == b"spam"));
            if is_spam { Err(Refusal::denied("unwanted")) } else { Ok(()) }
        }
    }

    let mut cluster = Cluster::new(6);
    let (web, app) = (cluster.node("web").start().await, cluster.node("app").start().await);
    let worker = app.subscribe::<Message>().group("g").each(async |_| ()).await.unwrap();
    worker.add_plugin(DenySpam).await.unwrap();
    let publish = |text| web.publish(message("lobby", text));
    publish("hello").at_least(1).acknowledged().await.unwrap();

    publish("spam").await.unwrap();
    publish("hello").acknowledged().timeout(SECOND).await.unwrap();
    publish("spam").acknowledged().await.unwrap_err();
    cluster.shutdown(&web).await.unwrap();
}
