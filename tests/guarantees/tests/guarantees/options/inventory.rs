//! Finds the product's options in its source, and requires a decision about each.
//!
//! The search relies on rustfmt's layout instead of a parser. Each source must yield some options,
//! and each listed option must be found, so a search that breaks makes a test fail.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use super::coverage::{IN_ADAPTERS, NOT_DRAWN, UNRELATED};
use crate::cells::{self, glob_matches};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const CRATES: [&str; 5] = [
    "nebula",
    "extensions/federation",
    "extensions/gateway",
    "extensions/jobs",
    "extensions/voter",
];

/// Lists of names: their owner, their file, the text before and after them, and that before each.
const LISTS: &[[&str; 5]] = &[
    ["Limits", "macula/src/limits.rs", "pub struct Limits {", "\n}", "\n    pub "],
    ["Quota", "extensions/federation/src/quota.rs", "pub struct Quota {", "\n}", "\n    pub "],
    ["Policy", "nebula/src/contract/info/policy.rs", "pub enum Policy {", "\n}", "\n    "],
    ["Plugin", "nebula/src/serve/plugin/mod.rs", "\npub trait Plugin", "\n}", "\n    fn "],
    ["api", "macula-macros/src/service/model.rs", "const API_OPTIONS: &str =", ";", " "],
    ["service", "macula-macros/src/service/model.rs", "const SERVICE_OPTIONS: &str =", ";", " "],
    ["event", "macula-macros/src/event.rs", "const OPTIONS: &str =", ";", " "],
    [
        "ServiceHandle",
        "nebula/src/serve/instance/handle.rs",
        "\nimpl ServiceHandle {",
        "\n}",
        "\n    pub async fn ",
    ],
];

/// Each option as `Owner::name`.
fn find_options() -> BTreeSet<String> {
    let mut options = BTreeSet::new();
    for name in CRATES {
        for file in rust_files(&Path::new(ROOT).join(name).join("src")) {
            options.extend(builder_methods(&read(&file)));
        }
    }

    for [owner, file, start, end, separator] in LISTS {
        let text = read(&Path::new(ROOT).join(file));
        let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("{file} lacks `{start}`"));
        let items = rest.split(end).next().unwrap().split(separator).skip(1);
        let names = items.map(|item| identifier(item.trim_start_matches('"')));
        let names = Vec::from_iter(names.filter(|name| !name.is_empty()));
        assert!(!names.is_empty(), "{file} has no option of {owner}");
        options.extend(names.iter().map(|name| format!("{owner}::{name}")));
    }

    // On a service, such an attribute only sets the default of its methods.
    let of_methods = options.iter().filter_map(|option| option.strip_prefix("api::"));
    let defaults = BTreeSet::from_iter(of_methods.map(|name| format!("service::{name}")));
    &options - &defaults
}

/// The public methods that consume a value and return it, and all that consume a `Call`.
fn builder_methods(source: &str) -> Vec<String> {
    let mut found = Vec::new();
    for block in source.split("\nimpl").skip(1) {
        let block = block.split("\n}").next().unwrap();
        let Some(owner) = inherent_type(block.split('{').next().unwrap()) else { continue };

        let parts = Vec::from_iter(block.split("\n    pub fn "));
        for pair in parts.windows(2) {
            let attributes = pair[0].rsplit("\n\n").next().unwrap();
            let signature =
                String::from_iter(pair[1].split('{').next().unwrap().split_whitespace());
            let has = |texts: &[&str]| texts.iter().any(|text| signature.contains(text));
            let is_public = !attributes.contains("#[doc(hidden)]");
            let is_consuming = has(&["(self,", "(self)", "(mutself"]);
            let is_chained = owner == "Call" || has(&[")->Self", &format!(")->{owner}<")]);
            if is_public && is_consuming && is_chained {
                // A client and a hedged call share the options of a call.
                let owner = if ["Options", "Hedged"].contains(&&*owner) { "Call" } else { &owner };
                found.push(format!("{owner}::{}", identifier(pair[1])));
            }
        }
    }
    found
}

