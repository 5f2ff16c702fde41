//! Checks whether the access policy lets this CLI administer the cluster.

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::trust::access::Permission;

use crate::error::{CommandError, CommandResult};

/// For the commands that would otherwise mistake a denial for an empty result.
pub(crate) fn require_admin(node: &Node, diagnostics_method: &str) -> CommandResult {
    let needed = Permission::Administer("nebula.node", diagnostics_method);
    let denial = node.access().denial(node.id(), needed);
    denial.map_or(Ok(()), |denial| Err(CommandError::Denied(denial.to_string())))
}

/// For the administrative commands whose errors have no typed cause: the CLI's own policy decides.
pub(crate) fn classify_admin_error(node: &Node, error: CommandError) -> CommandError {
    match error {
        CommandError::NotRun(text) => {
            CommandError::not_run_or_denied(text, require_admin(node, "").is_err())
        }
        error => error,
    }
}
