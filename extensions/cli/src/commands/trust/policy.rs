//! The `policy` command, and the check that this CLI may administer.

use std::path::PathBuf;

use clap::Subcommand;
use macula::trust::PolicyStatus;
use macula::trust::access::Permission;
use nebula::Node;
use serde_json::json;

use crate::error::{CommandError, CommandResult};
use crate::output::{self, Output};

#[derive(Debug, Subcommand)]
pub(crate) enum PolicyCommand {
    /// Validate a policy file, and print its mode and the fingerprint that `doctor` shows
    Check {
        /// The file
        #[arg(default_value = "policy.toml")]
        file: PathBuf,
        /// Fail if a rule can never match
        #[arg(long)]
        strict: bool,
        /// Also find misspelled services, methods and events, by connecting to the cluster
        ///
        /// A name counts as misspelled if it resembles one in the cluster.
        #[arg(long)]
        live: bool,
    },
}

/// `node` is connected to the cluster with which the file is compared.
pub(crate) fn run(
    PolicyCommand::Check { file, strict, .. }: &PolicyCommand,
    node: Option<&Node>,
    output: Output,
) -> CommandResult {
    let mut records = Vec::new();
    if let Some(mesh) = node.map(Node::mesh) {
        // Unlike the view, these records have the services that the CLI's own policy denies.
        records.extend(mesh.view().nodes().iter().filter_map(|it| mesh.record(&it.id)));
    }
    let services = Vec::from_iter(records.iter().flat_map(|it| &it.services));
    let (PolicyStatus { mode, fingerprint, .. }, flaws) =
        PolicyStatus::read_with_flaws(file, &services)
            .map_err(|error| CommandError::Failed(error.to_string()))?;
    if *strict && !flaws.is_empty() {
        return Err(CommandError::Failed(flaws.join("\n")));
    }
    flaws.iter().for_each(|flaw| eprintln!("warning: {flaw}"));
    if output == Output::Json {
        return output::json(&json!({ "mode": mode, "fingerprint": fingerprint }), output);
    }
    output::text(&format!("valid: mode {mode}, fingerprint {fingerprint}"))
}

/// For the commands that would otherwise mistake a denial for an empty result.
pub(crate) fn require_admin(node: &Node, diagnostics_method: &str) -> CommandResult {
    let needed = Permission::Administer("nebula.node", diagnostics_method);
    let denial = node.mesh().denial(node.id(), needed);
    denial.map_or(Ok(()), |denial| Err(CommandError::Denied(denial.to_string())))
}

/// For the administrative commands whose errors have no typed cause: the CLI's own policy decides.
pub(crate) fn classify_admin_error(node: &Node, error: CommandError) -> CommandError {
    match error {
        CommandError::NotRun(text) => CommandError::not_run(text, require_admin(node, "").is_err()),
        error => error,
    }
}
