//! Remembers signed calls until they expire, so that none is admitted twice.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::time::Duration;

use crate::identity::NodeId;
use crate::rpc::HandlerError;

/// The longest time for which a caller makes a call valid.
pub(crate) const MAX_VALIDITY: Duration = Duration::from_secs(600);
/// The same for a recipient, whose clock may have stopped since the caller read it.
const MAX_ACCEPTED_MS: u64 = 2 * 1000 * MAX_VALIDITY.as_secs();
const CAPACITY: usize = 1 << 20;
/// The second half of the capacity is reserved for callers with fewer entries than this.
const LIGHT_CALLER_ENTRIES: usize = 256;

#[derive(Debug, Default)]
pub(super) struct ReplayCache {
    /// The caller of each call, by its expiry and its hash.
    calls: BTreeMap<(u64, [u8; 16]), CallerKey>,
    counts: BTreeMap<CallerKey, usize>,
    /// Tasks may take the lock in another order than they have read the clock.
    latest: u64,
}

type CallerKey = [u8; 8];

impl ReplayCache {
    pub(super) fn admit(
        &mut self,
        caller: &NodeId,
        call: &blake3::Hash,
        expires: u64,
        now: u64,
    ) -> Result<(), HandlerError> {
        self.expire(now);
        if expires.checked_sub(self.latest).is_none_or(|left| left > MAX_ACCEPTED_MS) {
            return Err(HandlerError::Draining);
        }
        let call = (expires, call.as_bytes().first_chunk().copied().unwrap_or_default());
        if self.calls.contains_key(&call) {
            return Err(super::denied("the call was delivered before"));
        }
        let caller = caller.as_bytes().first_chunk().copied().unwrap_or_default();
        let is_heavy = self.counts.get(&caller).is_some_and(|count| *count >= LIGHT_CALLER_ENTRIES);
        if self.calls.len() >= if is_heavy { CAPACITY / 2 } else { CAPACITY } {
            return Err(HandlerError::Overloaded { retry_after: Duration::from_millis(100) });
        }
        self.calls.insert(call, caller);
        *self.counts.entry(caller).or_default() += 1;
        Ok(())
    }

    fn expire(&mut self, now: u64) {
        self.latest = self.latest.max(now);
        while let Some(call) = self.calls.first_entry().filter(|entry| entry.key().0 < self.latest)
        {
            if let Entry::Occupied(mut count) = self.counts.entry(call.remove()) {
                *count.get_mut() -= 1;
                if *count.get() == 0 {
                    count.remove();
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALLER: NodeId = NodeId::from_bytes([1; 32]);

    fn call(number: usize) -> blake3::Hash {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&(number as u64).to_be_bytes());
        bytes.into()
    }

    #[test]
    fn call_is_admitted_once_at_any_sequence_of_times() {
        let mut cache = ReplayCache::default();
        assert_eq!(cache.admit(&CALLER, &call(1), 100, 50), Ok(()));
        for now in [50, 100, 101, 99] {
            assert!(cache.admit(&CALLER, &call(1), 100, now).is_err(), "at {now}");
        }
        assert!(cache.calls.is_empty() && cache.counts.is_empty());
        assert!(cache.admit(&CALLER, &call(2), 102 + MAX_ACCEPTED_MS, 101).is_err());
    }

    #[test]
    fn heavy_caller_leaves_capacity_for_others() {
        let mut cache = ReplayCache::default();
        let admitted =
            (0..).take_while(|number| cache.admit(&CALLER, &call(*number), 9, 0).is_ok());
        assert_eq!(admitted.count(), CAPACITY / 2);
        assert_eq!(cache.admit(&NodeId::from_bytes([2; 32]), &call(CAPACITY), 9, 0), Ok(()));
    }
}
