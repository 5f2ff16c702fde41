//! Explains why a service or a method has no provider.

use nebula::extend::NodeExt as _;
use nebula::{CallError, Node};

use super::has_hubs;
use crate::error::{CommandError, not_run};
use crate::output::join_limited;
use crate::rows::NodeRow;
use crate::values::MethodName;

/// Builds the error for a service without a provider, naming its last provider.
pub(crate) async fn no_provider_error(
    node: &Node,
    service: &str,
    error: &CallError,
) -> CommandError {
    if let Some(denial) = node.access().ignored_providers(service).first() {
        return CommandError::Denied(format!("`{service}` has no permitted provider: {denial}"));
    }
    let departures = node.cluster().history().await.departures;
    let former_providers =
        departures.iter().filter(|departure| departure.services.iter().any(|name| name == service));
    if let Some(last) =
        former_providers.min_by_key(|departure| departure.ago).map(NodeRow::departed)
    {
        let (name, location, state) = (&last.name, last.location(), last.state_text());
        return not_run(format!(
            "`{service}` has no node; its last provider was {name} at {location} ({state})"
        ));
    }

    let hint =
        if has_hubs(node) { "\n`nebula nodes --leaves` shows the services of leaves" } else { "" };
    not_run(format!("{error}{hint}"))
}

/// Returns an error if no node serves the method. The name may be a typo, so the error suggests
/// alternatives.
pub(crate) async fn unknown_method_error(node: &Node, name: &MethodName) -> Option<CommandError> {
    // If the policy does not let the CLI call the method, the service is not asked to describe
    // itself, because the request would appear as a denial in the provider's audit log.
    if !node.access().may_call(&name.service, &name.method)
        && !node.cluster().instances(&name.service).is_empty()
    {
        return None;
    }

    let service = match node.cluster().describe(&name.service).await {
        Ok(service) => service,
        Err(error @ CallError::NoProvider(_)) => {
            return Some(no_provider_error(node, &name.service, &error).await);
        }
        // The service has a provider, but cannot be described.
        Err(_) => return None,
    };

    let methods: Vec<_> = service.methods.into_iter().map(|method| method.name).collect();
    let MethodName { service, method } = name;
    let known = join_limited(&methods, 20);
    let text = format!("`{service}` has no method `{method}`; available methods: {known}");
    (!methods.contains(method)).then_some(not_run(text))
}
