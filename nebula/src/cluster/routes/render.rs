//! Draws the routing map as text.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::fmt;

use nebula_util::text::Safe;

use super::{NodeState, Route, RouteCell, RouteNode, Routes};
use crate::cluster::short_name;

impl fmt::Display for Routes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cells =
            |column: usize| self.methods.iter().filter_map(move |route| route.cells.get(column));
        let is_unused = |column| cells(column).all(|cell| *cell == RouteCell::NotServed);
        let unused = (0..self.nodes.len()).map(is_unused).collect();
        RoutesRenderer { map: self, coloured: f.alternate(), unused }.draw(f)
    }
}

/// Drawn where a node does not serve a method.
const VERTICAL_LINE: &str = "│";

/// The symbol, style and description of each state, in the order of the legend.
const LEGEND: [(RouteCell, &str, AnsiStyle, &str); 6] = [
    (RouteCell::Local, "◉", AnsiStyle::Green, "served here"),
    (RouteCell::Available, "●", AnsiStyle::Cyan, "served and live"),
    (RouteCell::Down, "✗", AnsiStyle::Red, "node down"),
    (RouteCell::WorkerDown, "○", AnsiStyle::Yellow, "node up but not serving"),
    (RouteCell::Incompatible, "≠", AnsiStyle::Yellow, "incompatible signature"),
    (RouteCell::NotServed, VERTICAL_LINE, AnsiStyle::Dim, "not served"),
];

/// Each discriminant is the style's ANSI code.
#[derive(Clone, Copy, Eq, PartialEq)]
enum AnsiStyle {
    Plain = 0,
    Bold = 1,
    Dim = 2,
    Red = 31,
    Green = 32,
    Yellow = 33,
    Cyan = 36,
}

/// Draws one map, with or without styles.
struct RoutesRenderer<'a> {
    map: &'a Routes,
    coloured: bool,
    /// For each node, whether it serves no method and is not expected to.
    unused: Vec<bool>,
}

