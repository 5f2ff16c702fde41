//! Each top-level module of `nebula/src` imports only the modules listed below it in the
//! architecture page's table, and likewise for the modules of `client/` and `features/pubsub/`.

use std::collections::BTreeMap;

use crate::page::{Page, code, files, read};

/// The layer of each module, counted from the top of the table with this first column.
fn layers(column: &str) -> BTreeMap<String, usize> {
    let tables = Page::read("docs/internals/architecture.md").tables();
    let table = tables.iter().find(|table| table.header[0] == column).unwrap();
    let rows = table.column(column).into_iter().enumerate();
    let modules = rows.flat_map(|(layer, cell)| code(cell).map(move |name| (name, layer)));
    modules.map(|(name, layer)| (module_name(name), layer)).collect()
}

/// The top-level module of a file. A `logic` folder inside it counts as `MODULE_logic`.
fn module_name(file: &str) -> String {
    file.replace("/logic/", "_logic/").split(['/', '.']).next().unwrap().to_owned()
}

/// Returns the top-level names that a file's non-test code uses. `depth` is the number of `super`s
/// that lead to the root. A grouped import, `crate::{..}`, yields an empty name.
fn imports(source: &str, depth: usize) -> Vec<String> {
    imports_from(source, &["crate::", "nebula::", &"super::".repeat(depth)])
}

fn imports_from(source: &str, roots: &[&str]) -> Vec<String> {
    let product = source.lines().take_while(|line| !line.ends_with("mod tests {"));
    // A public path to a feature's type is no import.
    let is_public_path = |line: &str| line.starts_with("pub use crate::features::");
    let product =
        product.filter(|line| !line.trim_start().starts_with("//") && !is_public_path(line));
    let mut names = Vec::new();
    for line in product {
        for &root in roots {
            // Skip paths that start a string (log targets) or are between backticks (in messages).
            let paths = line.match_indices(root).filter(|(at, _)| {
                let before = &line[..*at];
                before.matches('`').count() % 2 == 0
                    && !before.ends_with(|c: char| c.is_alphanumeric() || "_:\"".contains(c))
            });
            let name = |(at, _)| {
                let rest: &str = &line[at + root.len()..];
                rest.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap().to_owned()
            };
            names.extend(paths.map(name));
        }
    }
    names
}

#[test]
fn no_module_imports_one_above_it() {
    let (layers, mut upward) = (layers("module"), Vec::new());
    for file in files("nebula/src", ".rs") {
        let path = file.strip_prefix("nebula/src/").unwrap();
        let parts = Vec::from_iter(path.trim_end_matches(".rs").split('/'));
        if parts.iter().any(|part| ["tests", "sim"].contains(part)) {
            continue;
        }
        let own = parts[0];
        let layer = *layers
            .get(own)
            .unwrap_or_else(|| panic!("the architecture page does not list `{own}`"));
        let depth = parts.len() - usize::from(parts.ends_with(&["mod"]));
        // The top row re-exports everything, and the root's re-exports belong to it.
        let is_below = |name: &String| layers.get(name).is_some_and(|other| *other > layer);
        let names = imports(&read(&file), depth).into_iter();
        let names = names.filter(|name| layer > 0 && name != own && !is_below(name));
        upward.extend(names.map(|name| format!("{path} imports `crate::{name}`")));
    }
    assert!(upward.is_empty(), "import from a lower module, or move the item: {upward:#?}");
}

/// The layers keep features out of all lower modules, so this leaves only `bootstrap`.
#[test]
fn core_reaches_features_only_by_installing_them() {
    for file in files("nebula/src/bootstrap", ".rs") {
        let names = imports_from(&read(&file), &["crate::features::"]);
        assert!(names.iter().all(|name| name == "install"), "{file} imports {names:?}");
    }
}

/// Only single files of one row may import each other, so no import cycle spans folders.
#[test]
fn no_module_of_the_client_imports_one_above_it() {
    let layers = layers("part of the client");
    let sources = files("nebula/src/call", ".rs");
    let is_file = |name: &str| !sources.iter().any(|it| it.contains(&format!("client/{name}/")));
    let mut upward = Vec::new();
    for file in &sources {
        let path = file.strip_prefix("nebula/src/call/").unwrap();
        let parts = Vec::from_iter(path.trim_end_matches(".rs").split('/'));
        if parts == ["mod"] || parts.contains(&"tests") {
            continue;
        }
        let own = parts[0];
        let layer = layers.get(own).unwrap_or_else(|| panic!("the table does not list `{own}`"));
        let depth = parts.len() - usize::from(parts.ends_with(&["mod"]));
        for name in imports_from(&read(file), &["crate::client::", &"super::".repeat(depth)]) {
            let other = layers.get(&name);
            let is_sibling = other == Some(layer) && is_file(own) && is_file(&name);
            if name != own && other <= Some(layer) && !is_sibling {
                upward.push(format!("{path} imports `client::{name}`"));
            }
        }
    }
    assert!(upward.is_empty(), "import from a lower module, or move the item: {upward:#?}");
}

/// A role's driver and its `logic/` are parts of their own, because the topic lies between them.
#[test]
fn no_part_of_pubsub_imports_one_above_it() {
    let (layers, mut upward) = (layers("part of pub/sub"), Vec::new());
    for file in files("nebula/src/events", ".rs") {
        let path = file.strip_prefix("nebula/src/events/").unwrap();
        let parts = Vec::from_iter(path.trim_end_matches(".rs").split('/'));
        if parts == ["mod"] || parts.contains(&"tests") {
            continue;
        }
        let own = module_name(path);
        let layer = layers.get(&own).unwrap_or_else(|| panic!("the table does not list `{own}`"));
        let depth = parts.len() - usize::from(parts.ends_with(&["mod"]));

        let source = read(&file).replace("super::logic", "own").replace("::logic", "_logic");
        let roots = ["crate::features::pubsub::", "crate::pubsub::", &"super::".repeat(depth)];
        let mut names = imports_from(&source, &roots);
        if own.ends_with("_logic") && depth > 1 {
            let from_driver = imports_from(&source, &[&"super::".repeat(depth - 1)]);
            names.extend(from_driver.iter().map(|_| parts[0].to_owned()));
        }

        for name in names {
            let other = layers.get(&name);
            let is_sibling = other == Some(layer) && parts.len() == 1;
            if name != own && other <= Some(layer) && !is_sibling {
                upward.push(format!("{path} imports `pubsub::{name}`"));
            }
        }
    }
    assert!(upward.is_empty(), "import from a lower module, or move the item: {upward:#?}");
}

#[test]
fn imports_are_found_in_all_their_forms() {
    let source = r#"
use crate::node::Node;
use crate::{Node, Service};
use super::super::client::Call;
use super::sibling::Item;
/// See [`crate::Node`].
const HELP: &str = "add `Call(nebula::CallError)`";
fn f() { nebula::lock::lock(); warn!(target: "nebula::pubsub", "x"); nebula_util::text::Safe(""); }
#[cfg(test)]
mod tests {
    use crate::testing::TestRealm;
"#;
    assert_eq!(imports(source, 2), ["node", "", "client", "lock"]);
}
