//! What a node reports to the tools. The types are the same whichever features a node has.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use macula::identity::NodeId;
use macula::trust::TrustStatus;
use macula::{Incident, IncidentCause};
use serde::{Deserialize, Serialize};

use crate::cluster::logic::contract_conflict::ContractConflict;
use crate::observe::calls::report::{FailedCall, OutgoingCalls};
use crate::observe::report::WorkReport;

/// A node's recent activity.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct NodeReport {
    /// The node's wall-clock time when it replied.
    pub time: SystemTime,
    /// The window that the statistics in `methods` cover: up to a minute.
    pub window: Duration,
    /// The methods that were called within the window, or that have running calls.
    pub methods: Vec<MethodReport>,
    /// Calls rejected since the node started, by reason.
    pub refused_calls: BTreeMap<String, u64>,
    /// The node's most recent failed calls, newest first: at most 64.
    pub failed_calls: Vec<FailedCall>,
    /// Peers that the node rejected in the last five minutes, newest first.
    pub refused_peers: Vec<RefusedPeer>,
    /// The event types that the node has published.
    pub events: Vec<PublishedEvents>,
    /// Problems that need fixing, such as a full disk.
    pub problems: Vec<String>,
    /// Service names for which another node's contract differs from this node's: at most 64.
    pub contract_conflicts: Vec<ContractConflict>,
    /// Incidents on the node in the last day, newest first. Membership changes are in the [cluster
    /// history](crate::nodes::ClusterHandle::history) instead.
    pub incidents: Vec<Incident>,
    /// The services that the node exposes to other nodes, including those that currently accept no
    /// calls.
    pub services: Vec<ServiceReport>,
    /// The name of the node that forwarded the report, if the caller cannot reach the reporting
    /// node.
    pub through: Option<String>,
    /// The node's own calls: up to 512 entries, failing ones first, then the busiest.
    pub outgoing: Vec<OutgoingCalls>,
    /// The window that the counts in `outgoing` cover: up to a minute.
    pub outgoing_window: Duration,
    /// The live members that are unresponsive to this node, or that it fails to dial.
    pub unreachable: Vec<NodeId>,
    /// What the node proves and accepts at admission.
    pub trust: Option<TrustStatus>,
    /// `None` unless the node is a hub.
    pub hub: Option<HubReport>,
    /// The work of the last ten minutes: up to 512 entries, unhealthy ones first, then the busiest.
    pub work: Vec<WorkReport>,
    /// The number of entries that did not fit into `work`.
    pub omitted_work: usize,
    /// Up to 64 quorums, those with the least tolerance first.
    pub quorums: Vec<QuorumReport>,
}

impl Default for NodeReport {
    fn default() -> Self {
        Self {
            time: SystemTime::now(),
            window: Duration::ZERO,
            methods: Vec::new(),
            refused_calls: BTreeMap::new(),
            failed_calls: Vec::new(),
            refused_peers: Vec::new(),
            events: Vec::new(),
            problems: Vec::new(),
            contract_conflicts: Vec::new(),
            incidents: Vec::new(),
            services: Vec::new(),
            through: None,
            outgoing: Vec::new(),
            outgoing_window: Duration::ZERO,
            unreachable: Vec::new(),
            trust: None,
            hub: None,
            work: Vec::new(),
            omitted_work: 0,
            quorums: Vec::new(),
        }
    }
}

/// A quorum as one node would count it now: one that the node has called in the last day, or the
/// majority of one of its services that declares a replica count.
///
/// Quorums [among](crate::Call::among) named nodes, of leaves, and of the live nodes alone are not
/// reported, nor those of a call by name without a contract.
///
/// ```
/// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
/// for quorum in node.cluster().report(node.id()).await?.quorums {
///     println!("{} tolerates {} more failures", quorum.service, quorum.tolerance());
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct QuorumReport {
    /// The name of the service.
    pub service: String,
    /// One of the methods that need this quorum.
    pub method: String,
    /// The selector of the calls, if they have one.
    pub selector: Option<String>,
    /// The members of the [roster](crate::guide::multicast#the-roster), whether live or not.
    pub members: usize,
    /// The members that accept the call, except those on which this node's calls keep failing: at
    /// least the last five, and a quarter of the recent ones. A method's errors and rejections count
    /// only while another member succeeds.
    pub live: usize,
    /// The successes that a call needs.
    pub required: usize,
    /// The names of up to 256 live members.
    pub live_names: Vec<String>,
    /// Describes the members that are not live, and the remedies.
    pub absences: Option<String>,
    /// The time since the node last called the quorum. `None` if it only serves it.
    pub since_call: Option<Duration>,
    /// How many more replicas run than the smallest replica count among them.
    pub surplus: usize,
}

