//! Prints tables for people and JSON for programs.

use std::io::{self, IsTerminal, Write as _};

use macula::text::{Safe, is_hidden};
use ratatui::crossterm::terminal;
use serde_json::Value;

use crate::{CommandError, CommandResult, table};

/// The form of the output.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Output {
    Json,
    Table,
}

impl Output {
    /// What the options say, or else whether a person reads it.
    pub(crate) fn new(json: bool, table: bool) -> Self {
        match json || !table && !io::stdout().is_terminal() {
            true => Self::Json,
            false => Self::Table,
        }
    }
}

/// Prints rows below their headings. In a narrow terminal, the `optional` columns are left out in their order.
pub(crate) fn table(
    headings: &[&str],
    optional: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> CommandResult {
    line(&table::lay_out(headings, optional, rows, width()).join("\n"))
}

/// The columns of the terminal, or those that the variable `COLUMNS` names.
fn width() -> usize {
    let given = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let of_terminal = || terminal::size().ok().filter(|_| io::stdout().is_terminal());
    let width = given.or_else(|| of_terminal().map(|(columns, _)| columns.into()));
    width.filter(|width| *width > 0).unwrap_or(usize::MAX)
}

/// Whether the output may have colours: see <https://no-color.org>.
pub(crate) fn has_colours() -> bool {
    let is_refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_dumb = std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb");
    io::stdout().is_terminal() && !is_refused && !is_dumb
}

/// Prints a line with text from other nodes.
pub(crate) fn text(text: &str) -> CommandResult {
    line(&cut(text, 1000))
}

/// The text without hidden characters, cut to a number of characters.
pub(crate) fn cut(text: &str, most: usize) -> String {
    // Text of any length is not escaped as a whole.
    let end = text.char_indices().nth(most + 1).map_or(text.len(), |(at, _)| at);
    let safe = Safe(&text[..end]).to_string();
    match safe.chars().count() > most {
        true => safe.chars().take(most.saturating_sub(1)).chain(['…']).collect(),
        false => safe,
    }
}

/// Prints a value: over several lines for people.
pub(crate) fn json(value: &Value, output: Output) -> CommandResult {
    line(&escaped(&match output {
        Output::Json => format!("{value}"),
        Output::Table => format!("{value:#}"),
    }))
}

/// Escapes characters that terminals obey or do not show, as in the strings of JSON.
pub(crate) fn escaped(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // Line ends are only between the values.
        if c == '\n' || !is_hidden(c) {
            out.push(c);
            continue;
        }
        for unit in c.encode_utf16(&mut [0; 2]) {
            out.push_str(&format!("\\u{unit:04x}"));
        }
    }
    out
}

/// Prints text that is safe for terminals.
pub(crate) fn line(text: &str) -> CommandResult {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}").and_then(|()| out.flush()).map_err(|_| CommandError::Unread)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn json_stays_the_same_value_without_hidden_characters() {
        let value = json!({ "a\u{9b}": ["\u{202e}\u{7f}\u{e0001}", "é\n\"\\"] });
        let text = escaped(&format!("{value:#}"));
        assert!(!text.chars().any(|c| c != '\n' && is_hidden(c)), "{text}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&text).unwrap(), value);
    }

    #[test]
    fn long_text_is_cut_and_hidden_characters_are_escaped() {
        assert_eq!(cut("db-1", 4), "db-1");
        assert_eq!(cut("db-12", 4), "db-…");
        assert_eq!(cut("a\u{1b}[2J", 20), "a\\u{1b}[2J");
        assert_eq!(cut(&"é".repeat(1 << 20), 3), "éé…");
    }
}
