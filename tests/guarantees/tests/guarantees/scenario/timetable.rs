//! The load of a script, which depends on nothing that happens in the run.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nebula::testing::ms;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::waits::{is_idle, until};
use super::{EVENTUALLY, Injection, SECOND};
use crate::history::TIMEOUT;
use crate::load::{offer, volleys};
use crate::world::World;

/// When a condition without an offset begins. One without any delay ends before the load begins.
pub(crate) const ONSET: Duration = SECOND;
/// When many requests start together, so that each provider is working at the onset. No other
/// request starts in this millisecond, so twins number their requests alike.
pub(crate) const VOLLEY: Duration = ms(951);
/// Requests per second. The volley meets the fault, so the others only sample what follows.
const MAX_RATE: f64 = 2.0;

#[derive(Clone, Copy)]
pub(crate) struct Timetable {
    duration: Duration,
    rate: f64,
    /// Whether the run is one step of a sweep, and has no requests except the volley.
    pub(crate) is_step: bool,
}

impl Timetable {
    pub(crate) fn new(injections: &[Injection], is_step: bool) -> Self {
        let duration = injections.iter().map(|it| it.delay + it.condition.duration).max().unwrap();
        let rate = injections.iter().map(|it| it.condition.rate).fold(MAX_RATE, f64::min);
        Self { duration, rate: if is_step { 0.0 } else { rate }, is_step }
    }

    pub(super) async fn follow(self, world: &Arc<World>, injections: &[Injection]) {
        let (before, during): (Vec<_>, _) =
            injections.iter().cloned().partition(|it| it.delay.is_zero());
        for Injection { condition, victim, .. } in before {
            (condition.inject)(world.clone(), victim).await;
        }
        world.record(|history, _| history.scripted.start = history.requests.len());
        let mut conditions = JoinSet::new();
        for Injection { condition, delay, victim } in during {
            let world = world.clone();
            conditions.spawn(async move {
                sleep(delay).await;
                (condition.inject)(world, victim).await;
            });
        }
        let volley = async {
            sleep(VOLLEY).await;
            volleys(world).await
        };
        let steady = offer(world, self.duration, self.rate);
        let (volley, steady, ()) = tokio::join!(volley, steady, self.record_traffic(world));
        join_all([volley.finish(), steady.finish()]).await;
        world.record(|history, _| history.scripted.end = history.requests.len());
        timeout(2 * EVENTUALLY, conditions.join_all()).await.expect("a condition never ends");
        until(TIMEOUT + SECOND, || is_idle(world)).await;
    }

    async fn record_traffic(self, world: &World) {
        let millis = if self.is_step { self.duration.as_millis() } else { 0 };
        for elapsed in (0..millis).map(|it| ms(it as u64)) {
            let before = world.network.sent();
            sleep(ms(1)).await;
            if world.network.sent() != before {
                world.workloads[0].history.lock().traffic.push(elapsed);
            }
        }
    }
}
