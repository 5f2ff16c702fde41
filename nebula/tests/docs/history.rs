//! Code and pages describe the present. Only the changelog, migrations, the table of formats and
//! the tests of stored data name releases of 0.1.

use crate::page::{files, read};

const ENDINGS: [&str; 8] = [".rs", ".md", ".toml", ".sql", ".yaml", ".py", ".sh", "Dockerfile"];
const EXEMPT: [&str; 4] =
    ["CHANGELOG.md", "extensions/jobs/src/migration/", "nebula/tests/docs/history.rs", STORED];
const STORED: &str = "tests/stored/";
const PROTOCOL_PAGE: &str = "docs/internals/protocol.md";
/// In lower case, and without spaces, hyphens and underscores.
const BEHAVIOR_VERSION_TERMS: [&str; 4] =
    ["behaviorversion", "behaviourversion", "nebuladefaults", "nebulacompat"];

/// Whether a line has a version such as `0.1.4`, also as part of an identifier.
fn names_release(line: &str) -> bool {
    // Any test may read a sample.
    let line = line.replace(&format!("{STORED}samples/0.1."), "");
    let numbers = line.split(|c: char| !c.is_ascii_digit() && !matches!(c, '.' | '_'));
    let mut numbers = numbers.map(|number| number.trim_matches(['.', '_']).replace('_', "."));
    numbers.any(|number| matches!(number.strip_prefix("0.1."), Some(patch) if patch.len() == 1))
}

fn requires_0_1(line: &str) -> bool {
    (line.starts_with("nebula") || line.starts_with("macula")) && line.contains("\"0.1\"")
}

fn names_behavior_version(line: &str) -> bool {
    let dense = line.to_lowercase().replace(['-', '_'], "").replace(" version", "version");
    BEHAVIOR_VERSION_TERMS.iter().any(|term| dense.contains(term))
}

#[test]
fn nothing_names_a_release_of_0_1_or_a_behavior_version() {
    let mut paths = ENDINGS.map(|ending| files("", ending)).concat();
    paths.retain(|path| !EXEMPT.iter().any(|exempt| path.starts_with(exempt)));
    assert!(paths.len() > 500, "only {} files were found", paths.len());

    let mut found = Vec::new();
    for path in &paths {
        // Other crates have versions of this form, too.
        let is_manifest = path.ends_with("Cargo.toml");
        let mut is_in_formats = false;
        for (number, line) in (1..).zip(read(path).lines()) {
            if line.starts_with("## ") {
                is_in_formats = path == PROTOCOL_PAGE && line == "## Formats";
            }
            if is_in_formats && line.starts_with('|') {
                continue;
            }

            let has_release = requires_0_1(line) || (!is_manifest && names_release(line));
            if has_release || names_behavior_version(line) {
                found.push(format!("{path}:{number}"));
            }
        }
    }
    assert!(found.is_empty(), "give today's reason instead, or delete these lines: {found:#?}");
}

/// The macros forward the attribute from their users' items, and emit warnings through it.
#[test]
fn no_item_is_deprecated() {
    let mut paths = files("", ".rs");
    paths.retain(|path| path.contains("/src/") && !path.starts_with("macula-macros/"));
    paths.retain(|path| read(path).lines().any(|line| line.trim().starts_with("#[deprecated")));
    assert!(paths.is_empty(), "remove the deprecated items of {paths:#?}");
}

#[test]
fn releases_are_told_from_other_numbers() {
    for line in ["Since 0.1.4.", "a 0.1.0-beta voter", "V0_1_3", "fn runs_0_1_0()"] {
        assert!(names_release(line), "{line}");
    }
    for line in ["10.0.1.2", "0.1 s", "0.1_f32", "0.1..1.5", "0.1.44", "tests/stored/samples/0.1.1"]
    {
        assert!(!names_release(line), "{line}");
    }
}
