//! Handles through which a caller observes a request in flight.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use nebula_util::discard::Discard as _;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::Instant;

use super::CallControl;
use super::channel::Channel;

/// What a caller knows of a request that has no reply yet.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Progress {
    /// The request waits for a connection, or for capacity on it.
    Unsent,
    /// The node may be running the request.
    Sent,
    /// The connection that carries the request is unresponsive.
    Unresponsive,
    /// The node forwards the request, and reports that the node which runs it is unresponsive.
    StalledBeyond,
}

/// The channel and the id of a request, once a boxed future has sent it.
#[derive(Clone, Default)]
pub(super) struct RequestSlot(Arc<OnceLock<(Arc<Channel>, u64)>>);

impl RequestSlot {
    pub(super) fn set(&self, channel: &Arc<Channel>, id: u64) {
        self.0.get_or_init(|| (Arc::clone(channel), id));
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let (channel, id) = self.0.get()?;
        channel.calls().peek(*id).map(|call| call.budget.deadline())
    }

    pub(super) fn progress(&self) -> Progress {
        self.0.get().map_or(Progress::Unsent, |(channel, id)| channel.progress(*id))
    }
}

/// Tracks a request's deadline extension, for a caller that awaits several requests concurrently.
/// Clones share the same request.
#[derive(Clone, Debug, Default)]
pub struct DeadlineExtension(Arc<SharedExtension>);

#[derive(Debug, Default)]
struct SharedExtension {
    micros: AtomicU64,
    /// The incoming call that the request forwards.
    forwarded_call: Option<CallControl>,
    /// Receives each extension, with the number that identifies the request.
    observer: Option<(UnboundedSender<(u64, Duration)>, u64)>,
}

impl DeadlineExtension {
    /// Creates the tracker for a request that forwards `forwarded_call`. Extending the request also
    /// extends `forwarded_call`.
    pub fn passed_to(forwarded_call: CallControl) -> Self {
        Self(Arc::new(SharedExtension {
            micros: AtomicU64::new(0),
            forwarded_call: Some(forwarded_call),
            observer: None,
        }))
    }

    /// The request's budget bounds the number of messages.
    pub(crate) fn observed(observer: UnboundedSender<(u64, Duration)>, request: u64) -> Self {
        Self(Arc::new(SharedExtension {
            observer: Some((observer, request)),
            ..Default::default()
        }))
    }

    /// The total extension.
    pub fn by(&self) -> Duration {
        Duration::from_micros(self.0.micros.load(Ordering::Acquire))
    }

    pub(crate) fn add(&self, granted: Duration) {
        let micros = u64::try_from(granted.as_micros()).unwrap_or(u64::MAX);
        self.0.micros.fetch_add(micros, Ordering::AcqRel);
        if let Some((observer, request)) = &self.0.observer {
            observer.send((*request, granted)).discard("the receiver may be gone");
        }
        if let Some(forwarded_call) = &self.0.forwarded_call {
            forwarded_call.extend(granted).discard("the outer call has finished");
        }
    }
}

/// Tracks whether a request has been sent, for a caller that abandons the request. Clones share the
/// same flag.
#[derive(Clone, Debug, Default)]
pub struct SentFlag(Arc<AtomicBool>);

impl SentFlag {
    /// Whether any part of the request may have been sent.
    pub fn yet(&self) -> bool {
        self.0.load(Ordering::Acquire)
    }

    pub(crate) fn set(&self) {
        self.0.store(true, Ordering::Release);
    }
}
