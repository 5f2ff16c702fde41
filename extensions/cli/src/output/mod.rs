//! Output formatting: human-readable tables and machine-readable JSON.

pub(crate) mod confirm;
pub(crate) mod schemas;
pub(crate) mod tui;

use std::borrow::Cow;
use std::cmp::Ordering;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::OnceLock;

use nebula::extend::util::text::{Safe, is_hidden};
use ratatui::crossterm::terminal;
use ratatui::text::Span;
use serde_json::Value;

use crate::error::{CommandError, CommandResult};

impl CommandError {
    pub(crate) fn print(&self) {
        if let Some(text) = self.text() {
            note(text);
        }
    }
}

/// Prints a message to stderr.
pub(crate) fn note(text: &str) {
    // Part of the message may come from another node, so indent it to prevent line spoofing.
    eprintln!("nebula: {}", escaped(text).replace('\n', "\n  "));
}

/// The output format.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum Output {
    Json,
    Table,
}

/// Prints a table. In a narrow terminal, the `optional` columns are dropped in the given order.
pub(crate) fn table(
    headings: &[&str],
    optional: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
) -> CommandResult {
    line(&render_table(headings, optional, rows, terminal_width()).join("\n"))
}

/// The terminal width, unless `COLUMNS` overrides it.
pub(crate) fn terminal_width() -> usize {
    let from_env = std::env::var("COLUMNS").ok().and_then(|columns| columns.parse().ok());
    let terminal_size = || terminal::size().ok().filter(|_| io::stdout().is_terminal());
    let width = from_env.or_else(|| terminal_size().map(|(columns, _)| columns.into()));
    width.filter(|width| *width > 0).unwrap_or(usize::MAX)
}

/// Whether the output may have colours: see <https://no-color.org>.
pub(crate) fn has_colours() -> bool {
    let is_disabled = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
    let is_dumb = std::env::var_os("TERM").is_some_and(|terminal| terminal == "dumb");
    io::stdout().is_terminal() && !is_disabled && !is_dumb && enable_escapes()
}

/// A Windows console prints escape sequences literally until ANSI support is enabled.
#[cfg(windows)]
fn enable_escapes() -> bool {
    ratatui::crossterm::ansi_support::supports_ansi()
}

#[cfg(not(windows))]
fn enable_escapes() -> bool {
    true
}

/// Prints a line of untrusted text from other nodes, escaped and truncated.
pub(crate) fn text(text: &str) -> CommandResult {
    line(&truncate(text, 1000))
}

/// Escapes hidden characters and truncates to `max` characters.
pub(crate) fn truncate(text: &str, max: usize) -> String {
    // Truncate first, to avoid escaping input of unbounded length.
    let end = text.char_indices().nth(max + 1).map_or(text.len(), |(index, _)| index);
    let safe = Safe(&text[..end]).to_string();
    if safe.chars().count() > max {
        safe.chars().take(max.saturating_sub(1)).chain(['…']).collect()
    } else {
        safe
    }
}

/// Prints a JSON value on one line.
pub(crate) fn json(value: &Value) -> CommandResult {
    line(&escaped(&value.to_string()))
}

/// Prints valid serialized JSON, whose numbers keep their full precision. It is indented in table
/// mode.
pub(crate) fn json_text(json: &str, output: Output) -> CommandResult {
    line(&escaped(&format_json(json, output)))
}

fn format_json(json: &str, output: Output) -> String {
    let mut out = String::new();
    let mut depth = 0_usize;
    let mut in_string = false;
    let mut is_escaped = false;
    for c in json.chars() {
        if in_string {
            in_string = c != '"' || is_escaped;
            is_escaped = c == '\\' && !is_escaped;
        } else if c.is_ascii_whitespace() {
            continue;
        } else {
            in_string = c == '"';
            let has_opened = out.ends_with(['[', '{']);
            let closes = matches!(c, ']' | '}');
            depth = (depth + usize::from(has_opened)).saturating_sub(usize::from(closes));
            if output == Output::Table && (has_opened != closes || out.ends_with(',')) {
                out.push('\n');
                out.push_str(&"  ".repeat(depth.min(MAX_INDENT)));
            } else if output == Output::Table && out.ends_with(':') {
                out.push(' ');
            }
        }
        out.push(c);
    }
    out
}

/// JSON nested deeper than this is not indented further.
const MAX_INDENT: usize = 128;

