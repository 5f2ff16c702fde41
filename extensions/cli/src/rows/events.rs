//! Rows for event types.

use std::collections::BTreeMap;

use nebula::Node;
use serde::Serialize;

use super::NamedReport;

/// An event type with its publishing and subscribing nodes.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct EventRow {
    pub(crate) published: u64,
    pub(crate) publishers: Vec<String>,
    pub(crate) subscribers: Vec<String>,
}

/// All event types, by name and version.
pub(crate) fn event_rows(
    node: &Node,
    reports: &[NamedReport<'_>],
) -> BTreeMap<(String, u32), EventRow> {
    let mut rows = BTreeMap::<_, EventRow>::new();
    for (publisher, report) in reports {
        for events in &report.events {
            let row = rows.entry((events.name.clone(), events.version)).or_default();
            row.published += events.published;
            row.publishers.push((*publisher).to_owned());
        }
    }

    for service in node.cluster().services() {
        let Some(name) = service.strip_prefix("event:") else { continue };
        // A queue group appends its name after an `@`.
        let name = name.split('@').next().unwrap_or(name);
        let (name, version) = match name.rsplit_once(':').map(|(name, text)| (name, text.parse())) {
            Some((name, Ok(version))) => (name, version),
            _ => (name, 1),
        };
        let row = rows.entry((name.to_owned(), version)).or_default();
        row.subscribers.extend(
            node.cluster().instances(&service).into_iter().map(|instance| instance.node_name),
        );
    }
    rows
}
