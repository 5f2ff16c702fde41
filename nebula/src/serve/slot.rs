//! A slot holds the current service of one name on a node, while services start, change and stop.
//!
//! Every client call reads the slot. The first service in a slot is stored in a write-once cell, so
//! it is found with one atomic load. Later services can be swapped while in use, so reading them
//! also costs a reference count increment.

// A call keeps the version that it started with. The first entry stays in memory until the node
// shuts down, so it holds the implementation only weakly: files and connection pools are released
// when the service stops, and a later call is rejected as not executed.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Deref;
use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use nebula_util::sync::Mutex;

use super::served::ServedService;

const EMPTY: u8 = 0;
const FIRST: u8 = 1;
const REPLACEMENT: u8 = 2;

/// The slot of one service name.
#[derive(Default)]
pub(crate) struct ServiceSlot {
    /// Whether `first`, `replacement` or neither holds the current service.
    state: AtomicU8,
    first: OnceLock<Arc<ServedService>>,
    replacement: ArcSwapOption<ServedService>,
    /// Locked while the slot changes.
    write_lock: Mutex<()>,
}

/// A reference to the service in a slot.
pub(crate) enum ServedServiceRef<'s> {
    First(&'s Arc<ServedService>),
    Replacement(Arc<ServedService>),
}

impl ServiceSlot {
    /// Returns the current service.
    #[inline]
    pub(crate) fn get(&self) -> Option<ServedServiceRef<'_>> {
        match self.state.load(Ordering::Acquire) {
            FIRST => self.first.get().map(ServedServiceRef::First),
            REPLACEMENT => self.replacement.load_full().map(ServedServiceRef::Replacement),
            _ => None,
        }
    }

    /// Returns the current service, if it accepts calls.
    #[inline]
    pub(crate) fn get_if_open(&self) -> Option<ServedServiceRef<'_>> {
        self.get().filter(|served| !served.is_closed())
    }

    /// Stores a service, and replaces the current one.
    pub(crate) fn put(&self, served: Arc<ServedService>) {
        let _guard = self.write_lock.lock();
        match self.first.set(Arc::clone(&served)) {
            Ok(()) => self.state.store(FIRST, Ordering::Release),
            Err(_) => {
                self.replacement.store(Some(served));
                self.state.store(REPLACEMENT, Ordering::Release);
            }
        }
    }

    /// Removes the current service.
    pub(crate) fn clear(&self) {
        let _guard = self.write_lock.lock();
        self.state.store(EMPTY, Ordering::Release);
        self.replacement.store(None);
    }
}

impl fmt::Debug for ServiceSlot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ServiceSlot").field(&self.get().as_deref()).finish()
    }
}

impl ServedServiceRef<'_> {
    /// Converts the reference to an owned one.
    pub(crate) fn into_arc(self) -> Arc<ServedService> {
        match self {
            Self::First(served) => Arc::clone(served),
            Self::Replacement(served) => served,
        }
    }
}

impl Deref for ServedServiceRef<'_> {
    type Target = Arc<ServedService>;

    #[inline]
    fn deref(&self) -> &Arc<ServedService> {
        match self {
            Self::First(served) => served,
            Self::Replacement(served) => served,
        }
    }
}

/// All slots of a node, by wire name. A slot is never removed.
#[derive(Debug, Default)]
pub(crate) struct ServiceSlots(Mutex<BTreeMap<String, Arc<ServiceSlot>>>);

impl ServiceSlots {
    /// Returns the slot of this name, and creates it if necessary. The number of slots is bounded
    /// by the number of service names in the program.
    pub(crate) fn slot(&self, service: &str) -> Arc<ServiceSlot> {
        let mut slots = self.0.lock();
        if let Some(slot) = slots.get(service) {
            return Arc::clone(slot);
        }
        Arc::clone(slots.entry(service.to_owned()).or_default())
    }

    /// Returns the slot of this name, if it exists.
    pub(crate) fn get(&self, service: &str) -> Option<Arc<ServiceSlot>> {
        self.0.lock().get(service).cloned()
    }

    /// Returns the current service of this name.
    pub(crate) fn served(&self, service: &str) -> Option<Arc<ServedService>> {
        self.get(service)?.get().map(ServedServiceRef::into_arc)
    }

    /// Returns all current services, sorted by name.
    pub(crate) fn all(&self) -> Vec<Arc<ServedService>> {
        self.0
            .lock()
            .values()
            .filter_map(|slot| slot.get())
            .map(ServedServiceRef::into_arc)
            .collect()
    }
}
