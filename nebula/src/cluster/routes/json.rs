//! Serializes the routing map as JSON, with the same structure as `Serialize`. Avoids `serde_json`,
//! because merely depending on it breaks type inference in some user code
//! (`assert_eq!(bytes, [])`).

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt::Write;

use macula::text::is_hidden;
use nebula_util::discard::Discard as _;

use super::{Route, RouteNode, Routes};

/// Writes the map as a single-line JSON object.
pub(super) fn write(map: &Routes) -> String {
    object(&[
        ("view", string(map.view.name())),
        ("node", optional(map.node.as_deref())),
        ("joined", map.joined.to_string()),
        ("off_topology", map.off_topology.to_string()),
        ("nodes", list(map.nodes.iter().map(node))),
        ("methods", list(map.methods.iter().map(method))),
        ("nodes_left_out", map.nodes_left_out.to_string()),
        ("methods_left_out", map.methods_left_out.to_string()),
    ])
}

fn node(node: &RouteNode) -> String {
    object(&[
        ("name", string(&node.name)),
        ("tags", list(node.tags.iter().map(|tag| string(tag)))),
        ("state", string(node.state.name())),
        ("declared", node.declared.map_or("null".to_owned(), |declared| declared.to_string())),
        ("ids", list(node.ids.iter().map(|id| string(&id.to_string())))),
    ])
}

fn method(route: &Route) -> String {
    object(&[
        ("service", string(&route.service)),
        ("method", string(&route.method)),
        ("selector", optional(route.selector.as_deref())),
        ("cells", list(route.cells.iter().map(|cell| string(cell.name())))),
    ])
}

fn object(fields: &[(&str, String)]) -> String {
    let fields: Vec<_> = fields.iter().map(|(key, value)| format!("\"{key}\":{value}")).collect();
    format!("{{{}}}", fields.join(","))
}

fn list(items: impl Iterator<Item = String>) -> String {
    format!("[{}]", items.collect::<Vec<_>>().join(","))
}

fn optional(value: Option<&str>) -> String {
    value.map_or_else(|| "null".to_owned(), string)
}

/// Writes a string. Control and other hidden characters are escaped, since JSON is often printed to
/// a terminal.
fn string(value: &str) -> String {
    let mut out = String::with_capacity(value.len() + 2);
    out.push('"');
    for c in value.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if is_hidden(c) => {
                for unit in c.encode_utf16(&mut [0; 2]) {
                    write!(out, "\\u{unit:04x}").discard("writing to a string cannot fail");
                }
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}
