//! What the callers and handlers of one operation observed in one run. This is the only input of
//! the checker, so it contains no type of the product.

mod contract;
mod display;
mod registers;
mod state;

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub(crate) use self::contract::{Completion, Contract, TIMEOUT, Targets, WORK_TIME};
pub(crate) use self::registers::Access;
pub(crate) use self::state::{Replica, Write, WriteId};

/// The time since the start of the run.
pub(crate) type Time = Duration;
/// An index into [`History::requests`].
pub(crate) type RequestId = usize;
/// The number in a provider's name, such as `p0`.
pub(crate) type ProviderId = usize;

/// The number of providers at the start of a run.
pub(crate) const PROVIDERS: usize = 5;
/// The time that a caller has to find out that a provider is bad or lost.
pub(crate) const DETECTION_TIME: Duration = Duration::from_secs(10);
/// The time in which every node hears of a change in a healthy cluster, also across bridges.
pub(crate) const PROPAGATION_TIME: Duration = Duration::from_secs(2);
/// The time that the leaves of a lost hub have to attach again.
pub(crate) const REATTACH_TIME: Duration = Duration::from_secs(45);

#[derive(Clone, Debug, Default)]
pub(crate) struct History {
    pub(crate) contract: Contract,
    pub(crate) setting: Setting,
    pub(crate) members: Vec<Member>,
    pub(crate) requests: Vec<Request>,
    /// In the order of publishing.
    pub(crate) publications: Vec<Publication>,
    pub(crate) subscriptions: Vec<Subscription>,
    /// When a new subscription began at the end of the run, and the retained event that it got.
    pub(crate) retained: Option<(Time, Option<RequestId>)>,
    /// The sender's own account of the requests that it has accepted, at the end of the run.
    pub(crate) tally: Option<Tally>,
    /// The calls that reached a plugin after it had stopped.
    pub(crate) late_hooks: Vec<(Time, ProviderId)>,
    /// In the order of activation.
    pub(crate) actors: Vec<Tenure>,
    /// In the order of acquisition.
    pub(crate) locks: Vec<Tenure>,
    /// What caches have answered.
    pub(crate) reads: Vec<Read>,
    pub(crate) counter_reads: Vec<CounterRead>,
    /// When a cache had loaded its state.
    pub(crate) loads: Vec<(Time, ProviderId)>,
    /// When a provider's node has reported that it may have missed a call to all.
    pub(crate) rejoins: Vec<(Time, ProviderId)>,
    pub(crate) writes: Vec<Write>,
    pub(crate) replicas: Vec<Replica>,
    /// What the successful requests to a replicated store wrote or read.
    pub(crate) accesses: BTreeMap<RequestId, Access>,
    pub(crate) faults: Vec<Fault>,
    /// The exits of providers, except the final ones.
    pub(crate) exits: Vec<Exit>,
    /// The requests that start at the same times in a script and its twins.
    pub(crate) scripted: Range<RequestId>,
    /// In a sweep, the milliseconds in which any node sent a packet.
    pub(crate) traffic: Vec<Time>,
    /// When all faults were removed.
    pub(crate) repaired: Option<Time>,
    /// When the nodes had found each other again, or should have.
    pub(crate) recovered: Option<Time>,
    /// When the final shutdown began.
    pub(crate) finished: Option<Time>,
    /// What the caller listed instead, if the nodes did not find each other again.
    pub(crate) diverged: Option<String>,
    /// From the idle cluster before the faults to the idle cluster after them.
    pub(crate) growth_when_idle: Usage,
    /// From before the first node started until the last node had stopped.
    pub(crate) growth_when_stopped: Usage,
    /// The same run without faults. If there is none, it is assumed to serve every request.
    pub(crate) control: Option<Box<History>>,
}

impl History {
    pub(crate) fn new(contract: Contract) -> Self {
        let member = |provider| Member { provider, joined: Time::ZERO, left: None };
        Self { contract, members: (0..PROVIDERS).map(member).collect(), ..Self::default() }
    }

    pub(crate) fn executions(&self) -> impl Iterator<Item = &Execution> {
        self.requests.iter().flat_map(|request| &request.executions)
    }

    /// Whether routing sends no request of the operation to this provider in a healthy cluster.
    pub(crate) fn avoids(&self, provider: ProviderId) -> bool {
        let Contract { targets, has_replica_set, .. } = self.contract;
        let is_routed = targets == Targets::Any || (targets == Targets::Listed && has_replica_set);
        is_routed && self.setting.fallbacks.contains(&provider)
    }

