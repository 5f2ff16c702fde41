//! An event that a policy denies waits, and one that its publisher withdraws is no loss.

use macula::IncidentKind;
use nebula::Node;
use nebula::pubsub::{PublishError, Published};
use nebula::testing::TestNode;

use super::*;

/// Gives a node a policy with these rules for `publish`, and waits until the node has loaded it.
async fn set_publishers(fleet: &Fleet, node: &Node, rules: &str) {
    let before = node.mesh().trust_status().policy;
    let policy =
        format!("mode = 'deny'\n[events.'*']\npublish = [{rules}]\nsubscribe = ['allow *']");
    let directory = fleet.certs.as_ref().unwrap().1.path().join(node.name());
    write_private(&directory.join("policy.toml"), &policy);
    within(10 * SECOND, || node.mesh().trust_status().policy != before).await;
}

#[track_caller]
fn assert_denied(published: Result<Published, PublishError>) {
    let Err(PublishError::NotReceived(missing)) = published else { panic!("{published:?}") };
    assert!(
        missing[0].is_certain() && missing[0].to_string().contains("may not publish"),
        "{missing:?}"
    );
}

/// Starts a worker on a new node, whose policy denies `web`.
async fn start_stale_worker(fleet: &mut Fleet, handled: &Arc<Mutex<Vec<u64>>>) -> TestNode {
    let worker = fleet.node("member", "app", "ops").start().await;
    set_publishers(fleet, &worker, "'deny @web', 'allow *'").await;
    join(&worker, handled).await;
    worker
}

async fn join(node: &Node, handled: &Arc<Mutex<Vec<u64>>>) {
    let handled = Arc::clone(handled);
    let handle = move |secret: Received<Secret>| {
        handled.lock().unwrap().push(secret.1);
        sleep(ms(50))
    };
    node.subscribe::<Secret>().group("audit").each(handle).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn event_that_one_worker_denies_goes_to_another() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(1, 0).await;
    let (by_stale, by_other) = Default::default();
    let _stale = start_stale_worker(&mut fleet, &by_stale).await;
    join(&fleet.hubs[0], &by_other).await;

    for number in 0..200 {
        web.publish(Secret(String::new(), number)).await.unwrap();
    }
    within(20 * SECOND, || by_other.lock().unwrap().len() == 200).await;
    assert!(by_stale.lock().unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn event_that_all_workers_deny_waits_for_a_minute() {
    let mut fleet = Fleet::certified(2);
    let (web, _) = fleet.start(0, 0).await;
    let handled = Arc::default();
    let worker = start_stale_worker(&mut fleet, &handled).await;
    let count = |node: &Node, kind| {
        let incidents = node.mesh().incidents().into_iter();
        incidents.filter(|it| it.kind == kind).map(|it| it.count).sum::<u64>()
    };

    web.publish(Secret(String::new(), 0)).await.unwrap();
    sleep(40 * SECOND).await;
    web.publish(Secret(String::new(), 1)).await.unwrap();
    assert_denied(web.publish(Secret(String::new(), 2)).acknowledged().await);
    sleep(25 * SECOND).await;
    assert_eq!(count(&web, IncidentKind::EventsLost), 1);
    assert!((1..=80).contains(&count(&worker, IncidentKind::Denied)));

    set_publishers(&fleet, &worker, "'allow *'").await;
    web.publish(Secret(String::new(), 3)).acknowledged().await.unwrap();
    assert_eq!(*handled.lock().unwrap(), [1, 3]);
}

#[tokio::test(start_paused = true)]
async fn leaf_keeps_the_events_that_its_hub_denies() {
    let mut fleet = Fleet::certified(3);
    let (web, _) = fleet.start(1, 1).await;
    let (hub, leaf) = (&fleet.hubs[0], &fleet.leaves[0]);
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    let sell = |number| leaf.publish(Sold("till-0".into(), number));
    sell(0).acknowledged().await.unwrap();

    set_publishers(&fleet, hub, "'deny @till-0', 'allow *'").await;
    assert_denied(sell(1).acknowledged().await);
    sell(2).await.unwrap();
    sleep(90 * SECOND).await;
    assert_denied(sell(3).acknowledged().await);
    sell(4).await.unwrap();

    set_publishers(&fleet, hub, "'allow *'").await;
    sell(5).acknowledged().await.unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(0), Ok(2), Ok(4), Ok(5)]);
}

#[tokio::test(start_paused = true)]
async fn withdrawn_event_of_a_leaf_is_neither_missed_nor_unsent() {
    let mut fleet = Fleet::new(4);
    let (web, _) = fleet.start(1, 1).await;
    let (hub, leaf) = (fleet.hubs[0].clone(), fleet.leaves[0].clone());
    let mut sales = web.subscribe::<Sold>().await.unwrap();
    let sell = |number| leaf.publish(Sold("till-0".into(), number));
    sell(0).acknowledged().await.unwrap();

    fleet.cluster.partition(&[&leaf], &[&hub, &web]);
    sleep(60 * SECOND).await;
    sell(1).acknowledged().await.unwrap_err();
    sell(2).await.unwrap();
    sell(3).acknowledged().await.unwrap_err();
    fleet.cluster.heal();
    sell(4).acknowledged().timeout(60 * SECOND).await.unwrap();
    assert_eq!(drain(&mut sales).await, [Ok(0), Ok(2), Ok(4)]);

    fleet.cluster.partition(&[&leaf], &[&hub, &web]);
    sleep(60 * SECOND).await;
    sell(5).acknowledged().await.unwrap_err();
    fleet.cluster.shutdown(&leaf).await.unwrap();
}
