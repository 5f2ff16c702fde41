//! The file of `--among-file`: one node name per line, as editors and spreadsheets save it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};

use nebula::extend::util::text;

use crate::output::truncate;

const MAX_BYTES: u64 = 64 << 20;

/// Distinct names, in the order of the file. Never empty, because that would select every node.
#[derive(Clone, Debug)]
pub(crate) struct Inventory(pub(crate) Vec<String>);

/// Reads a file, or stdin for `-`.
pub(crate) fn read(path: &str) -> Result<Inventory, String> {
    let mut bytes = Vec::new();
    let length = match path {
        "-" => io::stdin().take(MAX_BYTES + 1).read_to_end(&mut bytes),
        _ => File::open(path).and_then(|file| file.take(MAX_BYTES + 1).read_to_end(&mut bytes)),
    };
    if length.map_err(|error| format!("cannot read the file: {error}"))? as u64 > MAX_BYTES {
        return Err(format!("the file exceeds {} MiB", MAX_BYTES >> 20));
    }
    parse(&bytes).map(Inventory)
}

/// The content of a file with these names.
pub(crate) fn format(names: &[&str]) -> String {
    let line = |name: &&str| {
        if is_plain(name) {
            format!("{name}\n")
        } else {
            format!("\"{}\"\n", name.replace('"', "\"\""))
        }
    };
    names.iter().map(line).collect()
}

/// Whether the name means itself in a file, in `--among` and on a terminal.
pub(crate) fn is_plain(name: &str) -> bool {
    let is_special = |c| is_separator(c) || c == '"' || text::is_hidden(c);
    !name.starts_with('#') && !name.contains(is_special)
}

fn is_separator(c: char) -> bool {
    c.is_whitespace() || c == ',' || c == ';'
}

fn parse(bytes: &[u8]) -> Result<Vec<String>, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    let mut names = Vec::new();
    let mut seen = BTreeSet::new();
    for (index, line) in text.replace("\r\n", "\n").split(['\n', '\r']).enumerate() {
        // Empty cells, byte order marks of concatenated files, and the end-of-file mark of DOS.
        let line = line.trim_matches(|c| is_separator(c) || c == '\u{feff}' || c == '\u{1a}');
        if line.is_empty() || line == "\"\"" || line.starts_with('#') {
            continue;
        }
        let name = parse_name(line).ok_or_else(|| {
            format!(
                "line {} is not a single name: `{}`; keep only the column with the names, and \
                 start other lines with `#`",
                index + 1,
                truncate(line, 80)
            )
        })?;
        if seen.insert(name.clone()) {
            names.push(name);
        }
    }

    if names.is_empty() {
        return Err("the file has no names".to_owned());
    }
    Ok(names)
}

/// A name may be quoted as in CSV.
fn parse_name(line: &str) -> Option<String> {
    match line.strip_circumfix('"', '"') {
        Some(quoted) if quoted.replace("\"\"", "").contains('"') => None,
        Some(quoted) => Some(quoted.replace("\"\"", "\"")),
        None => is_plain(line).then(|| line.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn line_endings_and_padding_give_the_same_names() {
        for text in [
            "till-2\nköln-1",
            "\u{feff}till-2\r\nköln-1\r\n\u{1a}",
            "till-2\rköln-1\r",
            "# my shops\n\n till-2\u{a0};;\n;;\n\"köln-1\",\ntill-2\n",
        ] {
            assert_eq!(parse(text.as_bytes()).unwrap(), ["till-2", "köln-1"], "{text:?}");
        }
    }

    #[test]
    fn empty_or_ambiguous_file_is_rejected() {
        for (bytes, expected) in [
            (&b"# none\n"[..], "no names"),
            (b"a\r\nb,eu\r\n", "line 2 is not a single name: `b,eu`"),
            (b"\"a\",\"eu\"", "line 1"),
            (b"k\xf6ln", "save the file as UTF-8"),
            (b"a\0b\0", "line 1 is not a single name"),
            (b"\xff\xfea\0b", "save the file as UTF-8"),
        ] {
            assert!(parse(bytes).unwrap_err().contains(expected), "{bytes:?}");
        }
    }

    #[test]
    fn written_names_are_read_back_unchanged() {
        let names = ["till-1", "x,till-9", "#1", "\"a\"", "b;", "c\u{202e}"];
        assert_eq!(parse(format(&names).as_bytes()).unwrap(), names);
    }
}
