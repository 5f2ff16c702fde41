//! Lays rows out in columns that fit a terminal.

use ratatui::text::Span;

use crate::output::cut;

/// The longest cell, in characters: in the last column, and in the others.
const MAX_LAST_CELL: usize = 1000;
const MAX_CELL: usize = 64;
/// Columns become so narrow before others are left out, and then so narrow.
const NARROW: usize = 28;
const NARROWEST: usize = 8;
const GAP: usize = 2;

/// The lines of a table. The cells may come from other nodes, and stay text.
///
/// If it is wider than `width`, long names lose their middle, the `optional` columns are left out in their order, and the
/// last column goes on in further lines.
pub(crate) fn lay_out(
    headings: &[&str],
    optional: &[&str],
    rows: impl IntoIterator<Item = Vec<String>>,
    width: usize,
) -> Vec<String> {
    let last = headings.len().saturating_sub(1);
    let safe = |row: Vec<String>| {
        let cells = row.into_iter().enumerate();
        Vec::from_iter(cells.map(|(at, cell)| match at == last {
            true => cut(&cell, MAX_LAST_CELL),
            false => shorten(&cut(&cell, MAX_LAST_CELL), MAX_CELL),
        }))
    };
    let headings_row = headings.iter().map(|heading| (*heading).to_owned()).collect();
    let rows: Vec<_> = [headings_row].into_iter().chain(rows).map(safe).collect();
    let widest = |at: usize| rows.iter().filter_map(|row| row.get(at)).map(|it| width_of(it)).max();
    let mut columns: Vec<_> = (0..=last).map(|at| (at, widest(at).unwrap_or(0))).collect();
    let needs = |columns: &[(usize, usize)], most: usize| {
        columns.iter().map(|(_, width)| (*width).min(most) + GAP).sum::<usize>() - GAP
    };
    for heading in optional {
        if needs(&columns, NARROW) > width {
            columns.retain(|(at, _)| headings[*at] != *heading);
        }
    }
    let fits = |most: &usize| needs(&columns, *most) <= width;
    let most = (NARROWEST..=MAX_LAST_CELL).rev().find(fits).unwrap_or(NARROWEST);
    let mut lines = Vec::new();
    for row in &rows {
        let mut line = String::new();
        for (at, width) in columns.iter().map(|(at, width)| (*at, (*width).min(most))) {
            let cell = row.get(at).map_or("", String::as_str);
            if at != last {
                let cell = shorten(cell, width);
                line += &format!("{cell}{}", " ".repeat(width + GAP - width_of(&cell)));
                continue;
            }
            let indent = " ".repeat(width_of(&line));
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

/// The columns of a terminal that a text takes.
fn width_of(text: &str) -> usize {
    Span::raw(text).width()
}

/// The text without its middle, if it is too wide. Names often differ only at their end.
fn shorten(text: &str, width: usize) -> String {
    if width_of(text) <= width {
        return text.to_owned();
    }
    let take = |chars: &mut dyn Iterator<Item = char>, mut room: usize| {
        let fits = |c: &char| {
            room.checked_sub(width_of(c.encode_utf8(&mut [0; 4]))).map(|left| room = left).is_some()
        };
        Vec::from_iter(chars.take_while(fits))
    };
    let head = take(&mut text.chars(), width / 2);
    let tail = take(&mut text.chars().rev(), width.saturating_sub(1) / 2);
    head.into_iter().chain(['…']).chain(tail.into_iter().rev()).collect()
}

/// Breaks a text between its words.
fn wrap(text: &str, width: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split(' ').map(|word| shorten(word, width)) {
        match lines.last_mut() {
            Some(line) if width_of(line) + 1 + width_of(&word) <= width => {
                *line += &format!(" {word}")
            }
            _ => lines.push(word),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(name: &str, width: usize) -> Vec<String> {
        let rows = [[name, "0.1.0", "one two three four"], ["db", "0.1.0", ""]];
        let rows = rows.map(|row| row.map(str::to_owned).to_vec());
        lay_out(&["NODE", "VERSION", "NOTE"], &["VERSION"], rows, width)
    }

    #[test]
    fn table_has_all_columns_when_there_is_room() {
        let expected =
            ["NODE   VERSION  NOTE", "web-1  0.1.0    one two three four", "db     0.1.0"];
        assert_eq!(lines("web-1", usize::MAX), expected);
    }

    #[test]
    fn table_fits_each_width_when_a_name_is_long() {
        for name in [format!("{}-17", "long".repeat(60)), "名".repeat(80), "a\u{1b}[2J".repeat(20)]
        {
            for width in 18..200 {
                let lines = lines(&name, width);
                let fits = |line: &String| width_of(line) <= width && !line.contains('\u{1b}');
                assert!(lines.iter().all(fits), "{width}: {lines:#?}");
            }
        }
        let expected =
            ["NODE         NOTE", "order…pe-17  one two", "             three four", "db"];
        assert_eq!(lines("orders-of-europe-17", 24), expected);
    }
}
