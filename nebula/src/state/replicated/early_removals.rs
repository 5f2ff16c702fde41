//! Removals before the initial sync.
//!
//! A removal affects only the values that its node has seen, and replication starts with a node's
//! first use of an object. So early removals are repeated once the state has arrived.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::logic::store::accounted_bytes;
use super::logic::versions::ValueLocation;
use super::service::ReplicatedHub;
use crate::state::handle::ObjectHandle;
use crate::state::key_forms::EntryDecoder;
use crate::state::{MAX_BYTES, SharedError};

#[derive(Debug, Default)]
pub(crate) struct EarlyRemovals {
    /// The time of each removal, and the decoder that finds other encodings of its key.
    pending: BTreeMap<ValueLocation, (u64, EntryDecoder)>,
    /// The size of all removals that were ever pending.
    bytes: usize,
    is_closed: bool,
}

impl EarlyRemovals {
    /// Records a removal, unless the state has arrived.
    pub(super) fn record(
        &mut self,
        location: ValueLocation,
        now: u64,
        decoder: EntryDecoder,
    ) -> Result<(), SharedError> {
        if self.is_closed {
            return Ok(());
        }
        if !self.pending.contains_key(&location) {
            if self.bytes >= MAX_BYTES {
                return Err(SharedError::Full { limit: MAX_BYTES });
            }
            self.bytes += accounted_bytes(&location, &[]);
        }
        self.pending.insert(location, (now, decoder));
        Ok(())
    }

    pub(super) fn any_recorded(&self) -> bool {
        self.bytes > 0
    }
}

impl ReplicatedHub {
    pub(super) fn repeat_early_removals(&self) {
        let pending = self.with(|state| {
            state.early_removals.is_closed = true;
            std::mem::take(&mut state.early_removals.pending)
        });
        for (ValueLocation { object, key }, (time, decoder)) in pending {
            let handle = ObjectHandle { hub: Arc::clone(&self.hub), id: object, decoder };
            handle.with_key_lookup(|state, keys| {
                for key in keys.equivalents(&key).cloned() {
                    let location = ValueLocation { object: Arc::clone(&handle.id), key };
                    state.replica.remove_older(&location, time);
                }
            });
        }
    }
}
