//! Prints the results of a call on many nodes, and derives the exit status.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::io::IsTerminal as _;

use futures_util::stream::{Stream, StreamExt as _};
use nebula::CallError;
use nebula::call::Executed;
use nebula::call::{Entry, NodeRef};
use serde::Serialize;
use serde_json::value::RawValue;

use super::Json;
use crate::error::{CommandError, CommandResult, with_timeout_option};
use crate::output::{self, Output, join_limited, natural_order, pluralize};

/// The number of node names that are listed for a group of equal results.
const MAX_NAMES: usize = 8;

/// Prints results: one JSON line each as they arrive, or grouped at the end.
pub(super) struct Results {
    output: Output,
    expected: usize,
    are_leaves: bool,
    counts: OutcomeCounts,
    /// The names of the nodes that have a result.
    pub(super) names: BTreeSet<String>,
    /// The length of the progress line on the terminal.
    progress_width: usize,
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
    pub(super) fn new(output: Output, expected: usize, are_leaves: bool) -> Self {
        Self {
            output,
            expected,
            are_leaves,
            counts: OutcomeCounts::default(),
            names: BTreeSet::new(),
            progress_width: 0,
            groups: BTreeMap::new(),
        }
    }

    /// Adds results as they arrive, and shows the progress on a terminal.
    pub(super) async fn add_stream(
        &mut self,
        mut entries: impl Stream<Item = Entry<Json, Json>> + Unpin,
    ) -> CommandResult {
        self.show_progress();
        while let Some(entry) = entries.next().await {
            self.add(entry)?;
            self.show_progress();
        }
        Ok(())
    }

    pub(super) fn show_progress(&mut self) {
        // A call to a fleet takes long, and its JSON usually goes to a file.
        let is_quiet =
            self.output == Output::Table || self.are_leaves && !std::io::stdout().is_terminal();
        if is_quiet && std::io::stderr().is_terminal() {
            let done = self.counts.total();
            let failed = done - self.counts.succeeded;
            let line = format!("{done} of {} done, {failed} failed", self.expected.max(done));
            self.progress_width = line.len();
            // The cursor returns to the start, so that a message overwrites the line.
            eprint!("{line}\r");
        }
    }

    /// The result of a command for which every node has to succeed.
    pub(super) fn require_all(&self) -> CommandResult {
        if self.counts.succeeded == self.counts.total() { Ok(()) } else { Err(self.error()) }
    }

    /// The error of a command for which too few nodes have succeeded.
    pub(super) fn error(&self) -> CommandError {
        let counts = &self.counts;
        let text =
            format!("{} of {} succeeded", counts.succeeded, pluralize(counts.total(), "node"));
        match counts {
            OutcomeCounts { succeeded: 1.., .. } => CommandError::Partial(text),
            OutcomeCounts { may_have_run: 1.., .. } => CommandError::MayHaveRun(text),
            OutcomeCounts { application_errors: 1.., .. } => CommandError::Failed(text),
            _ => CommandError::not_run_or_denied(text, counts.denied > 0),
        }
    }

    pub(super) fn add_all(
        &mut self,
        entries: impl IntoIterator<Item = Entry<Json, Json>>,
    ) -> CommandResult {
        entries.into_iter().try_for_each(|entry| self.add(entry))
    }