/// Replaces terminal control characters and invisible characters with JSON string escapes.
pub(crate) fn escaped(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        // Newlines occur only between values.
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

/// The error that ended the output.
static WRITE_ERROR: OnceLock<io::Error> = OnceLock::new();

/// Prints text that is already safe for terminals.
pub(crate) fn line(text: &str) -> CommandResult {
    let mut out = io::stdout().lock();
    if is_open()
        && let Err(error) = writeln!(out, "{text}").and_then(|()| out.flush())
    {
        WRITE_ERROR.get_or_init(|| error);
    }
    check_written()
}

/// Whether stdout still takes output. A command that prints a stream stops otherwise.
pub(crate) fn is_open() -> bool {
    WRITE_ERROR.get().is_none()
}

/// Fails if output was lost. A reader that has left, such as `head`, is no error, so that the
/// command still reaches its own exit status.
pub(crate) fn check_written() -> CommandResult {
    match WRITE_ERROR.get().filter(|error| error.kind() != io::ErrorKind::BrokenPipe) {
        Some(error) => Err(CommandError::OutputLost(format!("cannot write the output: {error}"))),
        None => Ok(()),
    }
}

/// Maximum cell length in characters: for the last column, and for the other columns.
const MAX_LAST_CELL_CHARS: usize = 1000;
/// The fingerprint of a key fits.
const MAX_CELL_CHARS: usize = 71;
/// Columns shrink to `NARROW_COLUMN_WIDTH` before any are dropped, and then to `MIN_COLUMN_WIDTH`.
const NARROW_COLUMN_WIDTH: usize = 28;
const MIN_COLUMN_WIDTH: usize = 8;
const COLUMN_GAP: usize = 2;

/// Renders a table as lines. Cells may come from other nodes, and are escaped.
///
/// If the table is wider than `width`, long names are elided in the middle, the `optional` columns
/// are dropped in the given order, and the last column wraps.
pub(crate) fn render_table(
    headings: &[&str],
    optional: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    width: usize,
) -> Vec<String> {
    let last = headings.len().saturating_sub(1);
    let safe = |row: Vec<String>| {
        let cells = row.into_iter().enumerate();
        Vec::from_iter(cells.map(|(index, cell)| {
            if index == last {
                truncate(&cell, MAX_LAST_CELL_CHARS)
            } else {
                elide_middle(&truncate(&cell, MAX_LAST_CELL_CHARS), MAX_CELL_CHARS)
            }
        }))
    };

    let headings_row = headings.iter().map(|heading| (*heading).to_owned()).collect();
    let rows: Vec<_> = [headings_row].into_iter().chain(rows).map(safe).collect();

    let widest = |index: usize| {
        rows.iter().filter_map(|row| row.get(index)).map(|cell| display_width(cell)).max()
    };
    let mut columns: Vec<_> = (0..=last).map(|index| (index, widest(index).unwrap_or(0))).collect();
    let table_width = |columns: &[(usize, usize)], max: usize| {
        columns.iter().map(|(_, width)| (*width).min(max) + COLUMN_GAP).sum::<usize>() - COLUMN_GAP
    };

    for heading in optional {
        if table_width(&columns, NARROW_COLUMN_WIDTH) > width {
            columns.retain(|(index, _)| headings[*index] != *heading);
        }
    }

    let fits_width = |max: &usize| table_width(&columns, *max) <= width;
    let max =
        (MIN_COLUMN_WIDTH..=MAX_LAST_CELL_CHARS).rev().find(fits_width).unwrap_or(MIN_COLUMN_WIDTH);

    let mut lines = Vec::new();
    for row in &rows {
        let mut line = String::new();
        for (index, width) in columns.iter().map(|(index, width)| (*index, (*width).min(max))) {
            let cell = row.get(index).map_or("", String::as_str);
            if index != last {
                let cell = elide_middle(cell, width);
                line += &format!("{cell}{}", " ".repeat(width + COLUMN_GAP - display_width(&cell)));
                continue;
            }

            // Only the last column wraps.
            let indent = " ".repeat(display_width(&line));
            for (number, part) in wrap(cell, width).into_iter().enumerate() {
                if number > 0 {
                    lines.push(std::mem::replace(&mut line, indent.clone()));
                }
                line += &part;
            }
        }
        lines.push(line.trim_end().to_owned());
    }
    lines
}

/// The display width of `text`, in terminal columns.
fn display_width(text: &str) -> usize {
    Span::raw(text).width()
}

/// Elides the middle of `text` if it is too wide, because names often differ only at the end.
fn elide_middle(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }
    let take_columns = |chars: &mut dyn Iterator<Item = char>, mut remaining: usize| {
        let fits_width = |c: &char| {
            remaining
                .checked_sub(display_width(c.encode_utf8(&mut [0; 4])))
                .map(|rest| remaining = rest)
                .is_some()
        };
        Vec::from_iter(chars.take_while(fits_width))
    };
    let head = take_columns(&mut text.chars(), width / 2);
    let tail = take_columns(&mut text.chars().rev(), width.saturating_sub(1) / 2);
    head.into_iter().chain(['…']).chain(tail.into_iter().rev()).collect()
}

/// Wraps `text` at word boundaries.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').map(|word| elide_middle(word, width)) {
        match lines.last_mut() {
            Some(line) if display_width(line) + 1 + display_width(&word) <= width => {
                *line += &format!(" {word}")
            }
            _ => lines.push(word),
        }
    }
    lines
}

