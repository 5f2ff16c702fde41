//! `nodes --leaves`, which lists the leaves of a fleet.

use std::collections::BTreeMap;

use nebula::{Node, Selector};
use serde_json::json;

use crate::error::{CommandError, CommandResult, not_run};
use crate::output::{self, Output, age, join_limited, latency};
use crate::survey::{LeafList, LeafRow, check_complete, count_leaves, has_hubs};

/// The rows of a table without `--all`.
const MAX_TABLE_ROWS: usize = 100;

pub(crate) async fn list(
    node: &Node,
    selector: Selector,
    all: bool,
    output: Output,
) -> CommandResult {
    let (list, history) = tokio::join!(LeafList::fetch(node, selector), node.cluster().history());
    let list = list.map_err(|error| {
        let lost = LeafList::default().with_lost_hubs(&history.departures).missing_hubs;
        let lost = check_complete(&lost).err().filter(|_| !has_hubs(node));
        not_run(lost.unwrap_or_else(|| format!("cannot list the leaves: {error}")))
    })?;
    let LeafList { rows, missing_hubs, .. } = list.with_lost_hubs(&history.departures);
    let printed = match output {
        Output::Json => output::json(&json!(rows)),
        Output::Table => print_table(rows, if all { usize::MAX } else { MAX_TABLE_ROWS }),
    };
    // Also after a broken pipe, whose status is 0.
    check_complete(&missing_hubs).map_err(CommandError::Partial).and(printed)
}

fn print_table(mut rows: Vec<LeafRow>, limit: usize) -> CommandResult {
    if rows.is_empty() {
        return output::line("no matching leaf is listed");
    }

    rows.sort_by_key(|leaf| leaf.round_trip_us.is_some());
    let cells = |leaf: &LeafRow| {
        let services = leaf
            .services
            .iter()
            .map(|(name, version)| format!("{name} {version}").trim_end().to_owned());
        vec![
            leaf.name.clone(),
            leaf.state.to_owned(),
            leaf.hub.clone(),
            age(leaf.attached_seconds),
            latency(leaf.round_trip_us.unwrap_or_default()),
            join_limited(&leaf.tags, 8),
            join_limited(services, 8),
        ]
    };

    let headings = ["LEAF", "STATE", "HUB", "ATTACHED", "RTT", "TAGS", "SERVICES"];
    output::table(&headings, &["RTT", "ATTACHED", "TAGS"], rows.iter().take(limit).map(cells))?;
    if let more @ 1.. = rows.len().saturating_sub(limit) {
        output::line(&format!("and {more} more (`--all` lists them, and `--on` filters)"))?;
    }

    let mut per_hub = BTreeMap::<&str, usize>::new();
    rows.iter().for_each(|leaf| *per_hub.entry(&leaf.hub).or_default() += 1);
    let per_hub = Vec::from_iter(per_hub.iter().map(|(hub, count)| format!("{count} on {hub}")));
    let silent = rows.iter().filter(|leaf| leaf.round_trip_us.is_none()).count();
    output::text(&format!(
        "{}, {silent} silent: {}",
        count_leaves(rows.len()),
        join_limited(&per_hub, 12)
    ))
}
