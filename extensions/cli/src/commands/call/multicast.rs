//! `call` on many nodes: `--all`, `--first`, `--quorum`, `--batch` and `--dry-run`.

mod results;
mod rollout;
mod targets;

use std::collections::{BTreeMap, BTreeSet};

use nebula::Node;
use nebula::call::{FirstError, QuorumError, RawCall, at_least, available_majority, majority};
use serde_json::json;
use serde_json::value::RawValue;

use self::results::Results;
use self::rollout::Rollout;
use self::targets::Targets;
use crate::cli::{CallCommand, MulticastOptions, QuorumSize};
use crate::error::{CommandError, CommandResult, not_run, usage};
use crate::output::{self, Output, join_limited, natural_order, pluralize};
use crate::survey::check_complete;
use crate::values::MethodName;

type Json = Box<RawValue>;
type Request<'a> = RawCall<'a, Json>;

pub(crate) async fn call(
    node: &Node,
    request: Request<'_>,
    command: &CallCommand,
    is_for_leaves: bool,
    output: Output,
) -> CommandResult {
    let options = &command.multicast;
    if options.require_all && command.method.service.ends_with("@*") {
        let advice =
            "`--require-all` cannot check other clusters; use `--quorum` with their number";
        return Err(usage(advice));
    }
    if is_for_leaves
        && matches!(options.quorum, Some(QuorumSize::Majority))
        && command.among().is_empty()
    {
        let advice = "hubs do not know the offline leaves, so `--quorum majority` needs `--among` or `--among-file`";
        return Err(not_run(advice));
    }

    let mut targets = if is_for_leaves {
        Targets::leaves(&request).await
    } else {
        Targets::members(node, &request, command).await
    };
    let completeness = check_complete(&targets.missing_hubs);
    if options.is_multicast() {
        if let Err(text) = &completeness
            && !options.dry_run
        {
            output::note(text);
        }
        let mut missing = targets.missing.clone();
        let unnamed = 1..=targets.roster.unnamed;
        missing.extend(unnamed.map(|number| format!("(declared replica {number})")));
        if let Err(text) = check_missing(&missing, targets.max_names()) {
            if options.require_all {
                let text = format!("{text}; the method did not run, because of `--require-all`");
                return Err(not_run(text));
            }
            output::note(&text);
        }
    }

    let positions = BTreeMap::from_iter(
        command.among().iter().enumerate().rev().map(|(index, name)| (&**name, index)),
    );
    targets.nodes.sort_by_key(|node| positions.get(&*node.name));
    let nodes = &targets.nodes;
    if options.dry_run {
        dry_run(&targets, options, output)?;
        return completeness.map_err(CommandError::Partial);
    }

    let planned = if command.among().is_empty() {
        Vec::from_iter(nodes.iter().map(|node| node.name.to_string()))
    } else {
        command.among().to_vec()
    };
    let mut results = Results::new(output, planned.len(), is_for_leaves);
    match options.batch {
        Some(batch) => {
            let batch = batch.nodes(nodes.len());
            Rollout::new(node, command, &planned, &targets)
                .run(request, batch, &mut results)
                .await?;
        }
        None => call_concurrently(request, command, &targets, &mut results).await?,
    }
    if options.first || options.quorum.is_some() || command.method.service.contains('@') {
        return Ok(());
    }

    // A node may have been lost between the check and the call.
    let lost =
        BTreeSet::from_iter(planned.into_iter().filter(|name| !results.names.contains(name)));
    check_missing(&lost, targets.max_names()).map_err(CommandError::Partial)
}

/// Fails with the names, unless there is none.
fn check_missing(names: &BTreeSet<String>, max_names: usize) -> Result<(), String> {
    if names.is_empty() {
        return Ok(());
    }
    let mut names = Vec::from_iter(names);
    names.sort_by(|a, b| natural_order(a, b));
    Err(format!("{}: {}", pluralize(names.len(), "missing node"), join_limited(&names, max_names)))
}

/// Lists the nodes that the call could go to.
fn dry_run(targets: &Targets, options: &MulticastOptions, output: Output) -> CommandResult {
    let nodes = &targets.nodes;
    if nodes.is_empty() {
        return Err(not_run(&targets.why));
    }
    if output == Output::Table {
        let count = pluralize(nodes.len(), "node");
        output::line(&match options.batch.map(|batch| batch.nodes(nodes.len())) {
            Some(batch) => format!("would call {count} in this order, {batch} at a time:"),
            None if options.is_multicast() => format!("would call {count}:"),
            None => format!("would call one of {count}:"),
        })?;
    }
    nodes.iter().try_for_each(|node| match output {
        Output::Json => output::json(&json!({ "node": &*node.name, "id": node.id.to_string() })),
        Output::Table => output::text(&format!("  {node}")),
    })
}

async fn call_concurrently(
    request: Request<'_>,
    command: &CallCommand,
    targets: &Targets,
    results: &mut Results,
) -> CommandResult {
    let options = &command.multicast;
    let call = request.multicast();

    let has_succeeded = if let Some(size) = options.quorum {
        let votes = match size {
            QuorumSize::Majority => call.quorum(majority()),
            QuorumSize::AvailableMajority => call.quorum(available_majority()),
            QuorumSize::AtLeast(count) => call.quorum(at_least(count.get())),
        };
        // The CLI's node waits for the stragglers when it shuts down.
        match votes.await {
            Ok(votes) => {
                let total = pluralize(votes.total(), "node");
                output::note(&format!("reached a quorum of {} of {total}", votes.required()));
                results.add_all(votes).map(|()| true)?
            }
            Err(QuorumError::NotReached(entries) | QuorumError::Deadline(entries)) => {
                results.add_all(entries).map(|()| false)?
            }
            Err(QuorumError::NoTarget(report)) if !targets.are_leaves => {
                let MethodName { service, method } = &command.method;
                let advice =
                    format!("`nebula why {service}.{method}` shows why nodes are excluded");
                return Err(not_run(format!("{report}; {advice}")));
            }
            Err(error) => return Err(not_run(error)),
        }
    } else if options.first {
        match call.first().await {
            Ok(reply) => results.add_all([reply.into()]).map(|()| true)?,
            Err(FirstError::NoSuccess(entries)) => results.add_all(entries).map(|()| false)?,
            Err(error) => return Err(not_run(error)),
        }
    } else {
        results.add_stream(call.stream()).await?;
        results.require_all().is_ok()
    };

    if results.names.is_empty() {
        return Err(not_run(&targets.why));
    }
    results.print_groups()?;
    if has_succeeded { Ok(()) } else { Err(results.error()) }
}
