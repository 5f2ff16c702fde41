//! Each header and metadata key is defined once, in its crate's `wire_keys.rs`, and has a row in the
//! protocol page's table. Each field has a tag of its own, and a row in the table of fields.

use std::collections::{BTreeMap, BTreeSet};

use crate::log_targets::CRATES;
use crate::page::{Page, code, files, read};

const PROTOCOL_PAGE: &str = "docs/internals/protocol.md";
const FIELDS_FILE: &str = "nebula/src/contract/fields.rs";
const KEYS_FILE: &str = "/wire_keys.rs";
/// The reserved prefix, and the names of threads and programs that look like headers.
const NOT_KEYS: [&str; 5] =
    ["nebula-", "nebula-cli", "nebula-jobs", "nebula-local", "nebula-probe"];
/// The calls whose first argument is a metadata key.
const METADATA_ACCESSORS: [&str; 6] = [
    "metadata(",
    ".metadata[",
    "metadata.get(",
    "metadata.contains_key(",
    "metadata.insert(",
    "metadata.remove(",
];

#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
enum Kind {
    Header,
    Metadata,
}

/// The kind and the text of each key, by the name of its constant.
type Keys = BTreeMap<String, (Kind, String)>;

fn source_files() -> impl Iterator<Item = String> {
    CRATES.iter().flat_map(|name| files(&format!("{name}/src"), ".rs"))
}

/// A file's code, without comments and unit tests.
fn product_code(source: &str) -> String {
    let lines = source.lines().take_while(|line| !line.ends_with("mod tests {"));
    Vec::from_iter(lines.map(str::trim).filter(|line| !line.starts_with("//"))).join(" ")
}

/// The name and the value of each string constant.
fn constants(code: &str) -> impl Iterator<Item = (&str, &str)> {
    code.split("const ").skip(1).filter_map(|item| {
        let (name, value) = item.split_once(';')?.0.split_once(": &str =")?;
        Some((name, value.trim().trim_matches('"')))
    })
}

fn kind_of(constant: &str) -> Option<Kind> {
    if constant.ends_with("_HEADER") {
        return Some(Kind::Header);
    }
    constant.ends_with("_METADATA").then_some(Kind::Metadata)
}

fn defined_keys() -> Keys {
    let mut keys = Keys::new();
    for file in source_files().filter(|file| file.ends_with(KEYS_FILE)) {
        for (name, text) in constants(&product_code(&read(&file))) {
            // A list of the keys above it.
            if name == "EXPOSED_HEADERS" {
                continue;
            }

            let kind = kind_of(name);
            let kind = kind.unwrap_or_else(|| panic!("{name} must end in _HEADER or _METADATA"));
            let key = (kind, text.to_owned());
            assert!(!keys.values().any(|other| *other == key), "{file}: `{text}` is defined twice");
            assert!(keys.insert(name.to_owned(), key).is_none(), "{file}: {name} names two keys");
        }
    }
    keys
}

fn documented_keys() -> BTreeSet<(Kind, String)> {
    let tables = Page::read(PROTOCOL_PAGE).tables();
    let table = tables.iter().find(|table| table.heading == "Header and metadata keys").unwrap();

    let mut keys = BTreeSet::new();
    for (cell, kind) in table.column("key").into_iter().zip(table.column("kind")) {
        let kind = match kind {
            "header" | "HTTP header" => Kind::Header,
            "metadata" => Kind::Metadata,
            _ => panic!("unknown kind of {cell}: {kind}"),
        };
        for key in code(cell) {
            assert!(keys.insert((kind, key.to_owned())), "`{key}` has two rows");
        }
    }
    keys
}

