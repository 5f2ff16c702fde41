//! Rows for the actors of keyed services.

use nebula::keyed::ObjectReport;
use serde::Serialize;

use super::services::instances;
use super::{NamedReport, millis};

/// Maximum number of actors to show.
const MAX_ROWS: usize = 50;

#[derive(Clone, Debug, Serialize)]
pub(crate) struct ActorRow {
    pub(crate) service: String,
    pub(crate) key: String,
    pub(crate) node: String,
    /// Call rate over the last 10 to 20 seconds.
    pub(crate) per_second: f64,
    /// Number of running or queued calls.
    pub(crate) load: u32,
    pub(crate) idle_ms: u64,
}

impl ActorRow {
    pub(crate) fn new(service: &str, node: &str, actor: &ObjectReport) -> Self {
        Self {
            service: service.to_owned(),
            key: actor.key.clone(),
            node: node.to_owned(),
            per_second: f64::from(actor.calls) / actor.window.as_secs_f64().max(1.0),
            load: actor.load,
            idle_ms: millis(actor.idle),
        }
    }
}

/// The busiest actors in `reports`, optionally for one service only.
pub(crate) fn actor_rows(reports: &[NamedReport<'_>], filter: Option<&str>) -> Vec<ActorRow> {
    let mut rows = Vec::new();
    for (node, service) in instances(reports) {
        if filter.is_none_or(|wanted| wanted == service.name) {
            let actors = service.objects.iter().flat_map(|actors| &actors.busiest);
            rows.extend(actors.map(|actor| ActorRow::new(&service.name, node, actor)));
        }
    }
    sort_actors(&mut rows, MAX_ROWS);
    rows
}

/// Sorts busiest first and keeps at most `max` rows.
pub(crate) fn sort_actors(rows: &mut Vec<ActorRow>, max: usize) {
    rows.sort_by(|a, b| b.per_second.total_cmp(&a.per_second).then(a.idle_ms.cmp(&b.idle_ms)));
    rows.truncate(max);
}
