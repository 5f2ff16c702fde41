//! What the callers and handlers of one operation observed in one run. This is the only input of
//! the checker, so it contains no type of the product.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The virtual time since the start of the run.
pub(crate) type Time = Duration;
/// An index into [`History::requests`].
pub(crate) type RequestId = usize;
/// The number in a provider's name, from `p0` to `p4`.
pub(crate) type ProviderId = usize;

pub(crate) const PROVIDERS: usize = 5;
/// The default timeout of a call.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// What the manual promises for an operation.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Contract {
    pub(crate) targets: Targets,
    pub(crate) completion: Completion,
    pub(crate) is_idempotent: bool,
    /// The items that a stream carries, in either direction.
    pub(crate) items: &'static [u32],
    /// Whether handlers are cancelled at the deadline of the request.
    pub(crate) cancels_handlers: bool,
    /// The number of healthy providers that can carry the load.
    pub(crate) min_providers: usize,
}

impl Contract {
    pub(crate) const CALL: Self = Self {
        targets: Targets::Any,
        completion: Completion::Replied,
        is_idempotent: false,
        items: &[],
        cancels_handlers: true,
        min_providers: 1,
    };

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
    /// One provider, which the product chooses.
    Any,
    /// One provider, which the request determines.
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

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) contract: Contract,
    /// Whether callers exit too soon to learn which providers are bad.
    pub(crate) has_short_lived_callers: bool,
    pub(crate) requests: Vec<Request>,
    /// In the order of publishing.
    pub(crate) publications: Vec<Publication>,
    pub(crate) subscriptions: Vec<Subscription>,
    pub(crate) faults: Vec<Fault>,
    /// When all faults were removed.
    pub(crate) repaired: Option<Time>,
    /// When the nodes had found each other again, or should have.
    pub(crate) recovered: Option<Time>,
    /// When the nodes must have replaced their broken connections, without a repair.
    pub(crate) reconnected: Option<Time>,
    /// When the callers must know that a crashed provider has been replaced at its address.
    pub(crate) replaced: Option<Time>,
    /// From the idle cluster before the faults to the idle cluster after them.
    pub(crate) growth_when_idle: Usage,
    /// From before the first node started until the last node had stopped.
    pub(crate) growth_when_stopped: Usage,
    /// The same run without faults. If there is none, it is assumed to serve every request.
    pub(crate) control: Option<Box<History>>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) started: Time,
    /// Whether the caller dropped the request, or stopped polling it for a while.
    pub(crate) is_neglected: bool,
    pub(crate) returned: Option<(Time, Outcome)>,
    pub(crate) executions: Vec<Execution>,
}

/// The result of a request.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub(crate) struct Outcome {
    /// `None` if the operation returned `Ok`.
    pub(crate) error: Option<Failure>,
    pub(crate) receipts: Vec<Receipt>,
    /// The failed entries of a multicast.
    pub(crate) failures: Vec<(ProviderId, Failure)>,
    /// The items that arrived at the reading end of a stream.
    pub(crate) items: Vec<u32>,
}

/// The value that a handler returns for its work.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub(crate) struct Receipt {
    pub(crate) request: Option<RequestId>,
    pub(crate) provider: ProviderId,
}

#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct Failure {
    /// Whether a handler started, if the error claims to know.
    pub(crate) executed: Option<bool>,
    pub(crate) message: String,
}

/// One run of a handler.
#[derive(Clone, Debug)]
pub(crate) struct Execution {
    pub(crate) provider: ProviderId,
    pub(crate) started: Time,
    /// When the handler returned, panicked or was dropped.
    pub(crate) ended: Option<Time>,
    pub(crate) is_complete: bool,
}

/// One incarnation of a node.
#[derive(Clone, Copy, Debug, Default, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) struct Process {
    /// `None` for the caller.
    pub(crate) provider: Option<ProviderId>,
    pub(crate) started: Time,
}

/// An event for which `publish` returned `Ok`.
#[derive(Clone, Debug)]
pub(crate) struct Publication {
    pub(crate) request: RequestId,
    pub(crate) publisher: Process,
    pub(crate) at: Time,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Subscription {
    pub(crate) subscriber: Process,
    pub(crate) started: Time,
    pub(crate) received: Vec<(Time, RequestId)>,
    /// The sum of the losses that the subscriber was notified of.
    pub(crate) missed: u64,
}

/// A fault lasts until [`History::repaired`].
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) at: Time,
    pub(crate) kind: FaultKind,
    pub(crate) providers: Vec<ProviderId>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum FaultKind {
    /// The providers' handlers fail, hang or are slow.
    BadHandlers,
    Crash,
    /// The caller cannot reach the providers.
    Partition,
    /// The providers shut down gracefully or, if none is named, the caller does.
    Shutdown,
    /// Another user of the cluster misbehaves.
    Neighbour,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) tasks: isize,
    /// Operations that share a cluster also share its growth.
    pub(crate) heap_bytes: isize,
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let neglect = if self.is_neglected { ", which its caller neglects" } else { "" };
        writeln!(f, "{:>10.3?} request {}{neglect}", self.started, self.id)?;
        for Execution { provider, started, ended, is_complete } in &self.executions {
            write!(f, "{started:>10.3?}   p{provider} starts, and ")?;
            match ended {
                Some(at) if *is_complete => writeln!(f, "completes at {at:.3?}")?,
                Some(at) => writeln!(f, "fails or is dropped at {at:.3?}")?,
                None => writeln!(f, "never ends")?,
            }
        }
        let Some((at, outcome)) = &self.returned else { return Ok(()) };
        let providers = Vec::from_iter(outcome.receipts.iter().map(|receipt| receipt.provider));
        match &outcome.error {
            Some(error) => writeln!(f, "{at:>10.3?}   {error}")?,
            None => writeln!(f, "{at:>10.3?}   Ok, with receipts of {providers:?}")?,
        }
        outcome.failures.iter().try_for_each(|(id, error)| writeln!(f, "{:15}p{id}: {error}", ""))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let claim = match self.executed {
            Some(true) => "ran",
            Some(false) => "did not run",
            None => "may have run",
        };
        write!(f, "Err ({claim}): {}", self.message)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:>10.3?} fault: {:?} {:?}", self.at, self.kind, self.providers)
    }
}