/// Quotes a word of a command that the user may paste into a shell.
pub(crate) fn shell_word(word: &str) -> Cow<'_, str> {
    let is_shell_safe = |c: char| c.is_ascii_alphanumeric() || "%+,-./:=@_".contains(c);
    if !word.is_empty() && !word.starts_with('=') && word.chars().all(is_shell_safe) {
        return word.into();
    }
    format!("'{}'", word.replace('\'', r"'\''")).into()
}

/// Formats a duration in its largest unit.
pub(crate) fn age(seconds: u64) -> String {
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86_400 => format!("{} h", seconds / 3600),
        _ => format!("{} d", seconds / 86_400),
    }
}

/// Formats a latency with two digits, or `-` if there were no calls.
pub(crate) fn latency(micros: u64) -> String {
    match micros {
        0 => "-".to_owned(),
        1..1000 => format!("{micros} µs"),
        1000..10_000 => format!("{:.1} ms", micros as f64 / 1e3),
        10_000..1_000_000 => format!("{} ms", micros / 1000),
        _ => format!("{:.1} s", micros as f64 / 1e6),
    }
}

/// Formats a byte count in the largest unit that gives a value of at least 2.
pub(crate) fn size(bytes: u64) -> String {
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes >> shift >= 2).unwrap_or((0, "B"));
    format!("{} {unit}", bytes >> shift)
}

/// Joins the first `max` names and counts the rest.
pub(crate) fn join_limited(names: impl IntoIterator<Item: AsRef<str>>, max: usize) -> String {
    let mut names = names.into_iter();
    let shown = Vec::from_iter(names.by_ref().take(max).map(|name| name.as_ref().to_owned()));
    match names.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Pluralizes: `1 node`, `2 nodes`.
pub(crate) fn pluralize(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Natural sort order: `db-2` comes before `db-10`.
pub(crate) fn natural_order(a: &str, b: &str) -> Ordering {
    fn parts(name: &str) -> impl Iterator<Item = (usize, &[u8])> {
        let parts = name.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit());
        // A longer number is greater, and numbers sort before words.
        parts.map(|part| (if part[0].is_ascii_digit() { part.len() } else { usize::MAX }, part))
    }
    parts(a).cmp(parts(b))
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
    fn serialized_json_is_formatted_like_a_value() {
        let json = r#" {"a": [1, [], {}, [{"b": "\"[, :\\"}]], "c": {"d": null}, "e": "{"} "#;
        let value: Value = serde_json::from_str(json).unwrap();
        assert_eq!(format_json(json, Output::Json), format!("{value}"));
        assert_eq!(format_json(json, Output::Table), format!("{value:#}"));
    }

    #[test]
    fn long_text_is_truncated_and_hidden_characters_are_escaped() {
        assert_eq!(truncate("db-1", 4), "db-1");
        assert_eq!(truncate("db-12", 4), "db-…");
        assert_eq!(truncate("a\u{1b}[2J", 20), "a\\u{1b}[2J");
        assert_eq!(truncate(&"é".repeat(1 << 20), 3), "éé…");
    }

    fn lines(name: &str, width: usize) -> Vec<String> {
        let rows = [[name, "1.2.3", "one two three four"], ["db", "1.2.3", ""]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        render_table(&["NODE", "VERSION", "NOTE"], &["VERSION"], rows, width)
    }

    #[test]
    fn wide_table_keeps_all_columns() {
        let expected =
            ["NODE   VERSION  NOTE", "web-1  1.2.3    one two three four", "db     1.2.3"];
        assert_eq!(lines("web-1", usize::MAX), expected);
    }

    #[test]
    fn table_fits_each_width_when_a_name_is_long() {
        for name in [format!("{}-17", "long".repeat(60)), "名".repeat(80), "a\u{1b}[2J".repeat(20)]
        {
            for width in 18..200 {
                let lines = lines(&name, width);
                let fits_width =
                    |line: &String| display_width(line) <= width && !line.contains('\u{1b}');
                assert!(lines.iter().all(fits_width), "{width}: {lines:#?}");
            }
        }
        let expected =
            ["NODE         NOTE", "order…pe-17  one two", "             three four", "db"];
        assert_eq!(lines("orders-of-europe-17", 24), expected);
    }

    #[test]
    fn quantities_use_their_largest_unit() {
        assert_eq!([0, 59, 60, 7200, 86_400].map(age), ["0 s", "59 s", "1 min", "2 h", "1 d"]);
        let shown = [0, 999, 1500, 25_000, 2_500_000].map(latency);
        assert_eq!(shown, ["-", "999 µs", "1.5 ms", "25 ms", "2.5 s"]);
        assert_eq!([0, 2047, 2048, 5 << 30].map(size), ["0 B", "2047 B", "2 KiB", "5 GiB"]);
    }

    #[test]
    fn names_sort_in_natural_order() {
        let mut names = ["db-10", "web", "db-2", "db", "db-2a", "1"];
        names.sort_by(|a, b| natural_order(a, b));
        assert_eq!(join_limited(&names, 5), "1, db, db-2, db-2a, db-10 and 1 more");
    }
}