/// The keys that a file defines itself: constants that are named like keys, literals that look like
/// headers, and anything but a known constant or a variable that is used as a metadata key.
fn stray_keys(source: &str, keys: &Keys) -> BTreeSet<String> {
    let code = product_code(source);
    let is_header =
        |text: &str| keys.values().any(|(kind, key)| *kind == Kind::Header && key == text);

    let named = constants(&code).map(|(name, _)| name).filter(|name| kind_of(name).is_some());

    // The text between two quotes may also be code, which never looks like a header.
    let is_token = |text: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
    let literals = code.split('"').filter(|text| {
        is_header(text) || text.starts_with("nebula-") && is_token(text) && !NOT_KEYS.contains(text)
    });

    // rustfmt may break a call anywhere.
    let dense = code.replace(' ', "");
    let arguments = METADATA_ACCESSORS.iter().flat_map(|call| dense.split(call).skip(1));
    let arguments = arguments.filter_map(|rest| rest.split([',', '.', ')', ']']).next());
    let metadata = arguments.filter(|argument| {
        let name = argument.rsplit("::").next().unwrap();
        let is_constant = name.starts_with(|c: char| c.is_ascii_uppercase());
        argument.starts_with('"') || is_constant && !keys.contains_key(name)
    });

    named.chain(literals).chain(metadata).map(str::to_owned).collect()
}

#[test]
fn protocol_page_lists_exactly_the_defined_keys() {
    let defined = BTreeSet::from_iter(defined_keys().into_values());
    let documented = documented_keys();

    let missing = Vec::from_iter(defined.difference(&documented));
    assert!(missing.is_empty(), "add {missing:?} to the table of keys in {PROTOCOL_PAGE}");
    let unknown = Vec::from_iter(documented.difference(&defined));
    assert!(unknown.is_empty(), "no `wire_keys.rs` defines {unknown:?} of {PROTOCOL_PAGE}");
}

/// The tag and the name of each field: from nebula's table, and from each `impl` elsewhere.
fn defined_fields() -> Vec<(u8, String)> {
    let table = read(FIELDS_FILE);
    let rows = table.lines().filter_map(|line| line.trim().strip_suffix(',')?.split_once(" => "));
    let mut fields = Vec::from_iter(rows.map(|(tag, name)| (tag.parse().unwrap(), name.into())));

    for file in source_files().filter(|file| file != FIELDS_FILE) {
        for item in product_code(&read(&file)).split("impl Field for ").skip(1) {
            let (name, rest) = item.split_once(" { const TAG: u8 = ").unwrap();
            fields.push((rest.split_once(';').unwrap().0.parse().unwrap(), name.into()));
        }
    }
    fields.sort();
    fields
}

#[test]
fn protocol_page_lists_exactly_the_defined_fields_whose_tags_are_unique() {
    let defined = defined_fields();
    assert!(defined.is_sorted_by(|a, b| a.0 < b.0), "two fields share a tag: {defined:?}");

    let tables = Page::read(PROTOCOL_PAGE).tables();
    let table = tables.iter().find(|table| table.heading == "Fields of calls").unwrap();
    let rows = table.column("tag").into_iter().zip(table.column("field"));
    let documented: Vec<(u8, String)> =
        rows.map(|(tag, name)| (tag.parse().unwrap(), name.trim_matches('`').into())).collect();
    assert_eq!(defined, documented, "the table of fields in {PROTOCOL_PAGE} is outdated");
}

#[test]
fn keys_are_defined_only_in_their_modules() {
    let keys = defined_keys();
    let is_product = |file: &String| {
        let mut parts = file.trim_end_matches(".rs").split('/');
        !parts.any(|part| ["tests", "sim"].contains(&part) || part.ends_with("fuzz"))
    };

    let mut strays = Vec::new();
    for file in source_files().filter(is_product).filter(|file| !file.ends_with(KEYS_FILE)) {
        strays.extend(stray_keys(&read(&file), &keys).iter().map(|key| format!("{file}: {key}")));
    }
    assert!(strays.is_empty(), "move these keys to the crate's `wire_keys.rs`: {strays:#?}");
}

#[test]
fn stray_keys_are_found_in_all_their_forms() {
    let source = r#"
const TENANT_HEADER: &str = "tenant";
const ZONE: &str = "zone";
/// Sends "nebula-comment".
fn f() {
    call.header("nebula-new", "1").header("traceparent", trace).header(KEY_HEADER, key);
    service.metadata(ZONE, "eu").metadata(RUN_METADATA, run).metadata(import, reason);
    service
        .metadata
        .get("inline");
    connect("nebula-cli").context("send the header `nebula-key`");
}
#[cfg(test)]
mod tests {
    const SAMPLE: &str = "nebula-test";
"#;
    let found = Vec::from_iter(stray_keys(source, &defined_keys()));
    assert_eq!(found, ["\"inline\"", "TENANT_HEADER", "ZONE", "nebula-new", "traceparent"]);
}
