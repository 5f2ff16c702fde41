//! Imports point downwards in every crate, and the extensions use only the library's public API.

use std::collections::BTreeMap;

use crate::imports::Imports;
use crate::page::{Page, code, files, read};

const ADVICE: &str = "import from a lower module, or move the item";

/// The folder of each crate of the product.
fn crates() -> Vec<String> {
    let manifests = ["macula", "macula-macros", "nebula", "extensions"]
        .into_iter()
        .flat_map(|folder| files(folder, "Cargo.toml"));
    let crates = Vec::from_iter(manifests.map(|file| file.trim_suffix("/Cargo.toml").to_owned()));
    assert!(crates.len() > 10, "{crates:?}");
    crates
}

/// The row of each folder of the library in the architecture page's table, counted from the top.
fn layers() -> BTreeMap<String, usize> {
    let tables = Page::read("docs/internals/architecture.md").tables();
    let table = tables.iter().find(|table| table.header[0] == "folder of nebula").unwrap();
    let rows = table.column("folder").into_iter().enumerate();
    let folders = rows.flat_map(|(layer, cell)| code(cell).map(move |name| (name, layer)));
    folders.map(|(name, layer)| (name.trim_suffix('/').to_owned(), layer)).collect()
}

#[test]
fn no_crate_has_an_import_cycle_between_its_modules() {
    let sources = crates().into_iter().map(|folder| format!("{folder}/src"));
    let imports = sources.chain(["macula/src/mesh".to_owned()]).map(|src| Imports::read(&src));
    let imports = Vec::from_iter(imports);

    let cycles = Vec::from_iter(imports.iter().flat_map(Imports::in_cycles));
    assert!(cycles.is_empty(), "{ADVICE}: {cycles:#?}");
}

/// In `events`, a topic lies between the logic of each role and its driver.
#[test]
fn only_single_files_of_the_large_folders_import_each_other() {
    let folders = [
        Imports::read("nebula/src/call"),
        Imports::read("nebula/src/contract"),
        Imports::read_with_logic_apart("nebula/src/events"),
    ];
    for imports in folders {
        let mut cycles = imports.in_cycles();
        cycles.retain(|[from, ..]| imports.folders.contains(*from));
        assert!(cycles.is_empty(), "{ADVICE}: {cycles:#?}");
    }
}

#[test]
fn folders_of_the_library_import_only_those_below_them() {
    let layers = layers();
    let imports = Imports::read("nebula/src");
    assert_eq!(Vec::from_iter(layers.keys()), Vec::from_iter(imports.edges.keys()));

    let upward = Vec::from_iter(imports.all().filter(|[from, to, _]| layers[*to] < layers[*from]));
    assert!(upward.is_empty(), "{ADVICE}: {upward:#?}");
}

/// The layers keep the optional parts out of all lower folders, so this leaves only `bootstrap`.
#[test]
fn core_reaches_optional_parts_only_by_installing_them() {
    let layers = layers();
    let optional = layers.keys().filter(|folder| layers[*folder] == layers["events"]);
    let paths = Vec::from_iter(optional.map(|folder| format!("crate::{folder}::")));

    for file in files("nebula/src/bootstrap", ".rs") {
        let source = read(&file);
        let mut lines = source.lines().filter(|line| !line.trim_start().starts_with("//"));
        let import = lines.find(|line| paths.iter().any(|path| line.contains(path)));
        assert_eq!(import.is_some(), file.ends_with("/features.rs"), "{file}: {import:?}");
    }
}

#[test]
fn extensions_use_only_the_public_api_of_the_library() {
    for folder in crates().iter().filter(|folder| folder.starts_with("extensions/")) {
        let manifest = read(&format!("{folder}/Cargo.toml"));
        let dependencies = manifest.split("\n[").find(|table| table.starts_with("dependencies]"));
        for line in dependencies.unwrap().lines() {
            let internal = ["macula", "nebula-codec", "nebula-schema", "nebula-util"];
            assert!(!internal.iter().any(|name| line.starts_with(name)), "{folder}: {line}");
        }

        for file in files(&format!("{folder}/src"), ".rs") {
            let source = read(&file);
            let product = source.split("\nmod tests {").next().unwrap();
            let is_private = [".mesh()", "__private"].iter().any(|name| product.contains(name));
            assert!(file.contains("/tests") || !is_private, "{file}: use `nebula::extend`");
        }
    }
}
