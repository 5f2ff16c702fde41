//! `call` on many nodes: `--all`, `--first`, `--quorum`, `--batch` and `--dry-run`.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io::IsTerminal as _;
use std::num::NonZeroUsize;

use futures_util::stream::{Stream, StreamExt as _};
use nebula::call::{
    Entry, FirstError, NodeRef, QuorumError, RawCall, at_least, available_majority, majority,
};
use nebula::{CallError, Executed};
use serde::Serialize;
use serde_json::json;
use serde_json::value::RawValue;

use crate::cli::{MulticastOptions, QuorumSize};
use crate::error::{CommandError, CommandResult, with_timeout_option};
use crate::output::{self, Output, count_of, join_limited, natural_order};

type Json = Box<RawValue>;
type Request<'a> = RawCall<'a, Json>;

/// The number of node names that are listed for a group of equal results.
const MAX_NAMES: usize = 8;

/// Lists the nodes that the call could go to.
pub(crate) fn dry_run(
    request: &Request<'_>,
    options: &MulticastOptions,
    output: Output,
) -> CommandResult {
    let nodes = request.available_nodes();
    if nodes.is_empty() {
        return Err(CommandError::NotRun(request.why().to_string()));
    }
    if output == Output::Table {
        let count = count_of(nodes.len(), "node");
        output::line(&match options.batch {
            Some(batch) => format!("would call {count} in this order, {batch} at a time:"),
            None if options.is_multicast() => format!("would call {count}:"),
            None => format!("would call one of {count}:"),
        })?;
    }
    nodes.iter().try_for_each(|node| match output {
        Output::Json => {
            output::json(&json!({ "node": &*node.name, "id": node.id.to_string() }), output)
        }
        Output::Table => output::line(&format!("  {node}")),
    })
}

pub(crate) async fn call(
    request: Request<'_>,
    options: &MulticastOptions,
    output: Output,
) -> CommandResult {
    let mut results = Results::new(output, request.available_nodes().len());
    let (why, call) = (request.why(), request.multicast());
    let not_run = |error: &dyn std::fmt::Display| Err(CommandError::NotRun(error.to_string()));
    // `None` if every node has to succeed.
    let is_reached = match (options.batch.map(NonZeroUsize::get), options.quorum) {
        (Some(batch), _) => {
            match call.rolling(batch).max_failures(options.max_failures).stream().await {
                Ok(entries) => results.follow(entries).await.map(|()| None)?,
                Err(error) => return not_run(&error),
            }
        }
        (None, Some(size)) => {
            let votes = match size {
                QuorumSize::Majority => call.quorum(majority()),
                QuorumSize::AvailableMajority => call.quorum(available_majority()),
                QuorumSize::AtLeast(count) => call.quorum(at_least(count.get())),
            };
            // The CLI's node waits for the stragglers when it shuts down.
            match votes.await {
                Ok(votes) => results.add_all(votes).map(|()| Some(true))?,
                Err(QuorumError::NotReached(all) | QuorumError::Deadline(all)) => {
                    results.add_all(all).map(|()| Some(false))?
                }
                Err(QuorumError::Unreachable { workers, required }) => {
                    let method = format!("{}.{}", why.service(), why.method());
                    return not_run(&unreachable_quorum_text(&method, workers, required));
                }
                Err(error) => return not_run(&error),
            }
        }
        (None, None) if options.first => match call.first().await {
            Ok(reply) => results.add_all([reply.into()]).map(|()| Some(true))?,
            Err(FirstError::NoSuccess(all)) => results.add_all(all).map(|()| Some(false))?,
            Err(error) => return not_run(&error),
        },
        (None, None) => results.follow(call.stream()).await.map(|()| None)?,
    };
    if results.tally.total() == 0 {
        return not_run(&why);
    }
    results.print_groups()?;
    results.tally.result(is_reached)
}

/// Replaces the library's message, which refers to `.why()` of the Rust API.
fn unreachable_quorum_text(method: &str, live: usize, required: usize) -> String {
    format!(
        "cannot reach a quorum of {required} with {}, so the method did not run; \
         `nebula why {method}` shows why nodes are excluded",
        count_of(live, "live node")
    )
}

/// Prints results: one JSON line each as they arrive, or grouped at the end.
struct Results {
    output: Output,
    expected: usize,
    tally: Tally,
    /// Node names, grouped by outcome: whether the call failed, and the text of its result.
    groups: BTreeMap<(bool, String), Vec<String>>,
}

/// A line of the JSON output.
#[derive(Serialize)]
struct ResultLine<'a> {
    node: &'a str,
    id: String,
    ok: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a RawValue>,
    /// The method's application error, or a message for any other failure.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Json>,
    executed: &'static str,
    elapsed_ms: u128,
}

impl Results {
    fn new(output: Output, expected: usize) -> Self {
        Self { output, expected, tally: Tally::default(), groups: BTreeMap::new() }
    }

    /// Adds results as they arrive, and shows the progress on a terminal.
    async fn follow(
        &mut self,
        mut entries: impl Stream<Item = Entry<Json, Json>> + Unpin,
    ) -> CommandResult {
        let shows_progress = self.output == Output::Table && std::io::stderr().is_terminal();
        let mut width = 0;
        loop {
            if shows_progress {
                let (done, failed) =
                    (self.tally.total(), self.tally.total() - self.tally.succeeded);
                let line = format!("{done} of {} done, {failed} failed", self.expected.max(done));
                width = line.len();
                eprint!("\r{line}");
            }
            let Some(entry) = entries.next().await else { break };
            self.add(entry)?;
        }
        if shows_progress {
            eprint!("\r{:width$}\r", "");
        }
        Ok(())
    }

