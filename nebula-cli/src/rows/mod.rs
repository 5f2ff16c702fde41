//! What the commands and the dashboard show: one row for each node, service, method, cause of failure, incident and voter.

mod calls;
mod incidents;
mod nodes;
mod services;
mod voters;

pub(crate) use self::calls::{failure_rows, method_rows};
pub(crate) use self::incidents::{IncidentRow, incident_rows};
#[cfg(test)]
pub(crate) use self::nodes::NodeFigures;
pub(crate) use self::nodes::{MemberState, NodeRow, node_rows, others, wait_for_figures};
pub(crate) use self::services::{
    ServiceHealth, ServiceRow, instance_rows, served_rows, service_rows,
};
pub(crate) use self::voters::{VoterRow, voter_rows};

/// The report of a node, with its name.
pub(crate) type NamedReport<'r> = (&'r str, &'r nebula::diagnostics::NodeReport);

fn millis(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn micros(time: std::time::Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
