//! What the manual promises for an operation.

use std::time::Duration;

/// The default timeout of a call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const WORK_TIME: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub(crate) struct Contract {
    pub(crate) targets: Targets,
    /// Whether the caller names the providers of the inventory.
    pub(crate) has_replica_set: bool,
    pub(crate) completion: Completion,
    pub(crate) is_idempotent: bool,
    /// Whether the sender keeps a request in its queue until a handler has returned.
    pub(crate) is_held_by_sender: bool,
    /// Whether one queue feeds one handler, so that requests start in their order.
    pub(crate) is_ordered: bool,
    /// The items that a stream carries, in either direction.
    pub(crate) items: &'static [u32],
    /// How long a request takes in a healthy cluster, without the network.
    pub(crate) latency: Duration,
    /// The timeout of a request. That of a stream restarts with each item.
    pub(crate) timeout: Duration,
    /// The timeout of each provider, if it begins only when that provider is called.
    pub(crate) timeout_per_provider: Option<Duration>,
    /// Whether a request runs a handler. An event only reaches subscriptions.
    pub(crate) has_handlers: bool,
    /// Whether a handler calls other providers, and fails without them.
    pub(crate) has_nested_calls: bool,
    /// Whether handlers are cancelled at the deadline of the request.
    pub(crate) cancels_handlers: bool,
    /// Whether a handler that has started keeps running if its caller leaves.
    pub(crate) outlives_caller: bool,
    /// Whether the first reply cancels the other handlers of the request.
    pub(crate) cancels_losers: bool,
    /// Failover is required only while at most this many providers are lost.
    pub(crate) survivable_losses: usize,
    /// Whether "not found" covers only the providers that the caller can reach.
    pub(crate) ignores_lost_holders: bool,
    /// Whether providers reload their state whenever they may have missed a request.
    pub(crate) resynchronizes: bool,
    /// Whether providers serve only under a lease, which the smaller side of a partition loses.
    pub(crate) needs_lease: bool,
    /// Whether messages are so long that the codec pools their buffers.
    pub(crate) has_long_messages: bool,
    /// The size of all requests together, if the logs of the path keep so much of them that it
    /// would look like a leak.
    pub(crate) logged_bytes: usize,
    /// The number of healthy providers that can carry the load.
    pub(crate) min_providers: usize,
    /// Whether a request does not start while a member is missing.
    pub(crate) needs_all_members: bool,
}

impl Contract {
    pub(crate) const CALL: Self = Self {
        targets: Targets::Any,
        has_replica_set: false,
        completion: Completion::Replied,
        is_idempotent: false,
        is_held_by_sender: false,
        is_ordered: false,
        items: &[],
        latency: WORK_TIME,
        timeout: TIMEOUT,
        timeout_per_provider: None,
        has_handlers: true,
        has_nested_calls: false,
        cancels_handlers: true,
        outlives_caller: false,
        cancels_losers: false,
        survivable_losses: usize::MAX,
        ignores_lost_holders: false,
        resynchronizes: false,
        needs_lease: false,
        has_long_messages: false,
        logged_bytes: 0,
        min_providers: 1,
        needs_all_members: false,
    };

    /// A call of a method that is not idempotent, and has no stream.
    pub(crate) const WRITE: Self = Self { outlives_caller: true, ..Self::CALL };

    pub(crate) fn is_multicast(&self) -> bool {
        matches!(self.targets, Targets::All | Targets::First | Targets::Majority)
    }
}

impl Default for Contract {
    fn default() -> Self {
        Self::CALL
    }
}

/// Who must handle a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Targets {
    /// One provider, which load balancing and the routing rules choose.
    Any,
    /// One provider of a list, or one worker of a queue group.
    Listed,
    /// One provider, which the request's key determines.
    Owner,
    All,
    First,
    Majority,
    Subscribers,
}

/// What `Ok` means.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Completion {
    /// The work is done, and the caller has its receipt.
    Replied,
    /// The work is done.
    Acknowledged,
    /// The work will be done, unless something fails.
    Queued,
    /// The work will be done.
    Stored,
}
