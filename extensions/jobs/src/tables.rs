//! Reports of the tables that nodes are connected to, for `nebula doctor`. Unlike the
//! [admin API](crate::admin), they also come from nodes that only add jobs.

use nebula::{api, service};
use serde::{Deserialize, Serialize};

use crate::wire_keys::TABLE_ID_METADATA;

/// Begins [`TableReport::migration`] while a node waits for a restore, or for the repair of a table.
pub const INCOMPLETE_PREFIX: &str = "the jobs table may be incomplete: ";

/// Served by each node that has connected to Postgres.
#[service(global, name = "nebula.job-tables", max_concurrent = 2, queue = 16)]
pub trait JobTables {
    /// Returns the node's tables, and those that it can read in other schemas of their databases.
    #[api(idempotent)]
    async fn tables(&self) -> Vec<TableReport>;
}

/// A jobs table, as one node sees it.
#[derive(Clone, Debug, Deserialize, Serialize)]
pub struct TableReport {
    /// The node's name for the queue, or `None` if it does not use the table.
    pub queue: Option<String>,
    /// The table's random id, which its copies share.
    pub identity: String,
    /// `database.schema`.
    pub location: String,
    /// Whether the table has jobs, or why that is unknown.
    pub has_jobs: Result<bool, String>,
    /// Why the migration is unfinished.
    pub migration: Option<String>,
}

/// Returns each runner of a queue, with the identity of its table.
pub fn runners(node: &nebula::Node, queue: &str) -> Vec<(nebula::nodes::NodeId, String)> {
    let instances = node.cluster().instances(&format!("{}{queue}", crate::admin::SERVICE_PREFIX));
    (instances.into_iter())
        .filter_map(|mut runner| Some((runner.node, runner.metadata.remove(TABLE_ID_METADATA)?)))
        .collect()
}
