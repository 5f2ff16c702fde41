//! The first dimension: what a user does.

mod calls;
mod dht;
pub(crate) mod events;
mod jobs;
pub(crate) mod keyed;
mod locks;
mod multicast;
mod private;
mod queue_groups;
pub(crate) mod service;
mod streams;

use futures_util::FutureExt as _;
use nebula::Node;

use crate::Task;
use crate::history::{Contract, Outcome};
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
    keyed::KEYED,
    keyed::PIPELINED,
    locks::LOCK,
    jobs::JOB,
    events::EVENT,
    events::FEED,
    queue_groups::GROUP,
    queue_groups::ACKED_GROUP,
    queue_groups::NESTED_GROUP,
    dht::AMONG_DHT,
    dht::RECORD_DHT,
];

pub(crate) struct Operation {
    /// Also the name of the operation's service.
    pub(crate) name: &'static str,
    pub(crate) contract: Contract,
    /// The most requests per second. Only an operation that is load balanced needs many.
    pub(crate) rate: u32,
    /// Whether its requests need the same grants, and are recorded in the same way, as those of
    /// a simpler operation.
    pub(crate) is_variant: bool,
    /// Runs at each start of a provider.
    pub(crate) serve: fn(Node, Provider) -> Task,
    /// Runs once on the caller, before the first request.
    pub(crate) prepare: fn(Caller) -> Task,
    pub(crate) request: fn(Caller, Ticket) -> Task<Outcome>,
}

impl Operation {
    /// An operation that calls [`service::Work`] on one provider.
    const fn new(name: &'static str, request: fn(Caller, Ticket) -> Task<Outcome>) -> Self {
        Self {
            name,
            contract: Contract::CALL,
            rate: 20,
            is_variant: false,
            serve: |node, provider| service::serve(node, provider).boxed(),
            prepare: |_| async {}.boxed(),
            request,
        }
    }

    const fn variant(name: &'static str, request: fn(Caller, Ticket) -> Task<Outcome>) -> Self {
        Self { is_variant: true, ..Self::new(name, request) }
    }
}