    pub(super) fn add(&mut self, entry: Entry<Json, Json>) -> CommandResult {
        let Entry { node, result, elapsed } = entry;
        self.counts.add(&result);
        self.names.insert(node.name.to_string());
        if self.output == Output::Table {
            let text = result
                .as_ref()
                .map_or_else(|error| failure_text(&node, error), |value| value.get().to_owned());
            self.groups.entry((result.is_err(), text)).or_default().push(node.to_string());
            return Ok(());
        }

        let error = result.as_ref().err().and_then(|error| match error {
            CallError::App(app_error) => Some(app_error.clone()),
            other => serde_json::value::to_raw_value(&failure_text(&node, other)).ok(),
        });
        let executed = match result.as_ref().map_or_else(CallError::executed, |_| Executed::Yes) {
            Executed::Yes => "yes",
            Executed::No => "no",
            Executed::Unknown => "unknown",
        };
        let line = ResultLine {
            node: &node.name,
            id: node.id.to_string(),
            ok: result.is_ok(),
            value: result.as_deref().ok(),
            error,
            executed,
            elapsed_ms: elapsed.as_millis(),
        };

        let line = serde_json::to_string(&line)
            .map_err(|error| CommandError::MayHaveRun(error.to_string()))?;
        match output::json_text(&line, Output::Json) {
            // A rollout continues, and `main` reports the error.
            Err(CommandError::OutputLost(_)) => Ok(()),
            printed => printed,
        }
    }

    /// Prints successes before failures, and larger groups first.
    pub(super) fn print_groups(&mut self) -> CommandResult {
        if let width @ 1.. = self.progress_width {
            eprint!("{:width$}\r", "");
        }
        let mut groups = Vec::from_iter(std::mem::take(&mut self.groups));
        groups.sort_by_key(|((is_failure, _), nodes)| (*is_failure, Reverse(nodes.len())));
        groups.into_iter().try_for_each(|((_, text), mut nodes)| {
            nodes.sort_by(|a, b| natural_order(a, b));
            // From a stray comma in `--among`.
            nodes.iter_mut().filter(|name| name.is_empty()).for_each(|name| *name = "\"\"".into());
            output::text(&format!("{}: {text}", pluralize(nodes.len(), "node")))?;
            output::text(&format!("  {}", join_limited(&nodes, MAX_NAMES)))
        })
    }
}

/// Describes a failure without the node's name, so that equal failures form a group.
fn failure_text(node: &NodeRef, error: &CallError<Json>) -> String {
    match (error, error.attempts().last()) {
        (CallError::App(app_error), _) => format!("error {app_error}"),
        (CallError::Cancelled(_), None) => "not called".to_owned(),
        (CallError::Cancelled(_), _) => "no reply yet; the method may have run".to_owned(),
        (_, Some(last)) => match error.executed() {
            Executed::No => format!("{}; the method did not run", last.outcome),
            Executed::Yes => format!("{}; the method ran", last.outcome),
            Executed::Unknown => format!("{}; the method may have run", last.outcome),
        },
        // The name follows a colon. Elsewhere, a short name matches parts of the message.
        (_, None) => with_timeout_option(&error.to_string()).replacen(
            &format!(": {node} "),
            ": the node ",
            1,
        ),
    }
}

#[derive(Clone, Copy, Debug, Default)]
struct OutcomeCounts {
    succeeded: usize,
    application_errors: usize,
    denied: usize,
    not_run: usize,
    /// Other failures, where the method ran or may have run.
    may_have_run: usize,
}

impl OutcomeCounts {
    fn add(&mut self, result: &Result<Json, CallError<Json>>) {
        *match result {
            Ok(_) => &mut self.succeeded,
            Err(CallError::App(_)) => &mut self.application_errors,
            Err(error) if error.executed() != Executed::No => &mut self.may_have_run,
            Err(error) if error.is_denied_by_policy() => &mut self.denied,
            Err(_) => &mut self.not_run,
        } += 1;
    }

    fn total(&self) -> usize {
        self.succeeded + self.application_errors + self.denied + self.not_run + self.may_have_run
    }
}

#[cfg(test)]
mod tests {
    use nebula::call::AttemptLog;
    use nebula::nodes::NodeId;

    use super::*;

    #[test]
    fn timeout_before_sending_advises_the_timeout_option() {
        let node = NodeRef { id: NodeId::from_bytes([1; 32]), name: "db-1".into() };
        let text = failure_text(&node, &CallError::Deadline(AttemptLog::default()));
        assert!(text.ends_with("; allow more time with `--timeout`"), "{text}");
    }
}
