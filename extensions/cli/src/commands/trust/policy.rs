//! The `policy` command, which validates an access policy.

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::trust::PolicyStatus;
use serde_json::json;

use crate::cli::PolicyCommand;
use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output};

/// `node` is connected to the cluster with which the file is compared.
pub(crate) fn run(
    PolicyCommand::Check { file, strict, .. }: &PolicyCommand,
    node: Option<&Node>,
    output: Output,
) -> CommandResult {
    let mut records = Vec::new();
    if let Some(members) = node.map(Node::membership) {
        // Unlike the view, these records have the services that the CLI's own policy denies.
        records
            .extend(members.view().nodes().iter().filter_map(|member| members.record(&member.id)));
    }

    let services = Vec::from_iter(records.iter().flat_map(|record| &record.services));
    let (PolicyStatus { mode, fingerprint, .. }, flaws) =
        PolicyStatus::read_with_flaws(file, &services)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
    if *strict && !flaws.is_empty() {
        return Err(CommandError::Failed(flaws.join("\n")));
    }

    flaws.iter().for_each(|flaw| eprintln!("warning: {flaw}"));
    if output == Output::Json {
        return output::json(&json!({ "mode": mode, "fingerprint": fingerprint }));
    }
    output::text(&format!("valid: mode {mode}, fingerprint {fingerprint}"))
}
