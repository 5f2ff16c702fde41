//! The state that the handles and the runner of a queue share.

mod polled_keys;
pub(crate) mod report;
pub(crate) mod writer;

use std::sync::Arc;

use nebula::Node;

use self::writer::Writer;
use crate::error::JobsError;
use crate::health::Health;
use crate::metrics::Metrics;
use crate::policy::settings::Settings;
use crate::store::Store;

/// The state that all clones of a `Jobs`, and its runner, share.
pub(crate) struct Queue {
    pub(crate) node: Node,
    pub(crate) name: String,
    /// Identifies the table. Runners announce it, so that tools notice if one queue name is used
    /// for several tables.
    pub(crate) table_id: String,
    pub(crate) settings: Settings,
    pub(crate) store: Arc<Store>,
    /// The errors that are currently being retried, for `JobAdmin::problems`.
    pub(crate) health: Arc<Health>,
    pub(crate) metrics: Metrics,
    pub(crate) writer: Writer,
}

impl Queue {
    /// Records the result of an activity that is retried until it succeeds.
    pub(crate) fn record<T>(&self, activity: &'static str, result: &Result<T, JobsError>) {
        self.health.record(&self.name, activity, result);
    }
}