impl RoutesRenderer<'_> {
    fn styled(&self, style: AnsiStyle, text: &str) -> String {
        if self.coloured && style != AnsiStyle::Plain && !text.is_empty() {
            format!("\x1b[{}m{text}\x1b[0m", style as u8)
        } else {
            text.to_owned()
        }
    }

    fn draw(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let map = self.map;
        writeln!(f, "{}", self.styled(AnsiStyle::Bold, "Routes, live"))?;
        writeln!(f, "{}", subtitle(map))?;
        if map.off_topology {
            let text = "this node is not in the topology, so it does not count towards majorities";
            writeln!(f, "{}", self.styled(AnsiStyle::Yellow, text))?;
        }
        if !map.joined {
            let text = "this node has not joined its cluster, so the other nodes' state is unknown";
            writeln!(f, "{}", self.styled(AnsiStyle::Yellow, text))?;
        }
        writeln!(f)?;

        if map.methods.is_empty() {
            return writeln!(f, "no methods found: there are no providers and no clients");
        }
        self.headers(f)?;
        self.rows(f)?;
        for (count, noun) in [(map.nodes_left_out, "nodes"), (map.methods_left_out, "methods")] {
            if count > 0 {
                writeln!(f, "and {count} more {noun} not shown")?;
            }
        }
        self.legend(f)
    }

    /// Writes a header row for each node, from which its vertical line descends.
    fn headers(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { map, unused, .. } = self;
        let is_ambiguous =
            |name| map.nodes.iter().filter(|node| short_name(&node.name) == name).count() > 1;
        let line = |unused: &bool| self.styled(line_style(*unused), VERTICAL_LINE);
        for (column, (node, is_unused)) in map.nodes.iter().zip(unused).enumerate() {
            for line in unused.iter().take(column).map(line) {
                write!(f, "{line} ")?;
            }

            let short = short_name(&node.name);
            let name = if is_ambiguous(short) { &node.name } else { short };
            let style = match node.state {
                NodeState::Down => AnsiStyle::Red,
                NodeState::Draining | NodeState::Silent => AnsiStyle::Yellow,
                NodeState::Itself => AnsiStyle::Bold,
                _ => line_style(*is_unused),
            };
            let tags = tags(node);
            let notes = notes(map, node, *is_unused);
            let corner = self.styled(line_style(*is_unused), "┌");
            let name = self.styled(style, &escape(name));
            writeln!(
                f,
                "{corner} {name}{}",
                self.styled(AnsiStyle::Dim, &format!("{tags}{notes}"))
            )?;
        }
        let lines: Vec<_> = unused.iter().map(line).collect();
        writeln!(f, "{}", lines.join(" "))
    }

    fn rows(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { map, unused, .. } = self;
        let named = |route: &Route| format!("{}.{}", escape(&route.service), escape(&route.method));
        let named: Vec<_> = map.methods.iter().map(|route| (route, named(route))).collect();
        let with_selector = named.iter().filter(|(route, _)| route.selector.is_some());
        let width = with_selector.map(|(_, name)| name.chars().count()).max().unwrap_or(0);

        for (route, name) in &named {
            for (cell, is_unused) in route.cells.iter().zip(unused) {
                let (glyph, style) = match LEGEND.iter().find(|(known, ..)| known == cell) {
                    Some((RouteCell::NotServed, ..)) | None => {
                        (VERTICAL_LINE, line_style(*is_unused))
                    }
                    Some((_, glyph, style, _)) => (*glyph, *style),
                };
                write!(f, "{} ", self.styled(style, glyph))?;
            }
            match &route.selector {
                Some(selector) => {
                    let selector = self.styled(AnsiStyle::Dim, &escape(selector));
                    writeln!(f, " {name:width$}  {selector}")?;
                }
                None => writeln!(f, " {name}")?,
            }
        }
        writeln!(f)
    }

    /// Explains the symbols that occur in the map.
    fn legend(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let map = self.map;
        let occurs = |cell| map.methods.iter().any(|route| route.cells.contains(&cell));
        let unknown = occurs(RouteCell::Unknown).then_some(if map.joined {
            "unknown: a node has not announced its services yet"
        } else {
            "unknown: this node has not joined"
        });
        let known = LEGEND.iter().filter(|(cell, ..)| occurs(*cell));
        let entries = known
            .map(|(_, glyph, style, meaning)| format!("{} {meaning}", self.styled(*style, glyph)))
            .chain(unknown.map(|meaning| {
                format!("{} {meaning}", self.styled(AnsiStyle::Dim, VERTICAL_LINE))
            }));
        writeln!(f, "{}", entries.collect::<Vec<_>>().join("  "))
    }
}

fn line_style(is_unused: bool) -> AnsiStyle {
    if is_unused { AnsiStyle::Dim } else { AnsiStyle::Plain }
}

fn subtitle(map: &Routes) -> String {
    let count = |count: usize, noun: &str| match count {
        1 => format!("1 {noun}"),
        _ => format!("{count} {noun}s"),
    };
    let methods = count(map.methods.len() + map.methods_left_out, "method");
    let nodes = count(map.nodes.len() + map.nodes_left_out, "node");
    format!("{methods} on {nodes}, as seen by {}", Safe(&map.node))
}

fn tags(node: &RouteNode) -> String {
    let tags: Vec<_> = node.tags.iter().map(|tag| format!("&{}", escape(tag))).collect();
    if tags.is_empty() { String::new() } else { format!("  {}", tags.join(" ")) }
}

fn notes(map: &Routes, node: &RouteNode, is_unused: bool) -> String {
    let node_count = node.ids.len();
    let count = format!("{node_count} nodes with this name");
    let notes = [
        (node.state == NodeState::Itself, "this node"),
        (node.state == NodeState::Down, "down"),
        (node.state == NodeState::Draining, "shutting down"),
        (node.state == NodeState::Silent, "unresponsive"),
        (node.state == NodeState::Unknown && map.joined, "services not announced yet"),
        (node_count > 1, count.as_str()),
        (node.declared == Some(false), "not in the topology"),
        (is_unused && node.state != NodeState::Down, "serves nothing"),
    ];
    let notes: Vec<_> =
        notes.into_iter().filter(|(applies, _)| *applies).map(|(_, note)| note).collect();
    if notes.is_empty() { String::new() } else { format!("  ({})", notes.join(", ")) }
}

/// Escapes control characters in a string from another node.
fn escape(text: &str) -> String {
    Safe(text).to_string()
}
