//! Timers of actors, their reactivation after a move, and what a loader can reach.

use std::sync::{Arc, Mutex};

use nebula::Service;
use nebula::keyed::{Key, Timer};
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode, ms};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::keyed::fixture::{SECOND, run};

#[service(global, keyed)]
trait Clock {
    /// Returns the number of ticks before and after this delay.
    #[api]
    async fn hold(&mut self, millis: u64) -> (u32, u32);
    #[api]
    async fn stop(&mut self);
    #[api]
    async fn panic_after(&mut self, millis: u64);
}

#[derive(Deserialize, PartialEq, Serialize)]
struct Settings {
    period_ms: u64,
}

/// The key of each tick.
type Ticks = Arc<Mutex<Vec<String>>>;

struct Ticker {
    key: Key,
    timer: Timer,
    own: u32,
    all: Ticks,
}

impl Ticker {
    async fn tick(&mut self) {
        self.own += 1;
        self.all.lock().unwrap().push(self.key.to_string());
    }

    async fn panic(&mut self) {
        std::panic::resume_unwind(Box::new("as asked"));
    }
}

impl Clock for Ticker {
    async fn hold(&mut self, millis: u64) -> (u32, u32) {
        let before = self.own;
        sleep(ms(millis)).await;
        (before, self.own)
    }

    async fn stop(&mut self) {
        self.timer.cancel();
    }

    async fn panic_after(&mut self, millis: u64) {
        self.key.after(ms(millis), Self::panic);
    }
}

async fn start(
    cluster: &mut Cluster,
    name: &str,
    ticks: &Ticks,
    set: fn(Service) -> Service,
) -> TestNode {
    let ticks = Arc::clone(ticks);
    let load = move |key: Key| {
        let timer = key.every(ms(key.config::<Settings>().unwrap().period_ms), Ticker::tick);
        std::future::ready(Ok::<_, String>(Ticker { key, timer, own: 0, all: Arc::clone(&ticks) }))
    };
    let service = move || set(Service::keyed(load.clone()).config(Settings { period_ms: 1000 }));
    cluster.node(name).serve_fresh(service).start().await
}

#[test]
fn timer_waits_for_a_running_method_and_skips_missed_ticks() {
    run(1, async |mut cluster, _| {
        let node = start(&mut cluster, "a", &Ticks::default(), |service| service).await;
        let clock = ClockClient::new(&node).key("ada");
        clock.hold(0).await.unwrap();
        sleep(ms(20_500)).await;
        assert_eq!(clock.hold(4000).await, Ok((20, 20)));
        sleep(ms(100)).await;
        assert_eq!(clock.hold(0).await, Ok((21, 21)));
    });
}

#[test]
fn cancelled_timer_does_not_fire_although_it_is_in_the_mailbox() {
    run(2, async |mut cluster, _| {
        let node = start(&mut cluster, "a", &Ticks::default(), |service| service).await;
        let clock = ClockClient::new(&node).key("ada");
        let (held, stopped) =
            tokio::join!(clock.hold(2500).into_future(), clock.stop().into_future());
        assert_eq!((held, stopped), (Ok((0, 0)), Ok(())));
        sleep(5 * SECOND).await;
        assert_eq!(clock.hold(0).await, Ok((0, 0)));
    });
}

#[test]
fn timer_does_not_keep_its_actor_alive_and_stops_with_it() {
    run(3, async |mut cluster, _| {
        let ticks = Ticks::default();
        let node = start(&mut cluster, "a", &ticks, |service| service.idle_after(ms(5200))).await;
        ClockClient::new(&node).key("ada").hold(0).await.unwrap();
        sleep(60 * SECOND).await;
        assert!(cluster.nodes_with_object("Clock", "ada").is_empty());
        assert_eq!(ticks.lock().unwrap().len(), 5);
        assert_eq!(Arc::strong_count(&ticks), 3, "only the test and the service refer to it");
    });
}

#[test]
fn panic_in_a_timer_drops_only_its_actor() {
    run(4, async |mut cluster, _| {
        let node = start(&mut cluster, "a", &Ticks::default(), |service| service).await;
        let [ada, bob] = ["ada", "bob"].map(|key| ClockClient::new(&node).key(key));
        bob.hold(0).await.unwrap();
        ada.panic_after(1500).await.unwrap();
        sleep(ms(3500)).await;
        assert_eq!((ada.hold(0).await, bob.hold(0).await), (Ok((0, 0)), Ok((3, 3))));
    });
}

#[test]
fn timers_continue_after_planned_moves_only_with_reactivation() {
    let plain: fn(Service) -> Service = |service| service;
    for (set, expected) in [(plain, 0), (Service::reactivate_after_move, 30)] {
        run(5, async |mut cluster, _| {
            let ticks = Ticks::default();
            let first = start(&mut cluster, "a", &ticks, set).await;
            for key in 0..30 {
                ClockClient::new(&first).key(key).hold(0).await.unwrap();
            }
            for name in ["b", "c"] {
                start(&mut cluster, name, &ticks, set).await;
            }
            cluster.settle().await;
            sleep(SECOND).await;
            cluster.shutdown(&first).await.unwrap();
            sleep(ms(2500)).await;
            ticks.lock().unwrap().clear();
            sleep(SECOND).await;
            assert_eq!(ticks.lock().unwrap().len(), expected);
        });
    }
}

#[test]
fn late_timer_does_not_restart_the_idle_timeout() {
    run(6, async |mut cluster, _| {
        let set: fn(Service) -> Service = |service| service.idle_after(ms(1200));
        let node = start(&mut cluster, "a", &Ticks::default(), set).await;
        ClockClient::new(&node).key("ada").hold(0).await.unwrap();
        sleep(ms(1900)).await;
        assert!(cluster.nodes_with_object("Clock", "ada").is_empty());
    });
}

#[test]
fn timers_continue_if_several_nodes_stop_together() {
    for gap in [0, 3] {
        run(7, async |mut cluster, _| {
            let ticks = Ticks::default();
            let mut nodes = Vec::new();
            for name in ["a", "b", "c", "d"] {
                nodes.push(start(&mut cluster, name, &ticks, Service::reactivate_after_move).await);
            }
            cluster.everywhere().delay(ms(2));
            cluster.settle().await;
            for key in 0..60 {
                ClockClient::new(&nodes[0]).key(key).hold(0).await.unwrap();
            }
            let stop = async |(index, node): (u64, _)| {
                sleep(ms(gap * index)).await;
                cluster.shutdown(node).await.unwrap();
            };
            futures_util::future::join_all((0_u64..).zip(&nodes[1..]).map(stop)).await;
            sleep(ms(2500)).await;
            ticks.lock().unwrap().clear();
            sleep(SECOND).await;
            assert_eq!(ticks.lock().unwrap().len(), 60);
        });
    }
}
