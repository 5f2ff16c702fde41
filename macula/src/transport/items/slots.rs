//! The limit on streaming calls to one peer.
//!
//! Any method can take all shared slots. Beyond those, a method gets a reserved slot while it has
//! fewer calls than the reserve has free slots (a dynamic threshold). So each stalled method leaves
//! half of the remaining reserve for the others.

use std::collections::BTreeMap;

use crate::limits::{RESERVED_STREAMING_CALLS, STREAMING_CALLS};

/// The method of each outgoing call that may receive a streamed response, by call id.
#[derive(Debug, Default)]
pub(super) struct CallSlots {
    shared: BTreeMap<u64, u64>,
    reserved: BTreeMap<u64, u64>,
}

impl CallSlots {
    pub(super) fn is_full(&self, method: u64) -> bool {
        if self.has_shared_slot() {
            return false;
        }
        let free = (RESERVED_STREAMING_CALLS as usize).saturating_sub(self.reserved.len());
        self.methods().filter(|other| *other == method).take(free).count() == free
    }

    pub(super) fn methods(&self) -> impl Iterator<Item = u64> {
        self.reserved.values().chain(self.shared.values()).copied()
    }

    pub(super) fn insert(&mut self, call: u64, method: u64) {
        let slots = if self.has_shared_slot() { &mut self.shared } else { &mut self.reserved };
        slots.insert(call, method);
    }

    pub(super) fn remove(&mut self, call: u64) {
        self.shared.remove(&call);
        self.reserved.remove(&call);
    }

    fn has_shared_slot(&self) -> bool {
        self.shared.len() < STREAMING_CALLS as usize
    }
}