    fn add_all(&mut self, entries: impl IntoIterator<Item = Entry<Json, Json>>) -> CommandResult {
        entries.into_iter().try_for_each(|entry| self.add(entry))
    }

    fn add(&mut self, Entry { node, result, elapsed }: Entry<Json, Json>) -> CommandResult {
        self.tally.add(&result);
        if self.output == Output::Table {
            let text = result
                .as_ref()
                .map_or_else(|error| failure_text(&node, error), |it| it.get().to_owned());
            self.groups.entry((result.is_err(), text)).or_default().push(node.to_string());
            return Ok(());
        }
        let error = result.as_ref().err().and_then(|error| match error {
            CallError::App(own) => Some(own.clone()),
            other => serde_json::value::to_raw_value(&failure_text(&node, other)).ok(),
        });
        let executed = match result.as_ref().map_or_else(CallError::executed, |_| Executed::Yes) {
            Executed::Yes => "yes",
            Executed::No => "no",
            Executed::Unknown => "unknown",
        };
        let (ok, value, elapsed_ms) = (result.is_ok(), result.as_deref().ok(), elapsed.as_millis());
        let line = ResultLine {
            node: &node.name,
            id: node.id.to_string(),
            ok,
            value,
            error,
            executed,
            elapsed_ms,
        };
        let line =
            serde_json::to_string(&line).map_err(|it| CommandError::MayHaveRun(it.to_string()))?;
        match output::json_text(&line, Output::Json) {
            // Ignore a closed stdout, which would otherwise abort a rollout with status 0.
            Err(CommandError::BrokenPipe) => Ok(()),
            printed => printed,
        }
    }

    /// Prints successes before failures, and larger groups first.
    fn print_groups(&mut self) -> CommandResult {
        let mut groups = Vec::from_iter(std::mem::take(&mut self.groups));
        groups.sort_by_key(|((is_failure, _), nodes)| (*is_failure, Reverse(nodes.len())));
        groups.into_iter().try_for_each(|((_, text), mut nodes)| {
            nodes.sort_by(|a, b| natural_order(a, b));
            output::text(&format!("{}: {text}", count_of(nodes.len(), "node")))?;
            output::text(&format!("  {}", join_limited(&nodes, MAX_NAMES)))
        })
    }
}

/// Describes a failure without the node's name, so that equal failures form a group.
fn failure_text(node: &NodeRef, error: &CallError<Json>) -> String {
    match (error, error.attempts().last()) {
        (CallError::App(own), _) => format!("error {own}"),
        (CallError::Cancelled(_), None) => "not called".to_owned(),
        (CallError::Cancelled(_), _) => "no reply yet; the method may have run".to_owned(),
        (_, Some(last)) => match error.executed() {
            Executed::No => format!("{}; the method did not run", last.outcome),
            Executed::Yes => format!("{}; the method ran", last.outcome),
            Executed::Unknown => format!("{}; the method may have run", last.outcome),
        },
        (_, None) => with_timeout_option(&error.to_string()).replace(&node.to_string(), "the node"),
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct Tally {
    succeeded: usize,
    application_errors: usize,
    not_run: usize,
    /// Other failures, where the method ran or may have run.
    uncertain: usize,
}

impl Tally {
    fn add(&mut self, result: &Result<Json, CallError<Json>>) {
        *match result {
            Ok(_) => &mut self.succeeded,
            Err(CallError::App(_)) => &mut self.application_errors,
            Err(error) if error.executed() == Executed::No => &mut self.not_run,
            Err(_) => &mut self.uncertain,
        } += 1;
    }

    fn total(&self) -> usize {
        self.succeeded + self.application_errors + self.not_run + self.uncertain
    }

    /// The result of the command. `is_reached` is `None` if every node has to succeed.
    fn result(&self, is_reached: Option<bool>) -> CommandResult {
        let text = format!("{} of {} succeeded", self.succeeded, count_of(self.total(), "node"));
        match self {
            _ if is_reached.unwrap_or(self.succeeded == self.total()) => Ok(()),
            Self { succeeded: 1.., .. } => Err(CommandError::Partial(text)),
            Self { uncertain: 1.., .. } => Err(CommandError::MayHaveRun(text)),
            Self { application_errors: 1.., .. } => Err(CommandError::Failed(text)),
            _ => Err(CommandError::NotRun(text)),
        }
    }
}

#[cfg(test)]
mod tests {
    use nebula::NodeId;
    use nebula::call::AttemptLog;

    use super::*;

    #[test]
    fn unreachable_quorum_refers_to_the_why_command() {
        assert_eq!(
            unreachable_quorum_text("Admin.reload", 1, 3),
            "cannot reach a quorum of 3 with 1 live node, so the method did not run; \
             `nebula why Admin.reload` shows why nodes are excluded"
        );
    }

    #[test]
    fn timeout_before_sending_advises_the_timeout_option() {
        let node = NodeRef { id: NodeId::from_bytes([1; 32]), name: "db-1".into() };
        let text = failure_text(&node, &CallError::Deadline(AttemptLog::default()));
        assert!(text.ends_with("; allow more time with `--timeout`"), "{text}");
    }
}
