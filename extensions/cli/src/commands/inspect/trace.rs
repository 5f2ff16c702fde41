//! The `trace` command, which shows what the nodes hold of one request as a waterfall.

use std::time::SystemTime;

use nebula::Node;
use nebula::call::TraceContext;
use serde_json::json;

use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output, latency};
use crate::rows::{SampleRow, SpanRow, waterfall};
use crate::survey::ClusterSamples;

const BAR_WIDTH: u64 = 20;
const MAX_INDENT: usize = 8;

pub(crate) async fn trace(node: &Node, trace: &TraceContext, output: Output) -> CommandResult {
    let id = trace.trace_hex().to_string();
    let found = ClusterSamples::fetch(node, None, Some(&id)).await;
    let rows = waterfall(&found.replies, SystemTime::now());
    if output == Output::Json {
        let answer = json!({
            "trace_id": id, "is_recorded": trace.is_recorded(), "units": rows,
            "is_truncated": found.is_truncated(), "missing": found.missing,
        });
        output::json(&answer)?;
    } else if !rows.is_empty() {
        print(&rows)?;
    }

    let advice = "to record all of a request, use `nebula call --trace` or the HTTP header `nebula-trace: record`";
    match (rows.is_empty(), found.describe_missing()) {
        (true, Some(missing)) => {
            return Err(CommandError::not_run_or_denied(missing, found.is_denied));
        }
        (true, None) => {
            return Err(CommandError::Failed(format!(
                "no node holds this trace: nodes keep only a sample of slow and failed work; {advice}"
            )));
        }
        (false, Some(missing)) => output::note(&missing),
        (false, None) => {}
    }
    if found.is_truncated() {
        output::note("a node holds more of this trace than the 512 units that it returns");
    }
    if !trace.is_recorded() && output == Output::Table {
        output::note(&format!(
            "only slow, failed and running work is shown, mostly without nesting; {advice}"
        ));
    }
    Ok(())
}

/// The outcome of a unit, and its error.
pub(crate) fn result_text(sample: &SampleRow) -> String {
    if sample.error.is_empty() {
        sample.outcome.clone()
    } else {
        format!("{}: {}", sample.outcome, sample.error)
    }
}

fn print(rows: &[SpanRow]) -> CommandResult {
    let total = rows.iter().map(|row| times(row)[2]).max().unwrap_or(0);
    let cells = rows.iter().map(|row @ SpanRow { sample, depth, offset_us }| {
        vec![
            format!("{}{}", "  ".repeat(MAX_INDENT.min(*depth)), sample.name),
            sample.kind.as_str().to_owned(),
            sample.node.clone(),
            sample.key.clone().unwrap_or_else(|| "-".to_owned()),
            latency(*offset_us),
            latency(sample.queued_us),
            latency(sample.duration_us),
            bar(times(row), total),
            result_text(sample),
        ]
    });
    let headings = ["WORK", "KIND", "NODE", "KEY", "START", "QUEUED", "TOOK", "TIMELINE", "RESULT"];
    output::table(&headings, &["START", "KIND", "QUEUED", "TIMELINE"], cells)
}

/// When a unit was queued, started and ended.
fn times(row: &SpanRow) -> [u64; 3] {
    let started = row.offset_us.saturating_add(row.sample.queued_us);
    [row.offset_us, started, started.saturating_add(row.sample.duration_us)]
}

fn bar(times: [u64; 3], total: u64) -> String {
    let scale = |time: u64| (time as f64 / total.max(1) as f64 * BAR_WIDTH as f64) as u64;
    let [queued, started, ended] = times.map(|time| scale(time).min(BAR_WIDTH - 1));
    let cell = |column| match column {
        _ if column < queued || column > ended => '·',
        _ if column < started => '░',
        _ => '█',
    };
    (0..BAR_WIDTH).map(cell).collect()
}
