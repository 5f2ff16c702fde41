//! Each page of the manual is discoverable, and its code samples are compiled.

use crate::page::{Page, files, read};

/// Common search terms, with the page that answers them.
const QUESTIONS: [(&str, &[&str]); 15] = [
    ("README.md", &["cargo add", "git url"]),
    ("docs/first-service.md", &["share a trait", "two crates"]),
    ("docs/first-service.md", &["sqlx", "postgres", "pool"]),
    ("docs/first-service.md", &["axum", "one process", "graceful shutdown"]),
    ("docs/guide/deployment.md", &["kubernetes", "statefulset", "voters"]),
    ("docs/guide/locks.md", &["cron job", "one node", "leader election"]),
    ("docs/guide/gateway.md", &["websocket"]),
    ("docs/guide/gateway.md", &["jwt", "who is the user"]),
    ("SECURITY.md", &["mtls", "certificates"]),
    ("docs/guide/deployment.md", &["rotate the secret"]),
    ("docs/guide/events.md", &["durable queue", "at least once"]),
    ("docs/guide/deployment.md", &["macos"]),
    ("docs/guide/deployment.md", &["graceful shutdown", "health check"]),
    ("docs/guide/limits.md", &["message too large"]),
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
fn every_page_with_rust_samples_is_compiled() {
    let crates = ["nebula", "nebula-federation", "nebula-gateway", "nebula-jobs", "nebula-voter"];
    let sources = crates.map(|name| read(&format!("{name}/src/lib.rs"))).concat();
    // `.ci/first-service` builds a project and compares it with the samples in `first-service.md`.
    // The sample in `from-tonic.md` is not compiled, because it needs tonic, which is not a
    // dependency.
    let exempt = ["docs/first-service.md", "docs/from-tonic.md"];
    for page in manual().iter().filter(|page| !exempt.contains(&page.as_str())) {
        let kinds = Page::read(page).sample_kinds;
        let has_rust = kinds.iter().any(|kind| kind.starts_with("rust"));
        let is_compiled = sources.contains(&format!("include_str!(\"../../{page}\")"));
        assert!(is_compiled || !has_rust, "no lib.rs includes {page}");
        assert!(!kinds.iter().any(|kind| kind.contains("ignore")), "{page} ignores a sample");
    }
}
