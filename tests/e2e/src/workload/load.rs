use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nebula::Node;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::{Outcome, Site, Work};

/// The interval at which calls are started.
const TICK: Duration = Duration::from_millis(5);

/// Open-loop load: calls start at a steady rate, whether or not earlier calls have finished. A slow
/// node therefore gets as many calls as a fast one.
#[derive(Debug)]
pub struct Load {
    stop: Arc<AtomicBool>,
    caller: JoinHandle<Vec<Outcome>>,
}

impl Load {
    /// Starts making `rate` calls per second from one node.
    pub fn start(site: &Site, node: &Node, rate: u64, work: Work, timeout: Duration) -> Self {
        let stop = Arc::<AtomicBool>::default();
        let (site, node, stopped) = (site.clone(), node.clone(), Arc::clone(&stop));
        let caller = tokio::spawn(async move {
            let (start, mut made) = (Instant::now(), 0);
            let (mut calls, mut outcomes) = (JoinSet::new(), Vec::new());
            let mut ticks = interval(TICK);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
            while !stopped.load(Ordering::Relaxed) {
                ticks.tick().await;
                let due = start.elapsed().as_micros() * u128::from(rate) / 1_000_000;
                while made < due {
                    let (site, node) = (site.clone(), node.clone());
                    calls.spawn(async move { work.once(&site, &node, timeout).await });
                    made += 1;
                }
                while let Some(ended) = calls.try_join_next() {
                    outcomes.push(ended.expect("a call panicked"));
                }
            }
            outcomes.extend(calls.join_all().await);
            outcomes
        });
        Self { stop, caller }
    }

    /// Stops making calls, waits for those in flight, and returns all outcomes.
    ///
    /// # Panics
    /// If a call panicked.
    pub async fn stop(self) -> Vec<Outcome> {
        self.stop.store(true, Ordering::Relaxed);
        self.caller.await.expect("the load generator panicked")
    }
}
