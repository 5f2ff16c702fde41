//! The first dimension: what a user does.

pub(crate) mod calls;
mod dht;
pub(crate) mod events;
mod jobs;
pub(crate) mod keyed;
mod multicast;
mod private;
mod queue_groups;

use futures_util::FutureExt as _;
use nebula::Node;

use crate::Task;
use crate::history::{Contract, Outcome};
use crate::workload::{Caller, Provider, Ticket};

pub(crate) const OPERATIONS: &[Operation] = &[
    calls::UNARY,
    calls::IDEMPOTENT,
    calls::CAST,
    calls::STREAM,
    calls::UPLOAD,
    private::PRIVATE,
    multicast::ALL,
    multicast::FIRST,
    multicast::QUORUM,
    multicast::AMONG,
    multicast::AMONG_QUORUM,
    keyed::KEYED,
    jobs::JOB,
    events::EVENT,
    events::FEED,
    queue_groups::GROUP,
    queue_groups::ACKED_GROUP,
    dht::AMONG_DHT,
];

pub(crate) struct Operation {
    /// Also the name of the operation's service.
    pub(crate) name: &'static str,
    pub(crate) contract: Contract,
    /// The most requests per second. Only an operation that is load balanced needs many.
    pub(crate) rate: u32,
    /// Runs at each start of a provider.
    pub(crate) serve: fn(Node, Provider) -> Task,
    /// Runs once on the caller, before the first request.
    pub(crate) prepare: fn(Caller) -> Task,
    pub(crate) request: fn(Caller, Ticket) -> Task<Outcome>,
}

impl Operation {
    /// An operation that calls [`calls::Work`] on one provider.
    const fn new(name: &'static str, request: fn(Caller, Ticket) -> Task<Outcome>) -> Self {
        Self {
            name,
            contract: Contract::CALL,
            rate: 20,
            serve: |node, provider| calls::serve(node, provider).boxed(),
            prepare: |_| async {}.boxed(),
            request,
        }
    }
}
