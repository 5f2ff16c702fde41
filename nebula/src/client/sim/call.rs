use macula::rpc::DeadlineBudget;

use super::fanout::FanoutStrategy;
use super::leases::ServerLease;
use super::world::{MS, SECOND, Time};
use crate::client::error::attempt::Executed;
use crate::client::strategy::retry::FailoverMachine;
use crate::cluster::choices::CallRandom;
use crate::contract::policy::Policy;

/// The kind of calls and their targets.
#[derive(Clone, Copy, Debug)]
pub(super) enum CallMode {
    /// To one node.
    Unicast(Policy),
    /// To one node, chosen by one of this many keys.
    Keys(u64),
    /// To one node, with a hedge to a second one.
    Hedged(Policy),
    /// To all nodes, waiting for all responses.
    All,
    /// To all nodes, waiting for the first success.
    First,
    /// To all nodes, waiting for this many successes.
    Quorum(usize),
}

/// The parameters of a simulation. Times are in microseconds.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) servers: usize,
    pub(super) concurrency: usize,
    pub(super) queue_size: usize,
    /// The mean handler duration. Actual durations range from 0.5 to 1.5 times the mean.
    pub(super) body: Time,
    pub(super) callers: usize,
    /// Whether each caller is also the server with the same index.
    pub(super) callers_serve: bool,
    /// The mean interval between the calls of one caller.
    pub(super) call_interval: Time,
    pub(super) mode: CallMode,
    /// Whether the method may run twice.
    pub(super) idempotent: bool,
    pub(super) timeout: Time,
    /// The maximum total extension of a deadline, and the maximum number of extensions. For calls
    /// to one node.
    pub(super) room: (Time, u32),
    /// The length of each extension that a handler requests.
    pub(super) step: Time,
    /// The fraction of handlers that hang without requesting an extension, in permille.
    pub(super) hang: u32,
    /// The latency from one node to another.
    pub(super) trip: Time,
    /// Each caller's retry budget: the ratio to its calls in permille, and the reserve.
    pub(super) budget: (u32, u32),
    /// If set, load is reported at this interval instead of with each response.
    pub(super) load_interval: Option<Time>,
    /// The fraction of duplicated responses, in permille.
    pub(super) twice: u32,
    pub(super) traced: bool,
}

impl Plan {
    /// Four servers with a concurrency of two each, which two callers load to 70 % utilization.
    pub(super) fn baseline(mode: CallMode) -> Self {
        Self {
            servers: 4,
            concurrency: 2,
            queue_size: 32,
            body: 10 * MS,
            callers: 2,
            callers_serve: false,
            call_interval: 3500,
            mode,
            idempotent: true,
            timeout: 2 * SECOND,
            room: (0, 0),
            step: 0,
            hang: 0,
            trip: MS / 4,
            budget: (200, 50),
            load_interval: None,
            twice: 0,
            traced: false,
        }
    }

    /// Whether server selection is based on reported load.
    pub(super) fn mode_is_by_load(&self) -> bool {
        matches!(
            self.mode,
            CallMode::Unicast(Policy::LeastLoaded) | CallMode::Hedged(Policy::LeastLoaded)
        )
    }
}

/// The state of a call.
pub(super) struct CallState {
    pub(super) caller: usize,
    pub(super) began: Time,
    pub(super) deadline: Time,
    /// The deadline as the caller tracks it, and how far it may still be extended.
    pub(super) term: DeadlineBudget,
    /// The call's argument, from which a successful response is computed.
    pub(super) key: u64,
    pub(super) policy: Policy,
    pub(super) idempotent: bool,
    /// Open attempts, in the order in which they began.
    pub(super) open: Vec<usize>,
    pub(super) progress: Progress,
    /// Whether the method ran, as far as known.
    pub(super) executed: Executed,
    pub(super) outcome: Option<Outcome>,
    /// The timer events for the call's deadline and hedge.
    pub(super) timers: Vec<u64>,
}

/// The progress of a call.
pub(super) enum Progress {
    Unicast(Box<Unicast>),
    Fanout(Option<FanoutStrategy>),
}

/// A unicast call.
pub(super) struct Unicast {
    pub(super) draw: CallRandom,
    /// Servers that were not tried in this round, in reverse order.
    pub(super) left: Vec<usize>,
    pub(super) failover: FailoverMachine,
    /// Whether a hedge may still be sent.
    pub(super) hedges: bool,
    /// The server of the first attempt.
    pub(super) first: Option<usize>,
}

/// The final result of a call, as its caller receives it.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Outcome {
    pub(super) at: Time,
    /// The server that responded, if the result comes from one.
    pub(super) by: Option<usize>,
    pub(super) ok: bool,
    pub(super) executed: Executed,
}

/// The response of a server to an attempt.
#[derive(Clone, Debug)]
pub(super) enum Response {
    Value(u64),
    /// An application error.
    Error,
    Failure(macula::rpc::RpcError),
}

/// An attempt on a server, as its caller tracks it.
pub(super) struct Attempt {
    pub(super) call: usize,
    pub(super) server: usize,
    /// The incarnation of the server to which it was sent.
    pub(super) life: u64,
    pub(super) began: Time,
    /// The deadline in the request.
    pub(super) term: DeadlineBudget,
    /// The server-side lease. Set when the request arrives, if the deadline can be extended.
    pub(super) lease: Option<ServerLease>,
    /// Whether the attempt is still pending at the caller.
    pub(super) open: bool,
    /// Whether the caller has sent a cancellation.
    pub(super) cancelled: bool,
    /// The entry for outlier detection, if the server is another node.
    pub(super) noted: Option<crate::cluster::outlier_detector::EndedAttempt>,
}
