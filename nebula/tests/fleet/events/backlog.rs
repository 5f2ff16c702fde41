//! A queue group gets each event of a leaf once, while hubs and workers are redeployed.

use std::ops::Range;
use std::time::Duration;

use nebula::Node;

use super::*;

#[derive(Clone, Default)]
struct Handled(Arc<Mutex<Vec<u64>>>);

impl Handled {
    async fn join(&self, node: &Node, group: &str, work_time: Duration) {
        let handled = self.clone();
        let worker = node.subscribe::<Sold>().group(group).each(move |sold| {
            handled.0.lock().unwrap().push(sold.1);
            sleep(work_time)
        });
        worker.await.unwrap();
    }

    async fn expect(&self, count: u64) {
        within(120 * SECOND, || self.0.lock().unwrap().len() as u64 >= count).await;
        sleep(3 * SECOND).await;
        let mut numbers = self.0.lock().unwrap().clone();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(0..count));
    }
}

async fn sell(fleet: &Fleet, numbers: Range<u64>) {
    for number in numbers {
        let leaf = &fleet.leaves[number as usize % fleet.leaves.len()];
        leaf.publish(Sold(leaf.name().into(), number)).await.unwrap();
    }
    sleep(SECOND).await;
}

async fn restart_hubs(fleet: &mut Fleet) {
    for hub in &mut fleet.hubs {
        fleet.cluster.shutdown(hub).await.unwrap();
        *hub = fleet.cluster.restart_as_new(hub).await;
        sleep(5 * SECOND).await;
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_of_a_group_outlives_its_hub() {
    for hubs in [2, 1] {
        let mut fleet = Fleet::certified(1);
        let (web, _) = fleet.start(hubs, 2).await;
        let [slow, fast] = [(); 2].map(|()| Handled::default());
        slow.join(&web, "billing", ms(200)).await;
        fast.join(&web, "audit", ms(0)).await;
        let mut sales = web.subscribe::<Sold>().await.unwrap();
        sell(&fleet, 0..150).await;
        restart_hubs(&mut fleet).await;
        slow.expect(150).await;
        fast.expect(150).await;
        assert_eq!(drain(&mut sales).await.len(), 150);
    }
}

#[tokio::test(start_paused = true)]
async fn backlog_that_fits_the_queue_of_a_group_delays_no_subscriber() {
    #[event(from_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Photo(String);

    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    web.subscribe::<Photo>().group("archive").each(|_| sleep(60 * SECOND)).await.unwrap();
    let mut photos = web.subscribe::<Photo>().await.unwrap();
    for _ in 0..40 {
        fleet.leaves[0].publish(Photo("x".repeat(100_000))).await.unwrap();
        timeout(3 * SECOND, photos.next()).await.unwrap().unwrap().unwrap();
    }
    // These use the reserve, and the leaf can still take the whole queue back.
    for _ in 0..120 {
        fleet.leaves[0].publish(Photo("x".repeat(3000))).await.unwrap();
        timeout(3 * SECOND, photos.next()).await.unwrap().unwrap().unwrap();
    }
    fleet.cluster.shutdown(&fleet.hubs[0]).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_if_no_node_takes_the_backlog() {
    let mut fleet = Fleet::new(1);
    let (web, _) = fleet.start(1, 1).await;
    Handled::default().join(&web, "billing", 60 * SECOND).await;
    sell(&fleet, 0..10).await;
    fleet.cluster.kill(&fleet.leaves[0]);
    assert_error(fleet.cluster.shutdown(&fleet.hubs[0]).await, "9 events");
}

#[tokio::test(start_paused = true)]
async fn group_without_a_worker_loses_nothing_and_delays_no_subscriber() {
    for has_subscriber in [false, true] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(1, 1).await;
        let handled = Handled::default();
        handled.join(&web, "billing", ms(0)).await;
        sleep(SECOND).await;
        fleet.cluster.shutdown(&web).await.unwrap();
        let publish = |number| fleet.leaves[0].publish(Sold("till-0".into(), number));
        if has_subscriber {
            let mut sales = fleet.hubs[0].subscribe::<Sold>().await.unwrap();
            sell(&fleet, 0..2).await;
            publish(2).acknowledged().await.unwrap();
            assert_eq!(drain(&mut sales).await, [Ok(0), Ok(1), Ok(2)]);
            // The publisher repeats such an event, so the leaf must not.
            assert_error(publish(9).acknowledged_by("billing").await, "billing");
        } else {
            sell(&fleet, 0..3).await;
            assert_error(publish(9).acknowledged().await, "no node subscribes");
        }
        handled.join(&*fleet.cluster.restart(&web).await, "billing", ms(0)).await;
        handled.expect(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn group_loses_nothing_in_a_long_absence_during_which_all_hubs_restart() {
    for hubs in [2, 1] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(hubs, 1).await;
        fleet.node("member", "seed", "ops").start().await;
        let handled = Handled::default();
        handled.join(&web, "billing", ms(0)).await;
        sell(&fleet, 0..1).await;
        fleet.cluster.shutdown(&web).await.unwrap();
        sell(&fleet, 1..3).await;
        sleep(65 * SECOND).await;
        sell(&fleet, 3..5).await;
        restart_hubs(&mut fleet).await;
        sell(&fleet, 5..7).await;
        sleep(65 * SECOND).await;
        handled.join(&*fleet.cluster.restart(&web).await, "billing", ms(0)).await;
        handled.expect(7).await;
    }
}

/// After a long partition, a call of the hub can overtake its record.
#[test]
fn worker_that_has_forgotten_its_hub_loses_nothing() {
    replay_seeds(21..23, async |seed| {
        let mut fleet = Fleet::new(seed);
        fleet.cluster.constant_samples();
        let (web, _) = fleet.start(2, 1).await;
        let handled = Handled::default();
        handled.join(&web, "billing", 2 * SECOND).await;
        sell(&fleet, 0..3).await;
        fleet.cluster.partition(&Vec::from_iter(&fleet.hubs), &[&web]);
        sleep(50 * SECOND).await;
        fleet.cluster.heal();
        handled.expect(3).await;
    });
}

#[tokio::test(start_paused = true)]
async fn shutdown_fails_if_an_event_is_in_flight_to_an_unreachable_worker() {
    let mut fleet = Fleet::new(1);
    fleet.add_hub(|hub| hub.grace(ms(100))).await;
    let (web, _) = fleet.start(0, 1).await;
    let worker = web.subscribe::<Reading>().group("database").each(async |_| ());
    worker.await.unwrap();
    let publish = |number| fleet.leaves[0].publish(Reading(String::new(), number));
    publish(0).acknowledged().await.unwrap();
    fleet.cluster.partition(&[&fleet.hubs[0]], &[&web]);
    publish(1).await.unwrap();
    sleep(ms(10)).await;
    fleet.cluster.kill(&fleet.leaves[0]);
    assert_error(fleet.cluster.shutdown(&fleet.hubs[0]).await, "1 events");
}

#[tokio::test(start_paused = true)]
async fn upload_in_transit_outlives_restarts_while_its_leaf_is_offline() {
    for (hubs, has_arrived) in [(2, false), (2, true), (1, false), (1, true)] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(hubs, 1).await;
        let handled = Handled::default();
        handled.join(&web, "billing", ms(0)).await;
        sell(&fleet, 0..1).await;
        let leaf = fleet.leaves[0].clone();
        let hub = fleet.hub_of(&leaf);
        fleet.cluster.cut(&hub, &leaf);
        if !has_arrived {
            fleet.cluster.cut(&leaf, &hub);
        }
        leaf.publish(Sold(leaf.name().into(), 1)).await.unwrap();
        sleep(ms(100)).await;
        assert_eq!(handled.0.lock().unwrap().contains(&1), has_arrived);
        fleet.cluster.network().pause(leaf.local_addr());
        restart_hubs(&mut fleet).await;
        // The session moves on, whichever node has it.
        fleet.cluster.shutdown(&web).await.unwrap();
        let web = fleet.cluster.restart_as_new(&web).await;
        handled.join(&web, "billing", ms(0)).await;
        restart_hubs(&mut fleet).await;
        fleet.cluster.network().resume(leaf.local_addr());
        fleet.cluster.heal();
        sell(&fleet, 2..3).await;
        handled.expect(3).await;
    }
}

#[test]
fn leaf_counts_what_a_crashed_hub_had_queued() {
    test_support::isolate!();
    let log = test_support::CapturedLog::default();
    tracing_subscriber::fmt().with_ansi(false).with_writer(log.clone()).init();
    let reports = || log.lines("queue groups may have missed events");
    for (work_time, crashes) in [(ms(0), true), (10 * SECOND, false), (60 * SECOND, true)] {
        assert!(reports().is_empty(), "{:?}", reports());
        run_paused(async {
            let mut fleet = Fleet::new(1);
            let (web, _) = fleet.start(2, 1).await;
            let handled = Handled::default();
            handled.join(&web, "billing", work_time).await;
            for number in 0..6 {
                sell(&fleet, number..number + 1).await;
            }
            sleep(35 * SECOND).await;
            let hub = fleet.hub_of(&fleet.leaves[0]);
            if crashes {
                fleet.cluster.kill(&hub);
            } else {
                fleet.cluster.shutdown(&hub).await.unwrap();
            }
            sleep(90 * SECOND).await;
            let lost = 6 - handled.0.lock().unwrap().len();
            let count = format!("count={lost} ");
            assert_eq!(reports().iter().any(|it| it.contains(&count)), lost > 0, "{:?}", reports());

            let leaf = &fleet.leaves[0];
            let mut incidents = leaf.mesh().incidents().into_iter();
            let incident = incidents.find(|it| it.kind == macula::IncidentKind::EventsLost);
            assert_eq!(incident.map(|it| it.subject), (lost > 0).then(|| "Sold@billing".into()));
        });
    }
    assert_eq!(reports().len(), 1);
}

#[tokio::test(start_paused = true)]
async fn backlog_of_the_largest_events_outlives_its_hub() {
    #[event(from_leaves)]
    #[derive(Deserialize, Serialize)]
    struct Scan(u64, String);

    for hubs in [2, 1] {
        let mut fleet = Fleet::new(1);
        let (web, _) = fleet.start(hubs, 1).await;
        let handled = Handled::default();
        let log = handled.clone();
        let worker = web.subscribe::<Scan>().group("archive").each(move |scan| {
            log.0.lock().unwrap().push(scan.0);
            sleep(30 * SECOND)
        });
        worker.await.unwrap();
        let mut length = 1 << 20;
        for number in 0..3 {
            while fleet.leaves[0].publish(Scan(number, "x".repeat(length))).await.is_err() {
                length -= 1;
            }
        }
        sleep(10 * SECOND).await;
        restart_hubs(&mut fleet).await;
        handled.expect(3).await;
    }
}

#[tokio::test(start_paused = true)]
async fn policy_that_only_audits_does_not_keep_a_backlog_from_another_hub() {
    let mut fleet = Fleet::certified(1);
    let (web, _) = fleet.start(2, 1).await;
    let hub = fleet.hub_of(&fleet.leaves[0]);
    let certs = fleet.certs.as_ref().unwrap().1.path().join(hub.name());
    write_private(&certs.join("policy.toml"), "mode = 'audit'");
    within(10 * SECOND, || hub.mesh().trust_status().policy.is_some()).await;
    let handled = Handled::default();
    handled.join(&web, "billing", 10 * SECOND).await;
    sell(&fleet, 0..10).await;
    fleet.cluster.kill(&fleet.leaves[0]);
    fleet.cluster.shutdown(&hub).await.unwrap();
    handled.expect(10).await;
}
