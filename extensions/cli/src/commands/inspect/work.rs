//! The `work` command, which lists calls, jobs, events and HTTP requests with their health.

use std::time::SystemTime;

use nebula::Node;
use serde_json::json;

use super::trace::result_text;
use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, age, join_limited, latency, truncate};
use crate::rows::{ClusterWork, NamedReport, WorkRow, cluster_work, example_rows, work_rows};
use crate::survey::{ClusterSamples, query_all, reports};

pub(crate) const HEADINGS: [&str; 13] = [
    "WORK",
    "KIND",
    "STATE",
    "SUCCESS",
    "PER S",
    "USUAL/S",
    "P50",
    "USUAL P50",
    "P99",
    "RUNNING",
    "BACKLOG",
    "OLDEST",
    "ERRORS",
];
pub(crate) const OPTIONAL: [&str; 6] =
    ["USUAL/S", "P99", "USUAL P50", "RUNNING", "ERRORS", "OLDEST"];

pub(crate) async fn work(node: &Node, name: Option<&str>, output: Output) -> CommandResult {
    let responses = query_all(node).await;
    let missing = Vec::from_iter(
        responses.iter().filter(|response| response.report.is_err()).map(|response| &response.name),
    );
    if !missing.is_empty() {
        output::note(&truncate(&format!("no response from {}", join_limited(&missing, 8)), 600));
    }

    let reports = reports(&responses);
    let truncated = Vec::from_iter(
        reports.iter().filter(|(_, report)| report.omitted_work > 0).map(|(node, _)| *node),
    );
    if !truncated.is_empty() {
        let text = format!("the least busy work of {} is omitted", join_limited(&truncated, 8));
        output::note(&truncate(&text, 600));
    }
    if let Some(name) = name {
        return details(node, name, &reports, output).await;
    }

    let rows = work_rows(&reports);
    match output {
        Output::Json => {
            output::json(&json!({ "work": rows, "missing": missing, "truncated": truncated }))
        }
        Output::Table if rows.is_empty() => output::line("no work in the last ten minutes"),
        Output::Table => {
            output::table(&HEADINGS, &OPTIONAL, rows.iter().map(|row| cells(&row.name, row)))
        }
    }
}

/// Shows the work of one name by node, and its samples.
async fn details(
    node: &Node,
    name: &str,
    reports: &[NamedReport<'_>],
    output: Output,
) -> CommandResult {
    let all = cluster_work(reports);
    let rows = Vec::from_iter(
        all.iter().filter(|work| work.name == name).flat_map(ClusterWork::node_rows),
    );
    let found = ClusterSamples::fetch(node, Some(name), None).await;
    let examples = example_rows(&found.replies, SystemTime::now());
    if let Some(missing) = found.describe_missing() {
        output::note(&missing);
    }
    if rows.is_empty() && examples.is_empty() {
        let mut similar = Vec::from_iter(work_rows(reports).into_iter().map(|row| row.name));
        similar.retain(|known| known.to_lowercase().contains(&name.to_lowercase()));
        similar.sort_unstable();
        similar.dedup();
        let advice = if similar.is_empty() {
            "`nebula work` lists the names".to_owned()
        } else {
            format!("try {}", truncate(&join_limited(&similar, 8), 600))
        };
        return Err(CommandError::Failed(format!("no node reports work named `{name}`; {advice}")));
    }

    if output == Output::Json {
        return output::json(
            &json!({ "work": rows, "samples": examples, "missing": found.missing }),
        );
    }

    let headings = [&["NODE"], &HEADINGS[1..]].concat();
    output::table(&headings, &OPTIONAL, rows.iter().map(|row| cells(&row.nodes.concat(), row)))?;
    output::line("")?;
    if examples.is_empty() && found.missing.is_empty() {
        return output::line("no slow or failed units");
    }

    output::line("Running, failed, slow and recorded units, newest first, with their trace ids:")?;
    // No table, because it would shorten the trace ids.
    for sample in &examples {
        let key = sample.key.as_ref().map(|key| format!(" `{key}`")).unwrap_or_default();
        let queued = if sample.queued_us > 0 {
            format!(", queued {}", latency(sample.queued_us))
        } else {
            String::new()
        };
        output::text(&format!(
            "{}  {} ago, {}{key} on {}{queued}, after {}: {}",
            sample.trace_id,
            age(sample.age_ms / 1000),
            sample.kind.as_str(),
            sample.node,
            latency(sample.duration_us.max(1)),
            result_text(sample),
        ))?;
    }
    Ok(())
}

/// The cells below [`HEADINGS`].
pub(crate) fn cells(first: &str, row: &WorkRow) -> Vec<String> {
    let causes =
        Vec::from_iter(row.causes.iter().map(|(cause, count)| format!("{count} × {cause}")));
    vec![
        first.to_owned(),
        row.kind.as_str().to_owned(),
        row.state.to_owned(),
        // Rounded down, so that 100 % means no failure.
        row.success_rate
            .map_or_else(|| "-".to_owned(), |rate| format!("{} %", (rate * 1000.0).floor() / 10.0)),
        format!("{:.1}", row.per_second),
        format!("{:.1}", row.baseline_per_second),
        latency(row.p50_us),
        latency(row.baseline_p50_us),
        latency(row.p99_us),
        row.running.to_string(),
        row.backlog.to_string(),
        if row.oldest_ms >= 1000 { age(row.oldest_ms / 1000) } else { "-".to_owned() },
        causes.join(", "),
    ]
}
