//! View models for the commands and the dashboard: one row per node, service, method, failure
//! cause, incident and voter.

mod actors;
mod calls;
pub(crate) mod edges;
mod events;
mod failing;
mod incidents;
mod nodes;
pub(crate) mod quorums;
mod samples;
mod services;
mod voters;
mod work;

pub(crate) use self::actors::{ActorRow, actor_rows, sort_actors};
pub(crate) use self::calls::{failure_rows, method_rows, running_rows};
pub(crate) use self::edges::{Edge, edges, graph_rows};
pub(crate) use self::events::event_rows;
pub(crate) use self::failing::{FailingWork, failing_providers};
pub(crate) use self::incidents::{IncidentRow, incident_rows};
pub(crate) use self::nodes::{MemberState, NodeRow, node_rows, remote_nodes, wait_for_metrics};
pub(crate) use self::quorums::{QuorumRow, quorum_rows, quorums};
pub(crate) use self::samples::{SampleRow, SpanRow, example_rows, waterfall};
pub(crate) use self::services::{
    ServiceCause, ServiceHealth, ServiceRow, instance_rows, served_rows, service_rows,
};
pub(crate) use self::voters::{VoterRow, voter_rows};
pub(crate) use self::work::{ClusterWork, WorkRow, cluster_work, work_rows};

#[cfg(test)]
pub(crate) use self::nodes::{ClusterRole, NodeMetrics};

/// A node's name and report.
pub(crate) type NamedReport<'r> = (&'r str, &'r nebula::extend::diagnostics::NodeReport);

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn micros(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
