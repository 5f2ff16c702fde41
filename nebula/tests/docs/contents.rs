//! Each page of the manual is discoverable, and its code samples are compiled.

use std::collections::BTreeSet;

use crate::page::{Page, files, read};

/// Common search terms, with the page that answers them.
const QUESTIONS: [(&str, &[&str]); 15] = [
    ("README.md", &["cargo add", "git url"]),
    ("docs/tutorial/first-service.md", &["share a trait", "two crates"]),
    ("docs/tutorial/first-service.md", &["sqlx", "postgres", "pool"]),
    ("docs/tutorial/first-service.md", &["axum", "one process", "graceful shutdown"]),
    ("docs/operations/deployment.md", &["kubernetes", "statefulset", "voters"]),
    ("docs/features/locks.md", &["cron job", "one node", "leader election"]),
    ("docs/features/gateway.md", &["websocket"]),
    ("docs/features/gateway.md", &["jwt", "who is the user"]),
    ("SECURITY.md", &["mtls", "certificates"]),
    ("docs/operations/deployment.md", &["rotate the secret"]),
    ("docs/features/events.md", &["durable queue", "at least once"]),
    ("docs/operations/deployment.md", &["macos"]),
    ("docs/operations/deployment.md", &["graceful shutdown", "health check"]),
    ("docs/reference/limits.md", &["message too large"]),
    ("docs/guide/errors.md", &["no node serves it"]),
];

#[test]
fn each_page_has_the_terms_that_people_search_for() {
    let mut missing = Vec::new();
    for (page, words) in QUESTIONS {
        let found = read(page).replace('\n', " ").to_lowercase();
        let absent = words.iter().filter(|word| !found.contains(**word));
        missing.extend(absent.map(|word| format!("{page}: {word}")));
    }
    assert!(missing.is_empty(), "missing words: {missing:#?}");
}

/// The pages in `docs`, and those in the root of the repository.
fn manual() -> Vec<String> {
    let mut pages = files("", ".md");
    pages.retain(|page| page.starts_with("docs/") || !page.contains('/'));
    pages.retain(|page| page != "docs/SUMMARY.md");
    assert!(pages.len() > 20, "{pages:?}");
    pages
}

#[test]
fn every_page_is_in_the_table_of_contents() {
    let contents = Page::read("docs/README.md");
    for page in manual().iter().filter(|page| *page != "docs/README.md") {
        let link = page.strip_prefix("docs/").map_or(format!("../{page}"), str::to_owned);
        assert!(contents.links().any(|known| known == link), "docs/README.md lacks {page}");
    }
}

#[test]
fn every_page_is_in_the_sidebar_of_the_site() {
    let sidebar = Page::read("docs/SUMMARY.md");
    for page in manual().iter().filter_map(|page| page.strip_prefix("docs/")) {
        assert!(sidebar.links().any(|link| link == page), "docs/SUMMARY.md lacks {page}");
    }
}

/// `nebula::guide` has a module for each file name.
#[test]
fn file_names_are_unique() {
    let mut names = BTreeSet::new();
    for page in files("docs", ".md") {
        assert!(names.insert(page.rsplit('/').next().unwrap().to_owned()), "rename {page}");
    }
}

#[test]
fn every_page_with_rust_samples_is_compiled() {
    let crates = [
        "nebula",
        "extensions/federation",
        "extensions/gateway",
        "extensions/jobs",
        "extensions/voter",
    ];
    let sources = crates.map(|name| read(&format!("{name}/src/lib.rs"))).concat();
    // `examples/tutorial` and `.ci/first-service` build programs, and compare them with the samples
    // of the tutorial. The sample in `from-tonic.md` needs tonic, which is not a dependency.
    let is_exempt =
        |page: &str| page.starts_with("docs/tutorial/") || page.ends_with("/from-tonic.md");
    for page in manual().iter().filter(|page| !is_exempt(page)) {
        let kinds = Page::read(page).sample_kinds;
        let has_rust = kinds.iter().any(|kind| kind.starts_with("rust"));
        let is_compiled = sources.contains(&format!("../../{page}\")]"));
        assert!(is_compiled || !has_rust, "no lib.rs includes {page}");
        assert!(!kinds.iter().any(|kind| kind.contains("ignore")), "{page} ignores a sample");
    }
}

/// Only rustdoc hides such lines; a code host shows them.
#[test]
fn no_sample_has_hidden_lines() {
    let is_hidden = |line: &String| line.split_whitespace().next() == Some("#");
    assert!(Page::parse("```rust\n# use std::fs;\n```").rust_lines.iter().any(is_hidden));

    for page in files("", ".md") {
        assert_eq!(Page::read(&page).rust_lines.into_iter().find(is_hidden), None, "{page}");
    }
}
