//! Each ignored test gives a reason, and some test tier runs it.

use crate::page::{files, read};

/// The nightly tier runs all three kinds. CI runs the `needs` tests, and the `slow` tests that are
/// not simulations.
const REASONS: [&str; 3] = [" = \"needs ", " = \"slow", " = \"nightly"];

#[test]
fn every_ignored_test_gives_its_reason() {
    let mut count = 0;
    for file in &files("", ".rs") {
        let source = read(file);
        for reason in source.lines().filter_map(|line| line.trim().strip_prefix("#[ignore")) {
            count += 1;
            let is_known = REASONS.iter().any(|known| reason.starts_with(known));
            assert!(is_known, "{file}: the reason must start with `needs`, `slow` or `nightly`");
        }
    }
    assert!(count > 30, "only {count} ignored tests were found");
}
