//! The service through which a node answers operators, and its answers.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use futures_util::stream::Stream;
use macula::Incident;
use macula::identity::NodeId;
use macula_macros::{api, service};
use serde::{Deserialize, Serialize};

use crate::client::calling_node::FailedCall;
use crate::cluster::logic::contract_conflict::ContractConflict;
use crate::keyed::ObjectsReport;
use crate::node::history::ClusterHistory;
use crate::node::history::figures::PastFigures;

/// Served by each node, unless it is hidden.
#[service(global, name = "nebula.node", max_concurrent = 112)]
pub(crate) trait NodeDiagnostics {
    /// What the node has done lately.
    #[api(idempotent, timeout = "5s")]
    async fn report(&self) -> NodeReport;

    /// The events of this name that the node publishes from now on, for the keys that match a pattern.
    // Each reader takes a place as long as it reads. The other places are for reports.
    #[api(timeout = "5s", max_concurrent = 48)]
    async fn events(&self, name: String, key: Option<String>) -> impl Stream<Item = TappedEvent>;

    /// The same for all keys, after the last event of each key if the type keeps them. Nodes of 0.1.0-beta know
    /// neither this method nor the following ones.
    #[api(timeout = "5s", max_concurrent = 48)]
    async fn last_events(&self, name: String) -> impl Stream<Item = TimedEvent>;

    /// The report of another node, if this one reaches it.
    #[api(idempotent, timeout = "5s", max_concurrent = 48)]
    async fn report_of(&self, node: NodeId) -> Option<NodeReport>;

    /// Which nodes came and went, as far as this one knows.
    #[api(idempotent, timeout = "5s")]
    async fn cluster_history(&self) -> ClusterHistory;

    /// Its figures in this time before now, the oldest first.
    #[api(idempotent, timeout = "5s")]
    async fn figures(&self, span: Duration) -> Vec<PastFigures>;

    /// Stops missing the node of this name. Returns whether it has a departure of that name.
    #[api(idempotent, timeout = "5s")]
    async fn forget(&self, name: String) -> bool;

    /// Takes the node out of use. Returns the services that still have work after this time.
    #[api(idempotent, max_concurrent = 4)]
    async fn drain(&self, within: Duration) -> Vec<String>;

    /// Puts the node back into use. Returns what has gone wrong.
    #[api(idempotent, timeout = "60s", max_concurrent = 4)]
    async fn resume(&self) -> Vec<String>;

    /// The JSON schema of the events of this name as text, if the node knows their type.
    #[cfg(feature = "json")]
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn event_schema(&self, name: String) -> Option<String>;

    /// So many of the busiest objects of a keyed service, or the one of this key. `None` if it has no such service.
    #[api(idempotent, timeout = "5s", max_concurrent = 4)]
    async fn objects(
        &self,
        service: String,
        key: Option<String>,
        most: u32,
    ) -> Option<ObjectsReport>;
}

/// What a node has done lately.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct NodeReport {
    /// The time of its clock when it answered.
    pub time: SystemTime,
    /// How long the figures in `methods` have been counted: up to a minute.
    pub window: Duration,
    /// The methods that other nodes have called in that time.
    pub methods: Vec<MethodReport>,
    /// How many calls it has refused since its start, by reason.
    pub refused_calls: BTreeMap<String, u64>,
    /// Its last calls that failed, the newest first: at most 64.
    pub failed_calls: Vec<FailedCall>,
    /// The nodes that it has not admitted in the last five minutes, the newest first. Older releases keep them for ever.
    pub refused_peers: Vec<RefusedPeer>,
    /// The types of events that it has published.
    pub events: Vec<PublishedEvents>,
    /// What must be mended there, such as a full disk. Older releases do not tell it.
    #[serde(default)]
    pub problems: Vec<String>,
    /// The names for which other nodes serve another contract than it has: at most 64. Older releases do not tell them.
    #[serde(default)]
    pub contract_conflicts: Vec<ContractConflict>,
    /// What has happened on it in the last day, the newest first. Nodes that came and went are in the
    /// [history of the cluster](crate::ClusterHandle::history) instead. `None` from older releases.
    #[serde(default)]
    pub incidents: Option<Vec<Incident>>,
    /// The services that it has for other nodes, also those that take no calls now. Older releases do not tell them.
    #[serde(default)]
    pub services: Vec<ServiceReport>,
    /// The name of the node that has passed the report on, because the one that asks does not reach this one.
    #[serde(default)]
    pub through: Option<String>,
}

/// A service of a node.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct ServiceReport {
    /// Its name.
    pub name: String,
    /// Whether it takes calls.
    pub takes_calls: bool,
    /// For people: the name of its [state](crate::ServiceState), `stands by`, `draining` or `not ready`.
    pub state: String,
    /// Why it has this state, for people.
    pub reason: String,
    /// The time since it has last started or stopped.
    pub since: Duration,
    /// The calls that run.
    pub running: u32,
    /// The calls that wait.
    pub queued: u32,
    /// How many calls may run at once, unless their method has a limit of its own.
    pub max_concurrent: u32,
    /// How many of such calls may wait.
    pub queue: u32,
    /// Its objects, with the ten busiest ones, if it is keyed.
    #[serde(default)]
    pub objects: Option<ObjectsReport>,
}

/// The calls of other nodes that a method has served.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct MethodReport {
    /// The name of the service.
    pub service: String,
    /// The name of the method.
    pub method: String,
    /// The calls that have ended or were refused.
    pub calls: u64,
    /// Those among them that have no result: they panicked, took too long or were refused.
    pub failed: u64,
    /// Those among the failed ones that were refused before any plugin saw them, for example because there were too many.
    /// Older releases count them nowhere.
    #[serde(default)]
    pub refused: u64,
    /// The time that half of them took at most.
    pub p50: Duration,
    /// The time that 99 of 100 of them took at most.
    pub p99: Duration,
}

/// A node that was not admitted.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct RefusedPeer {
    /// Its address.
    pub addr: String,
    /// The reason.
    pub reason: String,
}

/// A type of events that a node has published.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[non_exhaustive]
pub struct PublishedEvents {
    /// The name of the type.
    pub name: String,
    /// Its version.
    pub version: u32,
    /// The number of events since the node has started.
    pub published: u64,
}

/// A copy of an event that a node publishes.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TappedEvent {
    /// The key in CBOR.
    pub(crate) key: Bytes,
    /// The event in CBOR.
    pub(crate) body: Bytes,
    /// The number of events before it that were dropped, because the reader is slow.
    pub(crate) missed: u64,
}

/// The same with its time.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub(crate) struct TimedEvent {
    pub(crate) event: TappedEvent,
    /// When it was published, in nanoseconds since the Unix epoch, if the type keeps the last event of each key.
    pub(crate) time: Option<u64>,
}
