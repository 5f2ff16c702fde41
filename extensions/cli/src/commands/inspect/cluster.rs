//! Commands that show nodes, services and their history.

use std::collections::BTreeSet;

use std::time::Duration;

use nebula::extend::{NodeExt as _, inspect};
use nebula::nodes::ServiceDescription;
use nebula::{CallError, Node};
use serde_json::{Value, json};

use crate::error::{CommandResult, request_error};
use crate::output::{self, Output, age, join_limited, schemas};
use crate::rows::{
    MemberState, NodeRow, incident_rows, node_rows, served_rows, service_rows, wait_for_metrics,
};
use crate::survey::{leaf_methods, no_provider_error, note_missing_reports, query_all, reports};

/// Maximum number of lost nodes whose services are listed below the table.
const MAX_LOST_NODE_NOTES: usize = 10;

/// Which nodes or services a list includes.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum ListScope {
    Live,
    /// The default. Omits nodes that left gracefully, because scripts wait for them to disappear
    /// from the list.
    LiveAndLost,
    All,
}

impl ListScope {
    /// `all` takes precedence, so that it still works when the environment sets `live`.
    pub(crate) fn new(all: bool, live: bool) -> Self {
        match (all, live) {
            (true, _) => Self::All,
            (false, true) => Self::Live,
            (false, false) => Self::LiveAndLost,
        }
    }
}

pub(crate) async fn nodes(
    node: &Node,
    scope: ListScope,
    on: Option<&nebula::Selector>,
    output: Output,
) -> CommandResult {
    wait_for_metrics(node).await;
    let mut nodes = node_rows(node, &node.cluster().history().await.departures);
    nodes.retain(|node| scope != ListScope::Live || node.is_live());
    if let Some(selector) = on {
        // A departed node is listed if it may have matched, since its labels are unknown.
        let live =
            BTreeSet::from_iter(node.nodes().matching(selector).map(|node| node.id().to_string()));
        nodes.retain(|row| {
            let tags = row.tags.iter().cloned().collect();
            live.contains(&row.id)
                || (!row.is_live() && selector.without_labels().matches(&row.name, &tags))
        });
    }
    let (mut left, nodes): (Vec<_>, Vec<_>) = nodes
        .into_iter()
        .partition(|node| node.state == MemberState::Left && scope != ListScope::All);
    if output == Output::Json {
        return output::json(&json!(nodes));
    }

    let mut headings = vec![
        "NODE", "STATE", "ADDRESS", "MACHINE", "TAGS", "CPU", "MEMORY", "CALLS/S", "FAILED/S",
        "QUEUED", "P99", "UP", "VERSION", "ERRORS/S", "RUNNING",
    ];
    let optional = [
        "LINKS", "VERSION", "MEMORY", "P99", "QUEUED", "TAGS", "UP", "CPU", "RUNNING", "GAUGES",
        "LABELS", "ERRORS/S", "CALLS/S", "FAILED/S",
    ];
    headings.extend(nodes.iter().any(|node| node.links_text().is_some()).then_some("LINKS"));
    headings.extend(nodes.iter().any(|node| !node.labels.is_empty()).then_some("LABELS"));
    headings.extend(nodes.iter().any(|node| !node.gauges.is_empty()).then_some("GAUGES"));

    let cells = |node: &NodeRow| headings.iter().map(|heading| node.cell(heading)).collect();
    output::table(&headings, &optional, nodes.iter().map(cells))?;
    let departed = nodes.iter().filter(|node| !node.is_live() && !node.services.is_empty());
    for node in departed.take(MAX_LOST_NODE_NOTES) {
        output::text(&format!("{} served {}", node.name, join_limited(&node.services, 8)))?;
    }
    if left.is_empty() {
        return Ok(());
    }

    left.sort_by_key(|node| node.gone_seconds);
    let names = left.iter().map(|node| format!("{} {}", node.name, node.state_text()));
    output::text(&format!("{} (`--all` lists them)", join_limited(names, 2)))
}