    /// Whether a handler that started in this period runs at its end on one of the providers, or
    /// on any provider if routing avoids them all.
    pub(crate) fn is_busy(&self, providers: &[ProviderId], period: RangeInclusive<Time>) -> bool {
        let is_any = providers.iter().all(|id| self.avoids(*id));
        self.executions().any(|it| {
            (is_any || providers.contains(&it.provider))
                && period.contains(&it.started)
                && it.ended.is_none_or(|ended| ended >= *period.end())
        })
    }
}

/// What the path and the options change about the guarantees.
#[derive(Clone, Debug, Default)]
pub(crate) struct Setting {
    /// Whether the run has real threads and a real clock, so that no rule may depend on times.
    pub(crate) is_real_time: bool,
    /// Whether callers exit too soon to learn which providers are bad.
    pub(crate) has_short_lived_callers: bool,
    /// Whether a neighbour's calls of the same method time out on every provider.
    pub(crate) has_timeouts_everywhere: bool,
    /// How long a caller may wait to learn whether a member is a provider.
    pub(crate) discovery_delay: Duration,
    /// The providers that routing uses only if the others are in trouble.
    pub(crate) fallbacks: Vec<ProviderId>,
    /// The provider whose share of the calls is limited to zero.
    pub(crate) canary: Option<ProviderId>,
    /// The replica count that the providers declare, below which no total falls.
    pub(crate) replicas: usize,
    /// Whether a call to all providers has no targets other than those that are online.
    pub(crate) omits_offline_providers: bool,
    /// Whether the caller catches up on events at a third node, and not at their publisher.
    pub(crate) has_event_log: bool,
    /// Whether a node between the caller and the providers forwards the requests.
    pub(crate) has_intermediaries: bool,
    /// Whether the caller is a leaf, whose hub queues its events.
    pub(crate) is_caller_leaf: bool,
    /// Whether a request waits for the leaves of a lost hub, which may include its caller.
    pub(crate) waits_for_leaves: bool,
    /// The requests in flight survive a shorter outage.
    pub(crate) acceptable_pause: Duration,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) lost: u64,
    /// `u64::MAX` if the sender's record does not cover the whole run.
    pub(crate) pending: u64,
    /// The losses that need an incident, which the sender lacks.
    pub(crate) unnamed: u64,
}

/// What determines the provider of a request.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Route {
    Provider(ProviderId),
    /// In a healthy cluster, all requests with this key go to the same provider.
    Key(usize),
}

/// The time in which a provider should exist, and so counts towards a total.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) provider: ProviderId,
    pub(crate) joined: Time,
    /// When it was removed from the topology or, without one, shut down or was forgotten.
    pub(crate) left: Option<Time>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) started: Time,
    /// How long the user waited for its own node to start, before the timeout began.
    pub(crate) startup: Duration,
    /// The only provider that has the requested item, if the providers have different data.
    pub(crate) holder: Option<ProviderId>,
    /// `None` if load balancing chooses.
    pub(crate) route: Option<Route>,
    /// Whether the caller dropped the request, or stopped polling it for a while.
    pub(crate) is_neglected: bool,
    /// Whether the source of the request's input stream fails.
    pub(crate) has_broken_input: bool,
    /// When the caller last saw its stream open, or sent or received an item.
    pub(crate) progressed: Time,
    pub(crate) returned: Option<(Time, Outcome)>,
    pub(crate) executions: Vec<Execution>,
    /// How many numbered casts of the request returned `Ok`.
    pub(crate) casts: usize,
    /// The longest time that one of those casts took to return.
    pub(crate) longest_cast: Duration,
    /// The numbers of the calls that the request pipelined, in the order in which they ran.
    pub(crate) steps: Vec<u32>,
}

impl Request {
    /// Whether the caller has done its part.
    pub(crate) fn can_succeed(&self) -> bool {
        !self.is_neglected && !self.has_broken_input
    }

    pub(crate) fn success(&self) -> Option<&Outcome> {
        self.returned.as_ref().map(|(_, outcome)| outcome).filter(|it| it.error.is_none())
    }

    /// When a multicast has returned a complete result.
    pub(crate) fn completed(&self) -> Option<Time> {
        self.returned.as_ref().filter(|(_, outcome)| outcome.is_complete).map(|(at, _)| *at)
    }
}

/// A read that a cache has answered.
#[derive(Clone, Debug)]
pub(crate) struct Read {
    pub(crate) provider: ProviderId,
    pub(crate) started: Time,
    /// The requests whose rows the cache did not have.
    pub(crate) lacks: Vec<RequestId>,
}

