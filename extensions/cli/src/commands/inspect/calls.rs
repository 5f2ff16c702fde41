//! The `calls` command, which lists running and recently failed calls, and `nodes NAME`, which
//! shows one node.

use nebula::Node;
use serde_json::json;

use crate::error::{CommandResult, not_run};
use crate::output::{self, Output, age, join_limited, latency, truncate};
use crate::rows::{
    NamedReport, NodeRow, edges, failure_rows, instance_rows, method_rows, micros, node_rows,
    remote_nodes, running_rows, wait_for_metrics,
};
use crate::survey::{note_missing_reports, query, query_all, reports};

/// Maximum number of outgoing edges in the table of one node.
const MAX_EDGES: usize = 20;

pub(crate) async fn calls(node: &Node, service: Option<&str>, output: Output) -> CommandResult {
    let responses = query_all(node).await;
    let reports = reports(&responses);
    note_missing_reports(&responses);
    let running = running_rows(&reports, service);
    let failed = failure_rows(&reports, service);
    if output == Output::Json {
        return output::json(&json!({ "running": running, "failed": failed }));
    }
    let rows = running.into_iter().map(|row| {
        let method = format!("{}.{}", row.service, row.method);
        vec![method, row.node, row.running.to_string(), age(row.oldest_ms / 1000)]
    });
    let headings = ["METHOD", "NODE", "RUNNING", "OLDEST"];
    print_section(&headings, &[], rows.collect(), "no running calls")?;
    output::line("")?;
    print_failures(&reports, service)
}

fn print_failures(reports: &[NamedReport<'_>], service: Option<&str>) -> CommandResult {
    let rows = failure_rows(reports, service).into_iter().map(|row| {
        let ago = age(row.age_ms / 1000);
        let count = row.count.to_string();
        vec![ago, count, row.method, join_limited(&row.nodes, 3), row.error]
    });
    let headings = ["AGE", "FAILED", "METHOD", "CALLERS", "LAST ERROR"];
    print_section(&headings, &["CALLERS"], rows.collect(), "no failed calls")
}

fn print_section(
    headings: &[&str],
    optional: &[&str],
    rows: Vec<Vec<String>>,
    if_empty: &str,
) -> CommandResult {
    if rows.is_empty() { output::text(if_empty) } else { output::table(headings, optional, rows) }
}

/// Shows every node of this name: its state, its services, and the calls that it serves and makes.
pub(crate) async fn node_details(node: &Node, name: &str, output: Output) -> CommandResult {
    wait_for_metrics(node).await;
    let live = Vec::from_iter(remote_nodes(node).into_iter().filter(|other| other.name() == name));
    let (responses, history) = tokio::join!(query(node, live), node.cluster().history());
    let (rows, other_rows): (Vec<_>, Vec<_>) =
        node_rows(node, &history.departures).into_iter().partition(|row| row.name == name);
    if rows.is_empty() {
        let known_names = join_limited(other_rows.iter().map(|row| &row.name), 12);
        return Err(not_run(format!("no node is named {name}; known nodes: {known_names}")));
    }

    for row in rows {
        let response = responses.iter().find(|response| response.id.to_string() == row.id);
        let reports =
            response.map_or_else(Vec::new, |response| reports(std::slice::from_ref(response)));
        let error = response.and_then(|response| response.report.as_ref().err());
        if output == Output::Json {
            let details = json!({
                "node": row,
                "error": error,
                "services": instance_rows(&reports),
                "methods": method_rows(&reports, None),
                "outgoing": Vec::from_iter(edges(&reports).iter().map(|edge| edge.calls)),
                "failed": failure_rows(&reports, None),
            });
            output::json(&details)?;
            continue;
        }

        print_summary(&row)?;
        match error {
            Some(error) => output::text(&format!("no response: {error}"))?,
            None if reports.is_empty() => {}
            None => print_activity(&reports)?,
        }
    }
    Ok(())
}

fn print_summary(row: &NodeRow) -> CommandResult {
    let NodeRow { name, id, .. } = row;
    output::text(&format!("{name} ({id}) at {}: {}", row.location(), row.state_text()))?;

    let columns = ["TAGS", "VERSION", "UP", "CPU", "MEMORY", "RUNNING", "QUEUED", "GAUGES"];
    let cells = columns.map(|heading| (heading.to_lowercase(), row.cell(heading)));
    let present = cells.iter().filter(|(_, cell)| !matches!(&**cell, "" | "-"));
    output::text(
        &Vec::from_iter(present.map(|(name, cell)| format!("{name}: {cell}"))).join("; "),
    )?;
    row.label_clauses().try_for_each(|label| output::text(&format!("label: {label}")))
}

fn print_activity(reports: &[NamedReport<'_>]) -> CommandResult {
    let rate = |rate: f64| format!("{rate:.1}");
    let services = instance_rows(reports).into_iter().map(|row| {
        let running = format!("{} of {}", row.running, row.max_concurrent);
        vec![row.service, row.state, running, row.queued.to_string()]
    });
    let headings = ["SERVICE", "STATE", "RUNNING", "QUEUED"];
    output::line("")?;
    print_section(&headings, &[], services.collect(), "no services")?;

    let methods = method_rows(reports, None).into_iter().map(|row| {
        let oldest = if row.running > 0 { age(row.oldest_ms / 1000) } else { "-".to_owned() };
        let rates = [row.per_second, row.errors_per_second, row.failed_per_second].map(rate);
        let rest = [latency(row.p99_us), row.running.to_string(), oldest];
        [format!("{}.{}", row.service, row.method)].into_iter().chain(rates).chain(rest).collect()
    });
    let headings = ["SERVES", "CALLS/S", "ERRORS/S", "FAILED/S", "P99", "RUNNING", "OLDEST"];
    output::line("")?;
    print_section(&headings, &["P99"], methods.collect(), "no recent incoming calls")?;

    let outgoing = edges(reports).into_iter().take(MAX_EDGES).map(|edge| {
        let calls = edge.calls;
        let node = calls.node.as_deref().unwrap_or("-");
        let node = if calls.is_ejected { format!("{node} (ejected)") } else { node.to_owned() };
        let names = [edge.method(), node, calls.caller.clone().unwrap_or_else(|| "-".to_owned())];
        let rates = [calls.calls, calls.errors, calls.failed].map(|count| rate(edge.rate(count)));
        let p99 = latency(micros(calls.p99));
        names.map(|name| truncate(&name, 80)).into_iter().chain(rates).chain([p99]).collect()
    });
    let headings = ["CALLS", "ON", "FROM", "CALLS/S", "ERRORS/S", "FAILED/S", "P99"];
    output::line("")?;
    print_section(&headings, &["P99", "FROM"], outgoing.collect(), "no recent outgoing calls")?;
    output::line("")?;
    print_failures(reports, None)
}
