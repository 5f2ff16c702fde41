//! Links and anchors in all Markdown files resolve.
//!
//! The title of a link to a Rust file is the public path of an item that the file defines.
//! `.ci/api-links` moves that path from the anchor to the title, and checks the line in the anchor.
//! Rustdoc does not report a broken link in `nebula::guide`, because a macro generates that module.

use std::collections::BTreeSet;
use std::path::Path;

use crate::page::{Page, files, read};
use crate::workspace;

/// Returns the anchors that code hosts generate for the headings.
fn anchors(page: &Page) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for heading in page.headings() {
        let kept = |c: &char| c.is_alphanumeric() || matches!(c, '-' | '_');
        let anchor: String =
            heading.to_lowercase().replace(' ', "-").chars().filter(kept).collect();
        let (mut free, mut number) = (anchor.clone(), 0);
        while !anchors.insert(free) {
            number += 1;
            free = format!("{anchor}-{number}");
        }
    }
    anchors
}

/// Whether a source file is the module with this path, or defines the item and mentions its type.
fn defines(file: &str, path: &str) -> bool {
    let source = read(file);
    let mut segments = path.rsplit("::");
    let name = segments.next().unwrap();
    let owner = segments.next().filter(|it| it.starts_with(char::is_uppercase));
    let words = Vec::from_iter(source.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let is_item = words
        .windows(2)
        .any(|pair| ["fn", "struct", "enum", "trait"].contains(&pair[0]) && pair[1] == name);
    let is_module = [".rs", "/mod.rs"].iter().any(|end| file.ends_with(&format!("/{path}{end}")));
    is_module || (is_item && owner.is_none_or(|owner| words.contains(&owner)))
}

/// Whether a `pub` item or re-export at the top level of a source file has this name.
fn exports(file: &str, name: &str) -> bool {
    read(file).split("\npub ").skip(1).any(|item| {
        let end = if item.starts_with("use ") { ';' } else { '\n' };
        let item = item.split(end).next().unwrap();
        if let Some(folder) = item.strip_circumfix("use crate::", "::*") {
            return exports(&format!("nebula/src/{folder}/mod.rs"), name);
        }

        let mut paths = item.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
        paths.any(|path| path.rsplit("::").next().unwrap().trim_end_matches(':') == name)
    })
}

/// Whether the crate that exports the items of a source file has this path, up to its type.
fn is_public(file: &str, path: &str) -> bool {
    let package = match file.split_once("/src/").unwrap().0 {
        extension if extension.starts_with("extensions/") => extension,
        _ => "nebula",
    };
    let mut segments = path.split("::");
    let first = segments.next().unwrap();
    let is_module = |file: &String| {
        file.ends_with(&format!("/{first}.rs")) || file.ends_with(&format!("/{first}/mod.rs"))
    };
    let in_module = segments.next().filter(|_| first.starts_with(char::is_lowercase));
    exports(&format!("{package}/src/lib.rs"), first)
        && in_module.is_none_or(|name| {
            let sources = files(&format!("{package}/src"), ".rs");
            sources.into_iter().filter(is_module).any(|module| exports(&module, name))
        })
}

fn resolves(file: &str, link: &str) -> bool {
    let (link, title) = link.split_once(' ').unwrap_or((link, ""));
    let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
    let item = if title.is_empty() { anchor } else { title.trim_matches('"') };
    let target = match path {
        "" => file.to_owned(),
        path => Path::new(file).parent().unwrap().join(path).display().to_string(),
    };
    let is_heading = !anchor.is_empty() && target.ends_with(".md");
    let is_item = !item.is_empty() && target.ends_with(".rs");
    let from_root = path.trim_start_matches("../");
    workspace().join(&target).exists()
        && (!is_heading || anchors(&Page::read(&target)).contains(anchor))
        && (!is_item || (defines(&target, item) && is_public(from_root, item)))
}

#[test]
fn every_relative_link_leads_to_a_file_and_its_heading() {
    let (mut count, mut dead) = (0, Vec::new());
    for file in files("", ".md") {
        for link in Page::read(&file).links().filter(|link| !link.contains("://")) {
            count += 1;
            dead.extend((!resolves(&file, link)).then(|| format!("{file}: {link}")));
        }
    }
    assert!(count > 100, "only {count} links were found");
    assert!(dead.is_empty(), "dead links: {dead:#?}");
}

#[test]
fn link_is_dead_when_its_file_or_its_heading_is_missing() {
    assert!(resolves("docs/README.md", "../README.md#try-it"));
    assert!(!resolves("docs/README.md", "../README.md#try"));
    assert!(!resolves("docs/README.md", "#try-it"));
    assert!(!resolves("docs/README.md", "calls.md"));
}

#[test]
fn link_to_an_api_item_is_dead_when_its_file_does_not_define_it() {
    assert!(resolves("README.md", "nebula/src/contract/context/mod.rs#Context::extend"));
    assert!(resolves("README.md", "nebula/src/contract/context/mod.rs#L7 \"Context::extend\""));
    assert!(!resolves("README.md", "nebula/src/contract/context/mod.rs#L7 \"Context::shorten\""));
    assert!(resolves("README.md", "nebula/src/api/stream.rs#stream"));
    assert!(!resolves("README.md", "nebula/src/contract/context/mod.rs#Context::shorten"));
    assert!(!resolves("README.md", "nebula/src/contract/context/mod.rs#Gateway::extend"));
    assert!(!resolves("README.md", "nebula/src/api/stream.rs#codec"));
}

#[test]
fn link_to_an_api_item_is_dead_when_its_path_is_not_public() {
    assert!(resolves("docs/README.md", "../nebula/src/call/builder/cast.rs#call::Cast"));
    assert!(!resolves("docs/README.md", "../nebula/src/call/builder/cast.rs#Cast"));
    assert!(!resolves("docs/README.md", "../nebula/src/call/builder/cast.rs#nodes::Cast"));
    assert!(!resolves("docs/README.md", "../nebula/src/contract/context/mod.rs#context::Context"));
}

#[test]
fn every_page_that_the_code_names_exists() {
    let mut missing = Vec::new();
    for file in [".rs", ".toml", ".yaml"].iter().flat_map(|ending| files("", ending)) {
        let text = read(&file);
        for (at, _) in text.match_indices("docs/") {
            let is_end = |c: char| !c.is_alphanumeric() && !"/-.".contains(c);
            let path = text[at..].split(is_end).next().unwrap().trim_end_matches('.');
            if path.ends_with(".md")
                && !text[..at].ends_with("tests/")
                && !workspace().join(path).exists()
            {
                missing.push(format!("{file}: {path}"));
            }
        }
    }
    assert!(missing.is_empty(), "missing pages: {missing:#?}");
}
