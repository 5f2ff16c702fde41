//! Log targets are public API, because users' filters refer to them.

use std::collections::BTreeSet;

use crate::page::{files, read};

pub(crate) const CRATES: [&str; 10] = [
    "macula",
    "nebula",
    "nebula/codec",
    "nebula/schema",
    "nebula/util",
    "extensions/cli",
    "extensions/federation",
    "extensions/gateway",
    "extensions/jobs",
    "extensions/voter",
];
const LEVELS: [&str; 5] = ["trace", "debug", "info", "warn", "error"];

/// The target of each event and span in a source file; `None` where it defaults to the module path.
fn targets(source: &str) -> Vec<Option<&str>> {
    fn literal(text: &str) -> Option<&str> {
        text.trim_start().strip_prefix('"')?.split('"').next()
    }
    let constant = source.split_once("const TARGET: &str =").and_then(|(_, rest)| literal(rest));
    let invocations = source.match_indices("!(").filter(|(at, _)| {
        let path =
            source[..*at].rsplit(|c: char| !c.is_alphanumeric() && !"_:$".contains(c)).next();
        let path = path.unwrap_or_default();
        path.starts_with("tracing::") || LEVELS.contains(&path.trim_end_matches("_span"))
    });
    let target = |(at, _)| {
        let value: &str = source[at + 2..].trim_start().strip_prefix("target:")?;
        if value.trim_start().starts_with("TARGET") { constant } else { literal(value) }
    };
    invocations.map(target).collect()
}

#[test]
fn every_event_names_a_pinned_target_and_every_pinned_target_is_used() {
    let mut used = BTreeSet::new();
    for file in CRATES.iter().flat_map(|name| files(&format!("{name}/src"), ".rs")) {
        for target in targets(&read(&file)) {
            let target = target.unwrap_or_else(|| panic!("{file}: an event lacks `target: \"…\"`"));
            used.insert(target.to_owned());
        }
    }
    let list = read("nebula/tests/docs/log-targets.txt");
    let pinned = list.lines().filter(|line| !line.starts_with('#')).map(str::to_owned).collect();
    let new = Vec::from_iter(used.difference(&pinned));
    assert!(new.is_empty(), "add {new:?} to nebula/tests/docs/log-targets.txt");
    let lost = Vec::from_iter(pinned.difference(&used));
    assert!(lost.is_empty(), "no event has the listed targets {lost:?} any more");
}

#[test]
fn event_without_a_target_is_found() {
    let source = r#"
        const TARGET: &str = "b";
        tracing::warn!(target: "a", "x"); debug_span!(target: TARGET, "x");
        tracing::info!(%error, "x"); warn!("x"); compile_error!("x");
    "#;
    assert_eq!(targets(source), [Some("a"), Some("b"), None, None]);
}