/// The type in the header of an `impl` block, unless the block implements a trait.
fn inherent_type(header: &str) -> Option<String> {
    let mut depth = 0;
    let outside_generics = String::from_iter(header.chars().filter(|character| {
        depth += i32::from(*character == '<') - i32::from(*character == '>');
        depth == 0 && *character != '>'
    }));
    let words = Vec::from_iter(outside_generics.split_whitespace());
    words.first().filter(|_| !words.contains(&"for")).map(|name| name.to_string())
}

fn identifier(text: &str) -> &str {
    text.split(|it: char| !it.is_alphanumeric() && it != '_').next().unwrap()
}

/// Omits the tools for tests.
fn rust_files(dir: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("testing") {
            files.extend(rust_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap().replace("\r\n", "\n")
}

/// The options that match these lists of names. A name that matches nothing is outdated.
fn listed(
    options: &BTreeSet<String>,
    lists: impl IntoIterator<Item = &'static str>,
) -> BTreeSet<String> {
    let mut listed = BTreeSet::new();
    for glob in lists.into_iter().flat_map(str::split_whitespace) {
        let matching = Vec::from_iter(options.iter().filter(|option| glob_matches(glob, option)));
        assert!(!matching.is_empty(), "the product has no option `{glob}`");
        listed.extend(matching.into_iter().cloned());
    }
    listed
}

fn drawn(options: &BTreeSet<String>) -> BTreeSet<String> {
    listed(options, super::all().map(|it| it.sets).chain(IN_ADAPTERS.iter().map(|it| it.0)))
}

#[test]
fn each_option_of_the_product_is_drawn_or_excluded() {
    let options = find_options();
    let drawn = drawn(&options);
    let [not_drawn, unrelated] =
        [NOT_DRAWN, UNRELATED].map(|table| listed(&options, table.iter().map(|row| row.0)));

    let excluded = &not_drawn | &unrelated;
    let undecided = &(&options - &drawn) - &excluded;
    assert!(undecided.is_empty(), "add to `table.rs` or `coverage.rs`: {undecided:?}");
    let contradictory = &(&drawn & &excluded) | &(&not_drawn & &unrelated);
    assert!(contradictory.is_empty(), "listed twice: {contradictory:?}");

    let results = read(&Path::new(ROOT).join("tests/results.md"));
    for (label, set) in [
        ("drawn", drawn),
        ("excluded, but relevant", not_drawn),
        ("excluded as unrelated", unrelated),
    ] {
        let row = format!("| {label} | {} |", set.len());
        assert!(results.contains(&row), "tests/results.md must have the row `{row}`");
    }
}

#[test]
fn each_drawn_option_is_set_by_an_adapter_that_exists() {
    let mut adapters = Vec::from_iter(cells::operations().map(|it| it.name));
    adapters.extend(cells::paths().map(|it| it.name));
    adapters.extend(cells::conditions().map(|it| it.name));
    for (_, adapter) in IN_ADAPTERS {
        assert!(adapters.contains(adapter), "nothing is named `{adapter}`");
    }

    // The lists themselves are string literals, which do not count.
    let files = rust_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests"));
    let sources = Vec::from_iter(files.iter().map(|file| read(file)));
    let code = sources.iter().flat_map(|source| source.split('"').step_by(2));
    let words = code.flat_map(|code| code.split(|it: char| !it.is_alphanumeric() && it != '_'));
    // A variant may be written as its constructor.
    let normalize = |word: &str| word.replace('_', "").to_lowercase();
    let words = BTreeSet::from_iter(BTreeSet::from_iter(words).into_iter().map(normalize));
    let mut unused = drawn(&find_options());
    unused.retain(|option| !words.contains(&normalize(option.split_once("::").unwrap().1)));
    assert!(unused.is_empty(), "the suite's code never names {unused:?}");
}

#[test]
fn search_finds_only_the_public_builder_methods() {
    let source = "
impl<'a, M: Into<u8>> Cast<'a, M> {
    pub fn window(
        mut self,
        size: usize,
    ) -> Self {}

    #[doc(hidden)]
    pub fn internal(self) -> Self {}

    pub fn size(&self) -> usize {}

    pub fn keyed(self) -> Cast<'a, Keyed> {}
}
";
    assert_eq!(builder_methods(source), ["Cast::window", "Cast::keyed"]);
}
