//! Concurrency and bandwidth limits for each remote cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use macula::sync::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep};

/// Burst allowance: how long unused bandwidth accumulates.
const BURST: Duration = Duration::from_secs(1);
/// Retry delay suggested to a cluster that exceeds its concurrency limit.
const RETRY_AFTER: Duration = Duration::from_millis(50);

/// Limits on what each remote cluster may use of one bridge.
///
/// A call over the quota is rejected as overloaded, and has not run. Streams and events are
/// throttled.
///
/// ```
/// let mut quota = nebula_federation::Quota::default();
/// quota.bytes_per_second = 1_000_000;
/// ```
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct Quota {
    /// Maximum number of concurrent calls, including streams. Defaults to 1024. Zero allows none.
    pub calls: u32,
    /// Maximum bytes per second of arguments, results, stream items and events. Defaults to 100
    /// MiB.
    ///
    /// Zero is treated as one. A call that has started runs to completion, and later calls are
    /// rejected until the quota has refilled enough to cover its bytes.
    ///
    /// A stream that uses the whole quota therefore makes the bridge reject that cluster's calls.
    pub bytes_per_second: u64,
}

impl Default for Quota {
    fn default() -> Self {
        Self { calls: 1024, bytes_per_second: 100 << 20 }
    }
}

/// The quota usage of one remote cluster.
#[derive(Debug)]
pub(crate) struct Usage {
    calls: Arc<Semaphore>,
    bytes_per_second: f64,
    /// The theoretical arrival time of GCRA: when all bytes so far would have been sent at the
    /// allowed rate. It may be up to [`BURST`] in the future without causing a wait.
    used_until: Mutex<Instant>,
}

impl Usage {
    fn new(quota: Quota, now: Instant) -> Self {
        let calls = Arc::new(Semaphore::new((quota.calls as usize).min(Semaphore::MAX_PERMITS)));
        let bytes_per_second = quota.bytes_per_second.max(1) as f64;
        Self { calls, bytes_per_second, used_until: Mutex::new(now) }
    }

    /// Admits a call with `bytes` of arguments, or returns the retry delay.
    pub(crate) fn admit(
        &self,
        bytes: usize,
        now: Instant,
    ) -> Result<OwnedSemaphorePermit, Duration> {
        let mut until = self.used_until.lock();
        let wait = until.saturating_duration_since(now + BURST);
        if !wait.is_zero() {
            return Err(wait);
        }
        let permit = self.begin().ok_or(RETRY_AFTER)?;
        *until = (*until).max(now) + self.time_for(bytes);
        Ok(permit)
    }

    /// Admits a call that [paces](Self::pace) itself, if the concurrency limit allows it.
    pub(crate) fn begin(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.calls).try_acquire_owned().ok()
    }

    /// The number of bytes that may be sent in one burst.
    pub(crate) fn burst_bytes(&self) -> usize {
        (self.bytes_per_second * BURST.as_secs_f64()) as usize
    }

    /// Charges `bytes` to the quota, and returns the delay before more may be sent.
    pub(crate) fn count(&self, bytes: usize, now: Instant) -> Duration {
        let mut until = self.used_until.lock();
        *until = (*until).max(now) + self.time_for(bytes);
        until.saturating_duration_since(now + BURST)
    }

    fn time_for(&self, bytes: usize) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_second)
    }

    /// Charges `bytes` to the quota, and waits until more may be sent.
    pub(crate) async fn pace(&self, bytes: usize) {
        let wait = self.count(bytes, Instant::now());
        if !wait.is_zero() {
            sleep(wait).await;
        }
    }
}

/// The quota usage of all remote clusters.
#[derive(Debug)]
pub(crate) struct Usages {
    quota: Quota,
    clusters: Mutex<BTreeMap<String, Arc<Usage>>>,
}

impl Usages {
    pub(crate) fn new(quota: Quota) -> Self {
        Self { quota, clusters: Mutex::default() }
    }

    pub(crate) fn for_cluster(&self, cluster: &str, now: Instant) -> Arc<Usage> {
        let mut clusters = self.clusters.lock();
        if let Some(usage) = clusters.get(cluster) {
            return Arc::clone(usage);
        }
        let usage = Arc::new(Usage::new(self.quota, now));
        clusters.insert(cluster.to_owned(), Arc::clone(&usage));
        usage
    }

    /// Evicts the entries of idle clusters.
    pub(crate) fn evict_idle(&self, now: Instant) {
        let is_used =
            |usage: &Arc<Usage>| Arc::strong_count(usage) > 1 || *usage.used_until.lock() > now;
        self.clusters.lock().retain(|_, usage| is_used(usage));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn call_is_rejected_until_bandwidth_quota_refills() {
        let (usages, now) =
            (Usages::new(Quota { calls: 9, bytes_per_second: 1000 }), Instant::now());
        assert!(usages.for_cluster("us", now).admit(3000, now).is_ok());
        usages.evict_idle(now + SECOND);
        assert_eq!(usages.for_cluster("us", now).admit(1, now + SECOND).unwrap_err(), SECOND);
        assert!(usages.for_cluster("eu", now).admit(1, now + SECOND).is_ok());
        assert!(usages.for_cluster("us", now).admit(1, now + 2 * SECOND).is_ok());
        usages.evict_idle(now + 9 * SECOND);
        assert!(usages.clusters.lock().is_empty());
    }
}