impl QuorumReport {
    /// How many more members may fail. It is negative if the quorum is lost.
    pub fn tolerance(&self) -> i64 {
        let count = |count: usize| i64::from(u32::try_from(count).unwrap_or(u32::MAX));
        count(self.live) - count(self.required)
    }
}

/// A service of a node.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct ServiceReport {
    /// The service name.
    pub name: String,
    /// Whether the service accepts calls.
    pub takes_calls: bool,
    /// The name of the [state](crate::server::ServiceState), `stands by`, `draining` or `not ready`. These
    /// values are stable, and later releases may add others.
    pub state: String,
    /// Human-readable reason for the state.
    pub reason: String,
    /// Time since the service last started or stopped.
    pub since: Duration,
    /// Number of running calls.
    pub running: u32,
    /// Number of queued calls.
    pub queued: u32,
    /// Concurrency limit for methods without a limit of their own.
    pub max_concurrent: u32,
    /// Queue capacity for calls of those methods.
    pub queue: u32,
    /// For a keyed service, its actors, including the ten busiest.
    pub objects: Option<ObjectsReport>,
    /// The selector in the contract of each method that has one.
    pub selectors: BTreeMap<String, String>,
}

/// Statistics of the calls that a method has served.
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
#[serde(default)]
pub struct MethodReport {
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// Calls that finished or were rejected.
    pub calls: u64,
    /// The subset of `calls` without a result: they panicked, timed out or were rejected.
    pub failed: u64,
    /// The subset of `failed` that was rejected before reaching any plugin, for example by load
    /// shedding.
    pub refused: u64,
    /// Median latency.
    pub p50: Duration,
    /// 99th percentile latency.
    pub p99: Duration,
    /// The subset of `calls` in which the method returned `Err`.
    pub errors: u64,
    /// The calls that are running now.
    pub running: u32,
    /// The subset of `running` that has run for at least 10 s. 0 for a method with streams.
    pub long_running: u32,
    /// The age of the oldest running call.
    pub oldest: Duration,
}

/// A peer that the node rejected.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RefusedPeer {
    /// The peer's address.
    pub addr: String,
    /// Human-readable reason, whose wording may change.
    pub reason: String,
    /// The typed cause.
    pub cause: IncidentCause,
}

/// An event type that a node has published.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PublishedEvents {
    /// The name of the type.
    pub name: String,
    /// The version of the type.
    pub version: u32,
    /// The number of events published since the node started.
    pub published: u64,
}

/// A copy of an event that a node publishes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TappedEvent {
    /// The key in CBOR.
    pub(crate) key: Bytes,
    /// The event in CBOR.
    pub(crate) body: Bytes,
    /// Number of preceding events that were dropped because the reader lagged.
    pub(crate) missed: u64,
}

/// A tapped event with its timestamp.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TimedEvent {
    pub(crate) event: TappedEvent,
    /// Publication time in nanoseconds since the Unix epoch, if the type retains the last event of
    /// each key.
    pub(crate) time: Option<u64>,
}

/// The events that a tap copies.
#[derive(Clone)]
pub(crate) struct WantedEvents {
    pub(crate) name: String,
    /// If set, only events that match this key are copied.
    pub(crate) key: Option<String>,
    /// Whether to replay the retained events first, if the type has `keep_last`.
    pub(crate) replays_retained: bool,
}

/// The actors of a keyed service on one node: see
/// [`ClusterHandle::objects`](crate::nodes::ClusterHandle::objects).
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ObjectsReport {
    /// Number of actors on the node, including those that are activating or deactivating.
    pub count: u64,
    /// The node's actor limit.
    pub max_objects: u64,
    /// The actors with the highest recent call counts, busiest first.
    pub busiest: Vec<ObjectReport>,
}

/// One actor of a keyed service.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ObjectReport {
    /// The actor's key.
    pub key: String,
    /// Calls received within `window`, including local calls.
    pub calls: u32,
    /// The measurement window: the last 10 to 20 seconds, or less if the service started more
    /// recently.
    pub window: Duration,
    /// Calls that are currently running or queued.
    pub load: u32,
    /// Time since a call last arrived or finished, with a resolution of 250 ms.
    pub idle: Duration,
}

/// The state of a [hub](crate::guide::fleets).
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct HubReport {
    /// The number of attached leaves.
    pub leaves: usize,
    /// The maximum number of leaves.
    pub capacity: usize,
    /// False while the hub is starting, drained or shutting down. A full hub still reports true.
    pub is_accepting: bool,
    /// The 64 services that most leaves offer, each with up to 32 methods that one of these leaves
    /// has. Leaves choose these names, and the access policy may forbid them to serve.
    pub services: BTreeMap<String, Vec<String>>,
}
