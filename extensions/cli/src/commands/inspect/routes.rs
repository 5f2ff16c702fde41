//! The `routes` command, which shows which node serves which method.

use std::collections::BTreeMap;

use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::diagnostics::is_internal_service;
use nebula::extend::diagnostics::{RouteCell, Routes};
use ratatui::Frame;
use ratatui::crossterm::event::KeyCode;
use ratatui::text::Text;
use ratatui::widgets::Paragraph;

use crate::error::CommandResult;
use crate::output::tui;
use crate::output::{self, Output, join_limited, truncate};

/// With more nodes the matrix would be wider than a terminal, so the nodes are listed instead.
const MAX_COLUMNS: usize = 16;

/// The application's methods, excluding nebula's internal ones.
fn application_routes(node: &Node) -> Routes {
    let mut routes = node.diagnostics().routes();
    routes.methods.retain(|route| !is_internal_service(&route.service));
    routes
}

pub(crate) fn routes(node: &Node, output: Output) -> CommandResult {
    let routes = application_routes(node);
    match output {
        Output::Json => {
            output::json_text(&serde_json::to_string(&routes).unwrap_or_default(), output)
        }
        Output::Table if routes.nodes.len() <= MAX_COLUMNS => {
            let text =
                if output::has_colours() { format!("{routes:#}") } else { routes.to_string() };
            output::line(text.trim_end())
        }
        Output::Table => output::line(&render_list(&routes).join("\n")),
    }
}

/// Shows the routes live until the user quits.
pub(crate) async fn watch(node: &Node) -> CommandResult {
    let mut scroll = 0;
    let mut text = String::new();
    let draw = |frame: &mut Frame<'_>, key: Option<KeyCode>| {
        // A key press scrolls without recomputing the routes, so that the view stays responsive in
        // a large cluster.
        if key.is_none() || text.is_empty() {
            let routes = application_routes(node);
            text = if routes.nodes.len() <= MAX_COLUMNS {
                routes.to_string()
            } else {
                render_list(&routes).join("\n")
            };
        }
        let height = usize::from(frame.area().height);
        let max_scroll = text.lines().count().saturating_sub(height);
        scroll = tui::move_cursor(scroll, key, height).min(max_scroll);
        let shown: Vec<_> = text.lines().skip(scroll).take(height).map(str::to_owned).collect();
        frame.render_widget(Paragraph::new(Text::from(shown.join("\n"))), frame.area());
    };
    tui::run(draw).await
}

/// Renders the routes as a list, grouping each service's methods by their providers.
fn render_list(routes: &Routes) -> Vec<String> {
    let mut groups = BTreeMap::<(&str, Vec<usize>, Vec<usize>), Vec<String>>::new();
    for route in &routes.methods {
        let columns = |predicate: fn(RouteCell) -> bool| -> Vec<usize> {
            let cells = route.cells.iter().enumerate();
            cells.filter(|(_, cell)| predicate(**cell)).map(|(index, _)| index).collect()
        };
        let is_broken = |cell| {
            matches!(cell, RouteCell::Down | RouteCell::WorkerDown | RouteCell::Incompatible)
        };
        let serves = |cell| matches!(cell, RouteCell::Available | RouteCell::Local);
        let group = (&*route.service, columns(serves), columns(is_broken));
        groups.entry(group).or_default().push(truncate(&route.method, 40));
    }

    let names = |columns: &[usize]| -> Vec<String> {
        let nodes = columns.iter().filter_map(|index| routes.nodes.get(*index));
        nodes.map(|node| truncate(&node.name, 40)).collect()
    };

    let methods = routes.methods.len();
    let nodes = routes.nodes.len();
    let mut lines = vec![format!("{methods} methods on {nodes} nodes"), String::new()];
    for ((service, serving, broken), methods) in &groups {
        let count = serving.len();
        lines.push(format!("{}  {}", truncate(service, 60), join_limited(methods, 6)));
        lines.push(format!("  ● {count} of {nodes}: {}", join_limited(names(serving), 8)));
        if !broken.is_empty() {
            lines.push(format!("  ✗ missing on {}", join_limited(names(broken), 8)));
        }
    }

    let omitted = (routes.nodes_left_out, routes.methods_left_out);
    if omitted != (0, 0) {
        lines.push(format!("and {} more nodes and {} more methods", omitted.0, omitted.1));
    }
    lines
}

#[cfg(test)]
mod tests {
    use nebula::extend::diagnostics::{NodeState, Route, RouteNode};

    use super::*;

    #[test]
    fn two_thousand_methods_of_five_hundred_nodes_are_grouped() {
        let node = |number| RouteNode {
            name: format!("node-{number}@h"),
            tags: [].into(),
            state: NodeState::Up,
            declared: None,
            ids: [].into(),
        };
        let method = |number: usize| {
            let service = number / 10;
            let cell = |node: usize| {
                if node % 100 == service % 100 {
                    RouteCell::Available
                } else {
                    RouteCell::NotServed
                }
            };
            Route {
                service: format!("Service-{service}"),
                method: format!("method-{}", number % 10),
                selector: None,
                cells: (0..500).map(cell).collect(),
            }
        };
        let nodes = (0..500).map(node).collect();
        let methods = (0..2000).map(method).collect();
        let lines = render_list(&Routes { nodes, methods, ..Routes::default() });
        assert_eq!((lines[0].as_str(), lines.len()), ("2000 methods on 500 nodes", 402));
        assert_eq!(
            lines[2],
            "Service-0  method-0, method-1, method-2, method-3, method-4, method-5 and 4 more"
        );
        assert_eq!(
            lines[3],
            "  ● 5 of 500: node-0@h, node-100@h, node-200@h, node-300@h, node-400@h"
        );
    }
}