pub(crate) async fn services(node: &Node, scope: ListScope, output: Output) -> CommandResult {
    let (responses, history) = tokio::join!(query_all(node), node.cluster().history());
    let mut services = service_rows(served_rows(node), &reports(&responses), &history.departures);
    services.retain(|row| match scope {
        ListScope::Live => !row.nodes.is_empty(),
        ListScope::LiveAndLost => !row.is_retired,
        ListScope::All => true,
    });

    if output == Output::Json {
        return output::json(&json!(services));
    }

    let has_quorums = services.iter().any(|row| row.quorum.is_some());
    let rows = services.into_iter().map(|row| {
        let nodes = match (join_limited(&row.nodes, 8), row.problem) {
            (nodes, None) => nodes,
            (nodes, Some(problem)) if nodes.is_empty() => problem,
            (nodes, Some(problem)) => format!("{nodes} ({problem})"),
        };
        let mut cells = vec![row.service, row.version, row.methods.len().to_string(), nodes];
        let quorum = row.quorum.map(|quorum| quorum.summary()).unwrap_or_default();
        cells.extend(has_quorums.then_some(quorum));
        cells
    });

    let mut headings = vec!["SERVICE", "VERSION", "METHODS", "NODES"];
    headings.extend(has_quorums.then_some("QUORUM"));
    output::table(&headings, &["METHODS", "VERSION"], rows)
}

/// Lists the incidents within `since`, newest last, optionally for one node or service only.
pub(crate) async fn history(
    node: &Node,
    subject: Option<&str>,
    since: Duration,
    output: Output,
) -> CommandResult {
    let (responses, history) = tokio::join!(query_all(node), node.cluster().history());
    let reports = reports(&responses);
    let mut incidents = incident_rows(&reports, &history);
    incidents.retain(|incident| {
        let is_about =
            |name| incident.is_about(name) || incident.nodes.iter().any(|node| node == name);
        u128::from(incident.last_ms) <= since.as_millis() && subject.is_none_or(is_about)
    });
    incidents.reverse();
    note_missing_reports(&responses);

    if output == Output::Json {
        return output::json(&json!(incidents));
    }
    if incidents.is_empty() {
        let subject = subject.map(|name| format!(" for a node or service named {name}"));
        return output::text(&format!("no incidents{}", subject.unwrap_or_default()));
    }

    let rows = incidents.into_iter().map(|incident| {
        let duration = match incident.first_ms.saturating_sub(incident.last_ms) / 1000 {
            0 => String::new(),
            seconds => age(seconds),
        };
        let kind = incident.kind.name().replace('_', " ");
        vec![age(incident.last_ms / 1000), duration, kind, incident.text]
    });
    output::table(&["AGE", "DURATION", "KIND", "MESSAGE"], &["KIND"], rows)
}

pub(crate) async fn describe(node: &Node, service: &str, output: Output) -> CommandResult {
    let described = match leaf_methods(node, service).await {
        Some(methods) => describe_on_leaf(node, service, &methods).await,
        None => node.cluster().describe(service).await,
    };
    let description = match described {
        Ok(description) => description,
        Err(error @ CallError::NoProvider(_)) => {
            return Err(no_provider_error(node, service, &error).await);
        }
        Err(error) => return Err(request_error(&error)),
    };
    match output {
        Output::Json => output::json(&json!(description)),
        Output::Table => {
            output::line(&description.to_string())?;
            schemas::lines(&description).iter().try_for_each(|line| output::line(line))
        }
    }
}

/// Asks any leaf. The request is addressed to a method, and the policy may grant only some.
async fn describe_on_leaf(
    node: &Node,
    service: &str,
    methods: &[String],
) -> Result<ServiceDescription, CallError> {
    let is_denied = |method: &&String| !node.access().may_call(service, method);
    let method = methods.iter().min_by_key(is_denied).map_or("", String::as_str);
    inspect::describe(node.call_raw(service, method, Value::Null).leaves()).await
}
