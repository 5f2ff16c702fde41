//! The first dimension: what a user does.

pub(crate) mod actors;
pub(crate) mod annotated;
mod backlogs;
mod calls;
mod coherent_cache;
mod dht;
pub(crate) mod exclusion;
mod invalidation;
mod jobs;
mod multicast;
mod private;
pub(crate) mod pubsub;
mod reliant;
pub(crate) mod service;
mod shared_state;
mod streams;

use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::{Node, NodeBuilder};

use crate::Task;
use crate::history::{Contract, Outcome, WORK_TIME};
use crate::workload::{Caller, Provider, Ticket};

pub(crate) const OPERATIONS: &[Operation] = &[
    calls::UNARY,
    calls::IDEMPOTENT,
    calls::CAST,
    calls::HEDGED,
    calls::EXTENDED,
    calls::PICK,
    calls::DECLINED,
    calls::LOOKUP,
    streams::STREAM,
    streams::UPLOAD,
    streams::LATE_UPLOAD,
    streams::BROKEN_UPLOAD,
    private::PRIVATE,
    multicast::ALL,
    multicast::ROLLING,
    multicast::ROLLING_STREAM,
    multicast::FIRST,
    multicast::SEARCH,
    multicast::QUORUM,
    multicast::AMONG,
    multicast::AMONG_ALL,
    multicast::AMONG_QUORUM,
    actors::keyed::KEYED,
    actors::keyed::PIPELINED,
    exclusion::locks::LOCK,
    jobs::JOB,
    pubsub::events::EVENT,
    pubsub::events::FEED,
    pubsub::queue_groups::GROUP,
    pubsub::queue_groups::ACKED_GROUP,
    pubsub::queue_groups::NESTED_GROUP,
    dht::AMONG_DHT,
    dht::RECORD_DHT,
    shared_state::SHARED,
    invalidation::INVALIDATION,
];

/// Only [scripts](crate::script) use these, because they are too long or too costly for every cell.
pub(crate) const SCRIPTED_OPERATIONS: &[Operation] = &[
    calls::LONG_UNARY,
    calls::LONG_IDEMPOTENT,
    calls::LEAF_LOOKUP,
    streams::SLOW_STREAM,
    streams::LONG_UPLOAD,
    streams::STALLED_UPLOAD,
    actors::wallets::ORDERED_CASTS,
    actors::wallets::BULK_CASTS,
    backlogs::SLOW_CASTS,
    backlogs::MANY_SLOW_CASTS,
    backlogs::SERIAL_CASTS,
    pubsub::queue_groups::LONE_GROUP,
    exclusion::locks::REPLICATED_LOCK,
    actors::wallets::TRANSFER,
    actors::wallets::VOTED_TRANSFER,
    shared_state::BUSY_SHARED,
    shared_state::LARGE_SHARED,
    shared_state::PERSISTED,
    calls::BUSY_CASTS,
    calls::BUSY_IDEMPOTENT,
    annotated::ANNOTATED,
    pubsub::queue_groups::IDEMPOTENT_GROUP,
    pubsub::queue_groups::BULKY_GROUP,
    pubsub::queue_groups::COARSE_GROUP,
    pubsub::events::LAGGING_EVENT,
    pubsub::events::NARROW_FEED,
    pubsub::retained::RETAINED,
    pubsub::retained::SHARED_RETAINED,
    actors::hot_actor::HOT_ACTOR,
    invalidation::SLOW_INVALIDATION,
    exclusion::leaders::SINGLETON,
    exclusion::leaders::PERIODIC,
    reliant::RELIANT_PERIODIC,
    reliant::RELIANT_SINGLETON,
    reliant::RELIANT_GROUP,
    reliant::LATE_RELIANT_GROUP,
];

pub(crate) struct Operation {
    /// Also the name of the operation's service.
    pub(crate) name: &'static str,
    pub(crate) contract: Contract,
    /// The most requests per second. Only an operation that is load balanced needs many.
    pub(crate) rate: u32,
    /// The number of concurrent requests that a script has in flight when its first fault begins.
    pub(crate) volley: usize,
    /// How many volleys a script sends, at about 14 per second.
    pub(crate) volleys: usize,
    /// How long a handler works.
    pub(crate) work_time: Duration,
    /// The same requests without an option that guarantees more.
    pub(crate) simpler: Option<&'static Operation>,
    /// Whether its requests need the same grants, and are recorded in the same way, as those of
    /// a simpler operation.
    pub(crate) is_variant: bool,
    /// Applies to every node.
    pub(crate) configure: fn(NodeBuilder) -> NodeBuilder,
    /// Runs at each start of a provider.
    pub(crate) serve: fn(Node, Provider) -> Task,
    /// Runs once on the caller, before the first request.
    pub(crate) prepare: fn(Caller) -> Task,
    pub(crate) request: fn(Caller, Ticket) -> Task<Outcome>,
    /// Runs once on the caller before the final shutdown, and records what the nodes then report.
    pub(crate) audit: fn(Caller) -> Task,
}

impl Operation {
    /// An operation that calls [`service::Work`] on one provider.
    const fn new(name: &'static str, request: fn(Caller, Ticket) -> Task<Outcome>) -> Self {
        Self {
            name,
            contract: Contract::CALL,
            rate: 20,
            volley: 12,
            volleys: 1,
            work_time: WORK_TIME,
            simpler: None,
            is_variant: false,
            configure: |node| node,
            serve: |node, provider| service::serve(node, provider).boxed(),
            prepare: |_| async {}.boxed(),
            request,
            audit: |_| async {}.boxed(),
        }
    }

    /// A provider that resynchronizes starts later, and the reads of its cache probe every link. Both
    /// would change the faults that other operations meet.
    pub(crate) fn shares_cluster(&self) -> bool {
        !self.contract.resynchronizes
    }

    const fn variant(name: &'static str, request: fn(Caller, Ticket) -> Task<Outcome>) -> Self {
        Self { is_variant: true, ..Self::new(name, request) }
    }
}
