//! Limits the calls of an attached leaf, with the generic cell rate algorithm (GCRA).

use std::time::Duration;

use tokio::time::Instant;

use super::Channel;
use crate::sync::Mutex;

const BURST: Duration = Duration::from_secs(2);
const BYTES_PER_CALL: usize = 16 << 10;
/// The retry delay if too many calls are in flight.
const RETRY_AFTER: Duration = Duration::from_millis(100);

/// The time until which the leaf has used up its rate.
#[derive(Debug)]
pub(super) struct LeafQuota(Mutex<Instant>);

impl Channel {
    /// Marks the peer as a leaf of this hub, which stays so until the connection closes.
    pub(crate) fn mark_attached(&self) {
        self.quota.get_or_init(|| LeafQuota(Mutex::new(Instant::now())));
        self.stop_port_probes();
    }

    pub(crate) fn has_attached_leaf(&self) -> bool {
        self.quota.get().is_some()
    }

    pub(crate) fn add_to_quota(&self, bytes: usize) {
        if let Some(LeafQuota(used_until)) = self.quota.get() {
            *used_until.lock() += Duration::from_secs((bytes / BYTES_PER_CALL) as u64)
                / self.server.limits.leaf_calls_per_second.max(1);
        }
    }

    /// Charges a request with this many bytes, or returns the retry delay.
    #[inline]
    pub(in crate::rpc) fn charge_quota(&self, bytes: usize, now: Instant) -> Result<(), Duration> {
        let Some(LeafQuota(used_until)) = self.quota.get() else { return Ok(()) };
        let rate = self.server.limits.leaf_calls_per_second;
        if self.running.count() >= rate as usize {
            return Err(RETRY_AFTER);
        }
        let mut used_until = used_until.lock();
        if *used_until > now + BURST {
            return Err(*used_until - (now + BURST));
        }
        let calls = 1 + bytes / BYTES_PER_CALL;
        *used_until = now.max(*used_until) + Duration::from_secs(calls as u64) / rate;
        Ok(())
    }
}
