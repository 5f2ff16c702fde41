//! Timers and options of keyed services.

use futures_util::future::join_all;
use nebula::Service;
use nebula::keyed::{Key, Timer};
use nebula::prelude::*;
use nebula::testing::run;
use released_c0a4ff2c::SECOND;
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

#[service(global, keyed, timeout = "60s")]
trait Meter {
    #[api]
    async fn add_slowly(&mut self);
    /// Returns the number of additions and the sum of the timer's steps.
    #[api]
    async fn read(&self) -> (u32, u32);
}

#[derive(Deserialize, Serialize)]
struct Settings {
    step: u32,
}

struct Actor {
    key: Key,
    ticker: Timer,
    added: u32,
    ticked: u32,
}

impl Actor {
    async fn load(key: Key) -> nebula::Result<Self> {
        if key.as_str() == "slow" {
            sleep(2 * SECOND).await;
        }
        key.after(7 * SECOND, Self::stop_ticking);
        Ok(Self { ticker: key.every(2 * SECOND, Self::tick), key, added: 0, ticked: 0 })
    }

    async fn tick(&mut self) {
        self.ticked += self.key.config::<Settings>().unwrap().step;
    }

    async fn stop_ticking(&mut self) {
        self.ticker.cancel();
    }
}

impl Meter for Actor {
    async fn add_slowly(&mut self) {
        sleep(SECOND).await;
        self.added += 1;
    }

    async fn read(&self) -> (u32, u32) {
        (self.added, self.ticked)
    }
}

fn with_meters(configure: fn(Service) -> Service, test: impl AsyncFnOnce(MeterClient)) {
    run(1, async |mut cluster| {
        let node = cluster.node("host").start().await;
        let service = Service::keyed(Actor::load).config(Settings { step: 10 });
        node.serve(configure(service)).await.unwrap();
        test(MeterClient::new(&node)).await;
    });
}

#[test]
fn timers_fire_and_a_method_outlives_its_caller() {
    with_meters(std::convert::identity, async |meters| {
        timeout(SECOND / 2, meters.key("a").add_slowly()).await.unwrap_err();
        sleep(20 * SECOND).await;
        assert_eq!(meters.key("a").read().await, Ok((1, 30)));
        assert!(meters.key("slow").read().await.is_ok());
    });
}

#[test]
fn options_cancel_methods_and_loaders() {
    let configure = |service: Service| service.cancel_with_caller().activation_timeout(SECOND);
    with_meters(configure, async |meters| {
        timeout(SECOND / 2, meters.key("a").add_slowly()).await.unwrap_err();
        assert_eq!(meters.key("a").read().await.unwrap().0, 0);
        assert_eq!(meters.key("slow").read().await.unwrap_err().executed(), Executed::No);
    });
}

#[test]
fn small_mailbox_sheds_calls_but_no_casts_with_backpressure() {
    let configure = |service: Service| service.mailbox(4);
    with_meters(configure, async |meters| {
        let meter = meters.key("a");
        for _ in 0..20 {
            meter.add_slowly().cast().max_in_flight(2).await.unwrap();
        }
        assert_eq!(meter.read().await.unwrap().0, 20);
        let results = join_all((0..20).map(|_| meter.add_slowly().into_future())).await;
        assert!(results.iter().any(|it| matches!(it, Err(CallError::Overloaded { .. }))));
    });
}
