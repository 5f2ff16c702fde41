//! The `call` command, which calls a method with JSON arguments.
//!
//! The targets are either members of the cluster or *leaves*, the devices that are attached to its
//! hubs. The command first fetches a description of the service from them, which tells how to parse
//! the arguments and whether the method streams. Without a description, it still makes the call.

mod multicast;

use std::collections::BTreeMap;
use std::time::Duration;

use nebula::call::{KEY_HEADER, RawCall};
use nebula::codec::Wire;
use nebula::extend::bridging::any_cluster;
use nebula::extend::work::TRACEPARENT_HEADER;
use nebula::nodes::{MethodDescription, ServiceDescription};
use nebula::{CallError, Node};
use serde_json::Value;
use serde_json::value::{RawValue, to_raw_value};

use crate::cli::{CallCommand, MethodName};
use crate::commands::call::multicast;
use crate::commands::inspect::cluster::no_provider_error;
use crate::commands::inspect::leaves as fleet;
use crate::error::{CommandError, CommandResult, command_error, message_without_advice};
use crate::output::{self, Output};

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn call(node: &Node, call: &CallCommand, output: Output) -> CommandResult {
    let name = &call.method;
    let is_for_leaves = match call.leaves {
        Some(is_for_leaves) => is_for_leaves,
        None => call.key.is_none() && fleet::leaf_methods(node, &name.service).await.is_some(),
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

    // `None` without a description, in which case `--key` is not checked.
    let is_keyed = service.as_ref().map(|service| service.keyed && !is_for_leaves);
    let service_name = &name.service;
    match (&call.key, is_keyed) {
        (None, Some(true)) => {
            let advice =
                format!("`{service_name}` is a keyed service; select an actor with `--key KEY`");
            return Err(CommandError::Usage(advice));
        }
        (Some(_), Some(false)) => {
            return Err(CommandError::Usage(format!(
                "`{service_name}` is not a keyed service; omit `--key`"
            )));
        }
        (Some(key), _) => request = request.header(KEY_HEADER, key),
        (None, _) => {}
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
        let advice =
            "cannot call a method that returns a stream on many nodes; select one with `--on`";
        return Err(CommandError::Usage(advice.to_owned()));
    }

    // No member serves the service, but a bridge offers it from other clusters.
    let is_remote_only = !is_for_leaves
        && node.cluster().instances(service_name).is_empty()
        && !node.cluster().instances(&any_cluster(service_name)).is_empty();
    if call.multicast.is_multicast() && is_remote_only {
        return Err(CommandError::NotRun(format!(
            "`{service_name}` is available only in other clusters; to call each of them, name \
             `{service_name}@*`"
        )));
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

pub(crate) fn with_headers<'a, V: Wire>(
    request: RawCall<'a, V>,
    call: &CallCommand,
) -> RawCall<'a, V> {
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

    let methods = service.iter().flat_map(|service| &service.methods);
    let method = methods.into_iter().find(|method| method.name == name.method);

    // During a deployment, only some nodes may have the method.
    let is_unknown = service.is_some()
        && method.is_none()
        && node.call_raw(&name.service, &name.method, Value::Null).available_nodes().is_empty();
    if is_unknown
        && let Some(error) = crate::commands::inspect::why::unknown_method_error(node, name).await
    {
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
    match nebula::extend::inspect::describe(with_options(request, call).timeout(DESCRIBE_TIMEOUT))
        .await
    {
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

/// Converts command-line arguments into the JSON arguments of a call.
///
/// Accepts `id=42` by name, `42` by position, or one JSON array or object with all arguments. If
/// the method description is available, string parameters are taken verbatim. Numbers keep their
/// full precision.
pub(crate) fn parse(
    words: &[String],
    method: Option<&MethodDescription>,
) -> Result<Box<RawValue>, String> {
    if let [only] = words
        // One JSON value holds all arguments.
        && let Ok(all @ (Value::Array(_) | Value::Object(_))) = serde_json::from_str(only)
        && !is_sole_argument_value(&all, method)
    {
        return RawValue::from_string(only.trim().to_owned()).map_err(|error| error.to_string());
    }

    let named: Vec<_> = words.iter().map_while(|text| split_name(text, method)).collect();
    let has_unnamed_word = named.len() < words.len();
    // Without a description, `a=b c` counts as two positional values instead of as an error.
    let is_positional = named.is_empty() || (has_unnamed_word && method.is_none());
    if is_positional {
        let ty = |index: usize| method.and_then(|method| Some(&*method.arguments.get(index)?.ty));
        let values = words.iter().enumerate().map(|(index, text)| parse_value(text, ty(index)));
        return to_raw_value(&Vec::from_iter(values)).map_err(|error| error.to_string());
    }

    if has_unnamed_word {
        return Err("cannot mix named and positional arguments".to_owned());
    }

    let mut values_by_name = BTreeMap::new();
    for (name, text) in named {
        let parameter =
            method.and_then(|method| method.arguments.iter().find(|known| known.name == name));
        let value = parse_value(text, parameter.map(|parameter| &*parameter.ty));
        if values_by_name.insert(name.to_owned(), value).is_some() {
            return Err(format!("argument `{name}` is given twice"));
        }
    }
    to_raw_value(&values_by_name).map_err(|error| error.to_string())
}

/// Whether a lone JSON array or object is the value of the method's only argument.
fn is_sole_argument_value(value: &Value, method: Option<&MethodDescription>) -> bool {
    let Some([only]) = method.map(|method| &method.arguments[..]) else { return false };
    match value {
        Value::Array(_) => {
            let lists = ["Vec<", "VecDeque<", "HashSet<", "BTreeSet<", "[", "("];
            lists.iter().any(|list| only.ty.starts_with(list))
        }
        Value::Object(fields) => !fields.contains_key(&only.name),
        _ => false,
    }
}

/// Splits `name=value`, if `name` is an argument name.
fn split_name<'t>(text: &'t str, method: Option<&MethodDescription>) -> Option<(&'t str, &'t str)> {
    let (name, value) = text.split_once('=')?;
    let is_name = |c: char| c == '_' || c.is_alphanumeric();
    let may_be_argument_name = match method {
        Some(method) if method.arguments.iter().any(|parameter| parameter.name == name) => true,
        // If the method takes a string, `text` may be a positional value that contains `=`.
        Some(method) => !method.arguments.iter().any(|parameter| parameter.ty.contains("String")),
        None => true,
    };
    (!name.is_empty() && name.chars().all(is_name) && may_be_argument_name).then_some((name, value))
}

/// Parses `text` as JSON, falling back to a string. If `ty`, the parameter's Rust type, is a
/// string, unquoted text such as `42` stays a string.
fn parse_value(text: &str, ty: Option<&str>) -> Box<RawValue> {
    let text_value = || to_raw_value(text).unwrap_or_default();
    match ty {
        Some("String") if !text.starts_with('"') => text_value(),
        Some("Option<String>") if !text.starts_with('"') && text != "null" => text_value(),
        _ => serde_json::from_str(text).unwrap_or_else(|_| text_value()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn described(arguments: &[(&str, &str)]) -> MethodDescription {
        let arguments: Vec<_> =
            arguments.iter().map(|(name, ty)| json!({ "name": name, "ty": ty })).collect();
        serde_json::from_value(json!({
            "name": "m", "docs": "", "arguments": arguments, "returns": "()", "error": null,
            "idempotent": false, "timeout": { "secs": 5, "nanos": 0 }, "takes_stream": false,
            "returns_stream": false,
        }))
        .unwrap()
    }

    fn args(words: &[&str], method: Option<&MethodDescription>) -> Result<Value, String> {
        let json = parse(&words.iter().map(|&text| text.to_owned()).collect::<Vec<_>>(), method)?;
        Ok(serde_json::from_str(json.get()).unwrap())
    }

    #[test]
    fn arguments_are_read_by_name_by_position_and_as_json() {
        assert_eq!(args(&[], None), Ok(json!([])));
        assert_eq!(args(&["id=42", "name=Ada"], None), Ok(json!({ "id": 42, "name": "Ada" })));
        assert_eq!(args(&["42", "Ada", "null"], None), Ok(json!([42, "Ada", null])));
        assert_eq!(args(&[r#"{"id": 1}"#], None), Ok(json!({ "id": 1 })));
        assert_eq!(args(&["[1, 2]"], None), Ok(json!([1, 2])));
    }

    #[test]
    fn description_disambiguates_strings_and_argument_names() {
        let say = described(&[("text", "String")]);
        assert_eq!(args(&["42"], Some(&say)), Ok(json!(["42"])));
        assert_eq!(args(&["a=b"], Some(&say)), Ok(json!(["a=b"])));
        assert_eq!(args(&["text=a=b"], Some(&say)), Ok(json!({ "text": "a=b" })));
        let sum = described(&[("numbers", "Vec<u64>")]);
        assert_eq!(args(&["[1, 2]"], Some(&sum)), Ok(json!([[1, 2]])));
        let put = described(&[("user", "User")]);
        assert_eq!(args(&[r#"{"id": 1}"#], Some(&put)), Ok(json!([{ "id": 1 }])));
        assert_eq!(args(&[r#"{"user": 1}"#], Some(&put)), Ok(json!({ "user": 1 })));
        let two = described(&[("id", "u64"), ("at", "u64")]);
        assert!(
            args(&["id=1", "2"], Some(&two))
                .unwrap_err()
                .contains("cannot mix named and positional")
        );
        assert!(args(&["id=1", "id=2"], Some(&two)).unwrap_err().contains("twice"));
    }
}
