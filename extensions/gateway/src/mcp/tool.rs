//! Maps a method to an MCP tool: name, definition and result.

use futures_util::StreamExt as _;
use nebula::Status;
use nebula::call::Executed;
use nebula::nodes::{MethodDescription, ServiceDescription};
use serde_json::value::RawValue;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout};

use super::Tool;
use crate::call::{ExposedMethod, MethodOutput};
use crate::dialect;
use crate::keyed::{add_key_argument, take_key_argument};
use crate::openapi::{arguments_schema, result_schema};
use crate::request::AuthorizedRequest;
use crate::response::{CallFailure, ItemStream};
use crate::settings::ApiSettings;

/// Maximum length of a tool name. MCP allows longer names and dots, but many model APIs do not.
const MAX_NAME_LEN: usize = 64;

/// The names of these tools. A name that is empty or too long, or that collides with another, gets
/// a hash suffix.
pub(super) fn names(tools: &[&Tool]) -> Vec<String> {
    let sanitize = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
    let base_name = |tool: &&Tool| -> String {
        let name = tool.name.clone().unwrap_or_else(|| format!("{}_{}", tool.service, tool.method));
        name.chars().map(sanitize).collect()
    };
    let base_names: Vec<_> = tools.iter().map(base_name).collect();

    let unique = |(name, Tool { service, method, .. }): (&String, &Tool)| {
        let is_unique = base_names.iter().filter(|other| *other == name).count() == 1;
        if is_unique && (1..=MAX_NAME_LEN).contains(&name.len()) {
            return name.clone();
        }
        // FNV-1a, so that every gateway and every build chooses the same name.
        let step = |hash: u32, byte| (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193);
        let hash = format!("{service}/{method}").bytes().fold(0x811c_9dc5, step);
        format!("{name:.length$}-{hash:08x}", length = MAX_NAME_LEN - 9)
    };
    base_names.iter().zip(tools.iter().copied()).map(unique).collect()
}

/// The entry in the tool list. Without a method description, the tool accepts any arguments.
pub(super) fn definition(
    name: &str,
    tool: &Tool,
    description: Option<(&ServiceDescription, &MethodDescription)>,
    request: &AuthorizedRequest,
    settings: &ApiSettings,
) -> Value {
    let title = format!("{}.{}", tool.service, tool.method);
    let docs = match description {
        Some((_, method)) if method.docs.is_empty() => &title,
        Some((_, method)) => &*method.docs,
        None => "No node has described this method yet, so its arguments are unknown.",
    };
    let mut definition = json!({
        "name": name,
        "title": title,
        "description": docs,
        "inputSchema": { "type": "object" },
        "annotations": tool.hints(),
    });

    let Some((service, method)) = description else { return definition };
    let mut input = arguments_schema(service, method);
    let mut output = output_schema(service, method);
    if settings.adapts_schemas {
        input = dialect::mcp::input(input);
        output = dialect::mcp::output(output);
    }
    if service.keyed {
        add_key_argument(&mut input, &request.headers);
    }

    definition["inputSchema"] = input;
    definition["outputSchema"] = output;
    definition["annotations"]["idempotentHint"] = method.idempotent.into();
    definition
}

/// MCP versions before 2026 require the result to be an object.
fn output_schema(service: &ServiceDescription, method: &MethodDescription) -> Value {
    let mut result = result_schema(service, method);
    // References are relative to the schema root.
    let definitions = result.as_object_mut().and_then(|schema| schema.remove("$defs"));
    if method.returns_stream {
        result = json!({ "type": "array", "items": result });
    }
    let mut output =
        json!({ "type": "object", "properties": { "result": result }, "required": ["result"] });
    if let Some(definitions) = definitions {
        output["$defs"] = definitions;
    }
    output
}

/// Calls a tool, and returns `{"result": ..}`. The items of a stream may total at most `max_bytes`.
pub(super) async fn call(
    tool: &ExposedMethod,
    arguments: Box<RawValue>,
    request: &mut AuthorizedRequest,
    max_bytes: usize,
) -> Result<Box<RawValue>, CallFailure> {
    let started = Instant::now();
    let service = tool.descriptions.get(&tool.service).await;
    let arguments = take_key_argument(arguments, service.as_deref(), &mut request.headers)?;
    let result = match tool.call(arguments, request).await? {
        MethodOutput::Value(value) => Box::<str>::from(value).into(),
        MethodOutput::Stream(items, call_timeout) => {
            let timed_out =
                Status::new("timeout", 504, "timed out waiting for the stream to finish");
            let remaining = call_timeout.saturating_sub(started.elapsed());
            let list = timeout(remaining, collect(items, max_bytes)).await;
            list.map_err(|_| CallFailure::Failed(timed_out, Executed::Yes))??
        }
    };
    RawValue::from_string(format!(r#"{{"result":{result}}}"#))
        .map_err(|_| CallFailure::Failed(Status::internal_error(""), Executed::Yes))
}

/// Collects the items into a JSON array.
async fn collect(mut items: ItemStream, max_bytes: usize) -> Result<String, CallFailure> {
    let mut list = String::new();
    while let Some(item) = items.next().await {
        let separator = if list.is_empty() { "" } else { "," };
        let item = item?;
        if list.len() + separator.len() + item.get().len() > max_bytes {
            let message = format!("the stream's items exceed the limit of {max_bytes} bytes");
            let status = Status::too_large(message).with("limit", max_bytes);
            return Err(CallFailure::Failed(status, Executed::Yes));
        }
        list.extend([separator, item.get()]);
    }
    Ok(format!("[{list}]"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn colliding_or_long_method_names_get_unique_valid_tool_names() {
        let long = "ä".repeat(70);
        let methods = [
            ("Users", "find"),
            ("shop.Users", "look-up"),
            ("a_b", "c"),
            ("a", "b_c"),
            (&long, "one"),
            (&long, "two"),
        ];
        let methods = methods.map(|(service, method)| Tool::new(service, method));
        let methods = methods.each_ref();
        let all = names(&methods);
        assert_eq!(all[..2], ["Users_find", "shop_Users_look-up"]);
        assert_eq!(BTreeSet::from_iter(&all).len(), methods.len());
        assert!(all.iter().all(|name| name.is_ascii() && name.len() <= MAX_NAME_LEN), "{all:?}");
        // After a collision, the plain name must not resolve to the other method.
        assert_eq!(names(&methods[2..3]), ["a_b_c"]);
        assert!(!all.iter().any(|name| name == "a_b_c"), "{all:?}");
    }
}
