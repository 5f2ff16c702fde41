//! The admission gates of a service.

use std::sync::Arc;

use macula::rpc::admission::{CastCapacity, Gate};

use crate::contract::info::{ServiceInfo, is_internal_service};

/// The default limits of running and of queued calls.
pub(crate) const DEFAULT_CONCURRENT: u32 = 1024;
pub(crate) const DEFAULT_QUEUE: u32 = 1024;
/// A keyed service holds at most this many times its `queue` in all mailboxes together.
const TOTAL_MAILBOX_CAPACITY_FACTOR: usize = 16;

/// The gates of one service. Methods are identified by their position.
pub(crate) struct ServiceGates {
    /// The gate for methods without a dedicated gate. If the service sets a limit, it applies to
    /// all methods. Otherwise each method has its own gate, so that a hung method takes no slots
    /// from the others (a bulkhead).
    pub(crate) shared: Arc<Gate>,
    /// The dedicated gates, by method position and as a list.
    by_method_index: Box<[Option<Arc<Gate>>]>,
    pub(crate) dedicated: Vec<Arc<Gate>>,
}

impl ServiceGates {
    /// Creates the gates that the attributes define.
    pub(crate) fn new(info: &ServiceInfo) -> Self {
        let (running, queue) = limits_or_default(info.concurrency(), info.queue_len());
        // Calls of one actor wait for each other however many others run, and internal services
        // have their own flow control.
        let is_adaptive = !info.is_keyed() && !is_internal_service(info.service_name());
        let shared = Gate::new(running, queue);
        let by_method_index = info.by_index(|method| {
            let bounded = method.concurrency().is_some() || method.queue_len().is_some();
            let (method_running, method_queue) =
                limits_or_default(method.concurrency(), method.queue_len());
            let gate = match info.concurrency() {
                Some(_) => bounded.then(|| Gate::within(&shared, method_running, method_queue)),
                None if bounded => Some(Gate::new(method_running, method_queue)),
                None if is_adaptive && !method.has_streams() => {
                    Some(Gate::adaptive(running, queue))
                }
                None => Some(Gate::new(running, queue)),
            };
            if method.concurrency().or(info.concurrency()).is_some() {
                gate.as_ref().unwrap_or(&shared).set_cast_capacity(CastCapacity::Declared);
            }
            gate
        });
        let dedicated = by_method_index.iter().flatten().cloned().collect();
        Self { shared, by_method_index: by_method_index.into(), dedicated }
    }

    /// Creates the gate through which calls enter a keyed service. It only bounds their total,
    /// because a call takes its slot after it has waited for its actor. It has no queue, which
    /// would reorder calls.
    pub(crate) fn for_keyed_service(info: &ServiceInfo) -> Self {
        let methods =
            info.methods().iter().map(|method| method.concurrency().unwrap_or(0) as usize);
        let (running, queue) = limits_or_default(info.concurrency(), info.queue_len());
        let waiting =
            queue.max(DEFAULT_QUEUE as usize).saturating_mul(TOTAL_MAILBOX_CAPACITY_FACTOR);
        let total = methods.fold(running.saturating_add(waiting), usize::saturating_add);
        let shared = Gate::new(total, 0);
        shared.set_cast_capacity(CastCapacity::Fixed);
        Self { shared, by_method_index: Box::default(), dedicated: Vec::new() }
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Gate> {
        self.dedicated.iter().chain([&self.shared]).map(Arc::as_ref)
    }

    #[inline]
    pub(crate) fn for_method(&self, method_index: u16) -> &Arc<Gate> {
        self.by_method_index
            .get(usize::from(method_index))
            .and_then(Option::as_ref)
            .unwrap_or(&self.shared)
    }
}

fn limits_or_default(running: Option<u32>, queue: Option<u32>) -> (usize, usize) {
    (running.unwrap_or(DEFAULT_CONCURRENT) as usize, queue.unwrap_or(DEFAULT_QUEUE) as usize)
}
