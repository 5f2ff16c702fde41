//! Concurrency and bandwidth limits for each remote cluster.

mod actors;
mod bandwidth;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nebula::extend::bridging::method_id;
use nebula::extend::util::Mutex;
use tokio::time::{Instant, sleep};

pub(crate) use self::actors::ActorCall;
use self::actors::ActorQueues;
use self::bandwidth::BandwidthLimiter;

/// Dynamic threshold: a flow gets another slot only while it has fewer than this many per free slot.
const DYNAMIC_THRESHOLD_FACTOR: u32 = 8;
/// Retry delay suggested to a cluster that exceeds its concurrency limit.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Limits on what each remote cluster may use of one bridge.
///
/// A call over the quota is rejected as overloaded, and has not run. Streams and events are
/// throttled. Methods and event types share the quota fairly, so a heavy one is limited first.
/// If the inner node has no [overload protection](nebula::NodeBuilder::overload_protection), the
/// quota is first come, first served.
///
/// ```
/// let mut quota = nebula_federation::Quota::default();
/// quota.bytes_per_second = 1_000_000;
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Quota {
    /// Maximum number of concurrent calls, including streams. Defaults to 1024. Zero allows none.
    ///
    /// One method gets at most eight ninths, rounded up, of the slots that the others leave. One
    /// actor gets an eighth of the quota, and so do the casts to one method. Further ones wait at
    /// the bridge, where a cast also waits for any other slot. At most 4,096 calls or 64 MiB wait,
    /// and 1,024 per actor or method.
    pub calls: u32,
    /// Maximum bytes per second of arguments, results, stream items and events. Defaults to 100
    /// MiB.
    ///
    /// Zero is treated as one. A call that has started runs to completion, and later calls of its
    /// method are rejected until the quota has refilled enough to cover its bytes.
    pub bytes_per_second: u64,
}

impl Default for Quota {
    fn default() -> Self {
        Self { calls: 1024, bytes_per_second: 100 << 20 }
    }
}

/// The unit of fairness within a quota. Only exports and imports have flows, which bounds their
/// number.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Flow {
    /// The arguments and replies of the method with this id.
    Calls(u64),
    /// Its stream items, which can wait and so must not get its calls rejected.
    Items(u64),
    Events(u64),
}

impl Flow {
    pub(crate) fn from_event(name: &str) -> Self {
        Self::Events(method_id(name, ""))
    }
}

/// The quota usage of one remote cluster.
#[derive(Debug)]
pub(crate) struct Usage {
    is_fair: bool,
    slots: Mutex<Slots>,
    bandwidth: Mutex<BandwidthLimiter>,
    actors: Mutex<ActorQueues>,
}

#[derive(Debug)]
struct Slots {
    free: u32,
    used: BTreeMap<Flow, u32>,
}

/// A call's slot, which is freed on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    usage: Arc<Usage>,
    flow: Flow,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut slots = self.usage.slots.lock();
        slots.free += 1;
        slots.used.entry(self.flow).and_modify(|used| *used -= 1);
    }
}

impl Usage {
    fn new(quota: Quota, is_fair: bool, now: Instant) -> Self {
        Self {
            is_fair,
            actors: Mutex::new(ActorQueues::new(quota.calls, is_fair)),
            slots: Mutex::new(Slots { free: quota.calls, used: BTreeMap::new() }),
            bandwidth: Mutex::new(BandwidthLimiter::new(quota.bytes_per_second, is_fair, now)),
        }
    }

    /// Admits a call with `bytes` of arguments, or returns the retry delay.
    pub(crate) fn admit(
        self: &Arc<Self>,
        flow: Flow,
        bytes: usize,
        now: Instant,
    ) -> Result<Permit, Duration> {
        let mut bandwidth = self.bandwidth.lock();
        let wait = bandwidth.charge(flow, 0, now);
        if !wait.is_zero() {
            return Err(wait);
        }
        let permit = self.try_acquire(flow).ok_or(RETRY_AFTER)?;
        bandwidth.charge(flow, bytes, now);
        Ok(permit)
    }

    /// Admits a call that [paces](Self::pace) itself, if the concurrency limit allows it.
    pub(crate) fn try_acquire(self: &Arc<Self>, flow: Flow) -> Option<Permit> {
        let Slots { free, used } = &mut *self.slots.lock();
        let used = used.entry(flow).or_default();
        if *free == 0 || (self.is_fair && *used >= free.saturating_mul(DYNAMIC_THRESHOLD_FACTOR)) {
            return None;
        }
        *used += 1;
        *free -= 1;
        Some(Permit { usage: Arc::clone(self), flow })
    }

    /// The number of bytes that may be sent in one burst.
    pub(crate) fn burst_bytes(&self) -> usize {
        self.bandwidth.lock().burst_bytes()
    }

    /// Charges `bytes` to the quota, and returns the delay before the flow may send more.
    pub(crate) fn charge(&self, flow: Flow, bytes: usize) -> Duration {
        self.bandwidth.lock().charge(flow, bytes, Instant::now())
    }

    /// Charges `bytes` to the quota, and waits until the flow may send more.
    pub(crate) async fn pace(&self, flow: Flow, bytes: usize) {
        let wait = self.charge(flow, bytes);
        if !wait.is_zero() {
            sleep(wait).await;
        }
    }
}

/// The quota usage of all remote clusters.
#[derive(Debug)]
pub(crate) struct UsageTable {
    quota: Quota,
    is_fair: bool,
    clusters: Mutex<BTreeMap<String, Arc<Usage>>>,
}

impl UsageTable {
    pub(crate) fn new(quota: Quota, is_fair: bool) -> Self {
        Self { quota, is_fair, clusters: Mutex::default() }
    }

    pub(crate) fn for_cluster(&self, cluster: &str, now: Instant) -> Arc<Usage> {
        let mut clusters = self.clusters.lock();
        if let Some(usage) = clusters.get(cluster) {
            return Arc::clone(usage);
        }
        let usage = Arc::new(Usage::new(self.quota, self.is_fair, now));
        clusters.insert(cluster.to_owned(), Arc::clone(&usage));
        usage
    }

    /// Evicts the entries of idle clusters.
    pub(crate) fn evict_idle(&self, now: Instant) {
        let is_used = |usage: &Arc<Usage>| {
            Arc::strong_count(usage) > 1 || !usage.bandwidth.lock().is_idle(now)
        };
        self.clusters.lock().retain(|_, usage| is_used(usage));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FLOW: Flow = Flow::Calls(1);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn call_is_rejected_until_bandwidth_quota_refills() {
        let (usages, now) =
            (UsageTable::new(Quota { calls: 9, bytes_per_second: 1000 }, true), Instant::now());
        assert!(usages.for_cluster("us", now).admit(FLOW, 3000, now).is_ok());
        usages.evict_idle(now + SECOND);
        assert_eq!(usages.for_cluster("us", now).admit(FLOW, 1, now + SECOND).unwrap_err(), SECOND);
        assert!(usages.for_cluster("eu", now).admit(FLOW, 1, now + SECOND).is_ok());
        assert!(usages.for_cluster("us", now).admit(FLOW, 1, now + 2 * SECOND).is_ok());
        usages.evict_idle(now + 9 * SECOND);
        assert!(usages.clusters.lock().is_empty());
    }
}
