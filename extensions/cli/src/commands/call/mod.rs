//! The `call` command, which calls a method with JSON arguments.
//!
//! The targets are either members of the cluster or *leaves*, the devices that are attached to its
//! hubs. The command first fetches a description of the service from them, which tells how to parse
//! the arguments and whether the method streams. Without a description, it still makes the call.

mod arguments;
mod multicast;

use std::time::Duration;

use nebula::call::{KEY_HEADER, RawCall};
use nebula::codec::Wire;
use nebula::extend::bridging::any_cluster;
use nebula::extend::inspect;
use nebula::extend::work::TRACEPARENT_HEADER;
use nebula::nodes::ServiceDescription;
use nebula::{CallError, Node};
use serde_json::Value;

use self::arguments::parse;
use crate::cli::CallCommand;
use crate::error::{
    CommandError, CommandResult, command_error, message_without_advice, not_run, usage,
};
use crate::output::{self, Output};
use crate::survey::{leaf_methods, no_provider_error, unknown_method_error};
use crate::values::MethodName;

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn call(node: &Node, call: &CallCommand, output: Output) -> CommandResult {
    let name = &call.method;
    let is_for_leaves = match call.leaves {
        Some(is_for_leaves) => is_for_leaves,
        None => call.key.is_none() && leaf_methods(node, &name.service).await.is_some(),
    };
    let service = if is_for_leaves {
        describe_on_leaves(node, call).await?
    } else {
        describe_on_members(node, name).await?
    };

    let mut methods = service.iter().flat_map(|service| &service.methods);
    let method = methods.find(|method| method.name == name.method);
    let arguments = parse(&call.arguments, method).map_err(CommandError::NotRun)?;

    let mut request = with_headers(node.call_json(&name.service, &name.method, arguments), call);

    // Without a description, `--key` is not checked.
    if let Some(service) = &service {
        check_key(call, service.keyed && !is_for_leaves)?;
    }
    if let Some(key) = &call.key {
        request = request.header(KEY_HEADER, key);
    }

    request = with_options(request, call);
    if call.trace {
        let trace = nebula::call::TraceContext::recorded();
        output::note(&format!("see this call with `nebula trace {}`", trace.trace_hex()));
        request = request.header(TRACEPARENT_HEADER, trace.to_string());
    }

    // The description may have a selector that restricts the method to some nodes. One from a leaf
    // is ignored, because a stolen device must not choose the targets.
    if is_for_leaves {
        request = request.leaves();
    } else if let Some(service) = &service {
        request = request.selector_from(service);
    }

    let returns_stream = method.is_some_and(|method| method.returns_stream);
    if call.multicast.is_multicast() && returns_stream {
        return Err(usage(
            "cannot call a method that returns a stream on many nodes; select one with `--on`",
        ));
    }
    if call.multicast.is_multicast() && !is_for_leaves {
        check_not_remote_only(node, &name.service)?;
    }

    if call.multicast.dry_run || call.multicast.is_multicast() {
        return multicast::call(node, request, call, is_for_leaves, output).await;
    }

    if !returns_stream {
        return output::json_text(request.await.map_err(command_error)?.get(), output);
    }

    if let Some(idle) = method.and_then(|method| method.idle) {
        request = request.idle(idle);
    }
    // Print the items until the stream ends or stdout is closed.
    let mut items = request.stream().await.map_err(command_error)?;
    while output::is_open()
        && let Some(item) = items.next().await
    {
        // One item per line.
        output::json_text(item.map_err(command_error)?.get(), Output::Json)?;
    }
    Ok(())
}

/// Fails unless `--key` is given exactly if the service is keyed.
fn check_key(call: &CallCommand, is_keyed: bool) -> CommandResult {
    let service = &call.method.service;
    match (&call.key, is_keyed) {
        (None, true) => {
            Err(usage(format!("`{service}` is a keyed service; select an actor with `--key KEY`")))
        }
        (Some(_), false) => Err(usage(format!("`{service}` is not a keyed service; omit `--key`"))),
        _ => Ok(()),
    }
}

/// Fails if no member serves the service, but a bridge offers it from other clusters.
fn check_not_remote_only(node: &Node, service: &str) -> CommandResult {
    let is_served = |name: &str| !node.cluster().instances(name).is_empty();
    if !is_served(service) && is_served(&any_cluster(service)) {
        return Err(not_run(format!(
            "`{service}` is available only in other clusters; to call each of them, name \
             `{service}@*`"
        )));
    }
    Ok(())
}

fn with_headers<'a, V: Wire>(request: RawCall<'a, V>, call: &CallCommand) -> RawCall<'a, V> {
    call.headers.iter().fold(request, |request, (name, value)| request.header(name, value))
}

/// Applies the timeout and the choice of nodes.
fn with_options<'a, V: Wire>(mut request: RawCall<'a, V>, call: &CallCommand) -> RawCall<'a, V> {
    if let Some(timeout) = call.timeout {
        request = request.timeout(timeout);
    }
    if let Some(selector) = &call.on {
        request = request.on(selector.clone());
    }
    if !call.among().is_empty() {
        request = request.among(call.among());
    }
    request
}

/// Fetches the description of the service from a member, or returns `None` if that fails. It is an
/// error if no member serves the service or the method.
async fn describe_on_members(
    node: &Node,
    name: &MethodName,
) -> Result<Option<ServiceDescription>, CommandError> {
    let service = match node.cluster().describe(&name.service).await {
        Err(error @ CallError::NoProvider(_)) => {
            return Err(no_provider_error(node, &name.service, &error).await);
        }
        // The call can succeed without a description, and otherwise reports its own error.
        described => described.ok(),
    };

    let lacks_method = service
        .as_ref()
        .is_some_and(|service| service.methods.iter().all(|method| method.name != name.method));

    // During a deployment, only some nodes may have the method.
    let is_unknown = lacks_method
        && node.call_raw(&name.service, &name.method, Value::Null).available_nodes().is_empty();
    if is_unknown && let Some(error) = unknown_method_error(node, name).await {
        return Err(error);
    }
    Ok(service)
}

/// Fetches the description of the service from a leaf, or returns `None` if that fails. The leaf is
/// one of the call's targets, because firmware differs between devices.
async fn describe_on_leaves(
    node: &Node,
    call: &CallCommand,
) -> Result<Option<ServiceDescription>, CommandError> {
    let request = node.call_raw(&call.method.service, &call.method.method, Value::Null).leaves();
    match inspect::describe(with_options(request, call).timeout(DESCRIBE_TIMEOUT)).await {
        Ok(service) => Ok(Some(service)),
        // The call itself reports why, and has an entry for each named leaf.
        Err(CallError::NoProvider(_)) => Ok(None),
        // One broken device must not prevent a call to the others.
        Err(error) => {
            let reason = message_without_advice(&error);
            output::note(&format!("cannot fetch the argument types from a leaf: {reason}"));
            Ok(None)
        }
    }
}