/// A read of a counter through a coherent cache.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CounterRead {
    pub(crate) provider: ProviderId,
    pub(crate) started: Time,
    /// The highest value whose invalidation was confirmed before the read.
    pub(crate) confirmed: u64,
    pub(crate) value: u64,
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
    /// Whether a multicast claims to have succeeded on every provider.
    pub(crate) is_complete: bool,
    /// Whether the caller's own condition for success rejected one of the receipts.
    pub(crate) has_rejected_reply: bool,
    /// Whether the result claims that no provider has the requested item.
    pub(crate) is_absent: bool,
}

impl Outcome {
    pub(crate) fn ok() -> Self {
        Self::default()
    }

    pub(crate) fn replied(receipt: Receipt) -> Self {
        Self { receipts: vec![receipt], ..Self::ok() }
    }

    pub(crate) fn absent() -> Self {
        Self { is_absent: true, ..Self::ok() }
    }

    pub(crate) fn failed(executed: Option<bool>, error: impl ToString) -> Self {
        Self { error: Some(Failure { executed, message: error.to_string() }), ..Self::ok() }
    }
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
#[derive(Clone, Debug, Default)]
pub(crate) struct Execution {
    pub(crate) provider: ProviderId,
    pub(crate) started: Time,
    /// The deadline that the handler saw when it started.
    pub(crate) deadline: Option<Time>,
    /// An index into [`History::actors`].
    pub(crate) actor: Option<usize>,
    /// When the handler returned, panicked or was dropped.
    pub(crate) ended: Option<Time>,
    pub(crate) is_complete: bool,
    /// Whether the handler returned its own error, or panicked.
    pub(crate) has_failed: bool,
    /// The error of a service, an actor, a lock or shared state that the handler relied on.
    pub(crate) missed: Option<String>,
}

/// The crash or the shutdown of a provider.
#[derive(Clone, Debug, Default)]
pub(crate) struct Exit {
    pub(crate) provider: ProviderId,
    pub(crate) is_graceful: bool,
    pub(crate) began: Time,
    pub(crate) ended: Time,
    /// The error that `shutdown` returned.
    pub(crate) error: Option<String>,
}

/// The time in which a provider had the actor of a key, or held a lock.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tenure {
    pub(crate) name: String,
    pub(crate) provider: ProviderId,
    pub(crate) started: Time,
    pub(crate) ended: Option<Time>,
    pub(crate) fencing_token: Option<u64>,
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
    pub(crate) gaps: Vec<Gap>,
}

/// A notice of lost events.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Gap {
    /// The number of events that the subscriber had received before the notice.
    pub(crate) position: usize,
    /// `u64::MAX` if the notice does not know it.
    pub(crate) count: u64,
}

/// Trouble, or an operator's action. It lasts until [`History::repaired`].
#[derive(Clone, Debug)]
pub(crate) struct Fault {
    pub(crate) kind: FaultKind,
    pub(crate) providers: Vec<ProviderId>,
    /// In a script, the leaves of a faulty hub when the fault began. `None` is the caller.
    pub(crate) leaves: Vec<Option<ProviderId>>,
    pub(crate) at: Time,
    /// Since when the suite held handlers back, so that the fault would hit them.
    pub(crate) armed: Time,
    /// When the fault ended, if it needed no repair for that.
    pub(crate) ended: Option<Time>,
    /// From when requests must avoid the fault.
    pub(crate) detected: Time,
    /// When the callers must know that a crashed provider has been replaced at its address.
    pub(crate) replaced: Option<Time>,
    /// When the nodes must have overcome the fault, if they need no repair for that.
    pub(crate) overcome: Option<Time>,
}

impl Fault {
    pub(crate) fn new(kind: FaultKind, providers: Vec<ProviderId>, at: Time) -> Self {
        let detected = at + DETECTION_TIME;
        Self {
            kind,
            providers,
            leaves: Vec::new(),
            at,
            armed: at,
            ended: None,
            detected,
            replaced: None,
            overcome: None,
        }
    }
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
    /// The providers stop serving gracefully, but keep running.
    Withdrawal,
    /// A provider joins, an intermediary hands over to another, or a disk is slow.
    Maintenance,
    /// The nodes have different topologies.
    TopologyConflict,
    /// A hub, a bridge or a relay crashes, or loses its cluster.
    Intermediary,
    /// The links lose packets, or are too slow for their traffic.
    PacketLoss,
    /// Another user of the cluster misbehaves.
    Neighbour,
}

impl FaultKind {
    /// Whether running nodes may be unable to reach each other.
    pub(crate) fn disconnects(self) -> bool {
        matches!(self, Self::Partition | Self::Intermediary | Self::PacketLoss)
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) tasks: isize,
    /// Operations that share a cluster also share its growth.
    pub(crate) heap_bytes: isize,
}
