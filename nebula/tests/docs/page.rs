//! Reads repository files and parses Markdown pages.

use std::fs;

use crate::workspace;

/// Reads a file, given its path relative to the repository root.
pub(crate) fn read(path: &str) -> String {
    fs::read_to_string(workspace().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The paths of the files below a folder whose names end with `ending`. The root is `""`.
pub(crate) fn files(folder: &str, ending: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(workspace().join(folder)).unwrap().map(Result::unwrap) {
        let name = entry.file_name().display().to_string();
        let path = format!("{folder}/{name}").trim_start_matches('/').to_owned();
        let is_built = name == "target" || entry.path().join("CACHEDIR.TAG").exists();
        if entry.file_type().unwrap().is_dir() && !name.starts_with('.') && !is_built {
            found.extend(files(&path, ending));
        } else if name.ends_with(ending) {
            found.push(path);
        }
    }
    found.sort();
    found
}

/// Returns the inline code spans.
pub(crate) fn code(text: &str) -> impl Iterator<Item = &str> {
    text.split('`').skip(1).step_by(2)
}

/// A Markdown document.
pub(crate) struct Page {
    /// The lines outside fenced code blocks.
    pub(crate) lines: Vec<String>,
    /// The info string of each fenced code block, such as `rust,no_run`.
    pub(crate) sample_kinds: Vec<String>,
    /// The lines of the Rust code blocks.
    pub(crate) rust_lines: Vec<String>,
}

/// A table, with the heading of its section.
pub(crate) struct Table {
    pub(crate) heading: String,
    pub(crate) header: Vec<String>,
    pub(crate) rows: Vec<Vec<String>>,
}

impl Page {
    pub(crate) fn read(path: &str) -> Self {
        Self::parse(&read(path))
    }

    pub(crate) fn parse(text: &str) -> Self {
        let mut page = Self { lines: Vec::new(), sample_kinds: Vec::new(), rust_lines: Vec::new() };
        let mut in_sample = false;
        for line in text.lines() {
            if let Some(kind) = line.trim_start().strip_prefix("```") {
                in_sample = !in_sample;
                page.sample_kinds.extend(in_sample.then(|| kind.to_owned()));
            } else if !in_sample {
                page.lines.push(line.to_owned());
            } else if page.sample_kinds.last().is_some_and(|kind| kind.starts_with("rust")) {
                page.rust_lines.push(line.to_owned());
            }
        }
        page
    }

    pub(crate) fn headings(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().filter_map(|line| heading(line))
    }

    /// The targets of the links and images, as they are written, with any title.
    pub(crate) fn links(&self) -> impl Iterator<Item = &str> {
        self.lines.iter().flat_map(|line| {
            let inline = line.split("](").skip(1).filter_map(|rest| rest.split(')').next());
            let defined = line.strip_prefix('[').and_then(|line| line.split_once("]: "));
            inline.chain(defined.map(|(_, target)| target))
        })
    }

    pub(crate) fn tables(&self) -> Vec<Table> {
        let (mut tables, mut under) = (Vec::new(), "");
        for block in self.lines.chunk_by(|a, b| a.starts_with('|') && b.starts_with('|')) {
            match block {
                [header, _rule, rows @ ..] => tables.push(Table {
                    heading: under.to_owned(),
                    header: cells(header),
                    rows: rows.iter().map(|row| cells(row)).collect(),
                }),
                _ => under = heading(&block[0]).unwrap_or(under),
            }
        }
        tables
    }
}

impl Table {
    /// The cells of the column whose header begins with `name`; none if there is no such column.
    pub(crate) fn column(&self, name: &str) -> Vec<&str> {
        let at = self.header.iter().position(|header| header.starts_with(name));
        self.rows.iter().filter_map(|row| Some(row.get(at?)?.as_str())).collect()
    }
}

fn heading(line: &str) -> Option<&str> {
    line.strip_prefix('#')?.trim_start_matches('#').strip_prefix(' ')
}

fn cells(row: &str) -> Vec<String> {
    let row = row.replace("\\|", "¦");
    row.trim().trim_matches('|').split('|').map(|cell| cell.trim().to_owned()).collect()
}
