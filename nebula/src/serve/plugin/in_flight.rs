//! Counts the calls in flight that pass through a plugin, so that the plugin can outlive them.
//!
//! A call increments the count and then reads the closed flag. A retirement sets the flag and then
//! reads the count. All four are sequentially consistent, so one side always sees the other.

use std::sync::OnceLock;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// The calls of one plugin, in all chains that contain the plugin.
#[derive(Default)]
pub(crate) struct CallsInFlight {
    /// Whether calls are counted at all. Fixed by the first start, or as `true` by an earlier call.
    /// It never changes afterwards, so that each decrement has its increment.
    is_counted: OnceLock<bool>,
    calls: AtomicUsize,
    streams: AtomicUsize,
    /// Set while the plugin is retired: removed, replaced or restarted.
    is_closed: AtomicBool,
}

impl CallsInFlight {
    /// Admits calls. Those of a plugin that has nothing to stop are not counted, and pay nothing.
    pub(crate) fn start(&self, has_state: bool) {
        self.is_counted.get_or_init(|| has_state);
        self.set_closed(false);
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        self.is_closed.store(is_closed, SeqCst);
    }

    /// The number of calls, including streams.
    pub(crate) fn calls(&self) -> usize {
        self.calls.load(SeqCst)
    }

    pub(crate) fn streams(&self) -> usize {
        self.streams.load(SeqCst)
    }

    #[inline]
    pub(super) fn is_counted(&self) -> bool {
        *self.is_counted.get_or_init(|| true)
    }

    /// Counts a call until [`exit`](Self::exit), and returns whether the plugin admits the call.
    pub(super) fn enter(&self, is_stream: bool) -> bool {
        self.calls.fetch_add(1, SeqCst);
        if is_stream {
            self.streams.fetch_add(1, SeqCst);
        }
        !self.is_closed.load(SeqCst)
    }

    pub(super) fn exit(&self, is_stream: bool) {
        if is_stream {
            self.streams.fetch_sub(1, SeqCst);
        }
        self.calls.fetch_sub(1, SeqCst);
    }
}
