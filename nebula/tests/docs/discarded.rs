//! Product code drops a result only with `discard`, which takes a reason.

use crate::log_targets::CRATES;
use crate::page::{files, read};

#[test]
fn each_crate_has_the_lints_and_does_not_bypass_them() {
    for name in CRATES {
        let root = if name == "extensions/cli" { "main" } else { "lib" };
        let root = read(&format!("{name}/src/{root}.rs"));
        assert!(root.contains("clippy::let_underscore_must_use"), "{name} lacks the lints");
        for file in files(&format!("{name}/src"), ".rs").iter().filter(|it| !it.contains("test")) {
            let source = read(file);
            let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap();
            // In `select!`, the same text starts a branch.
            let is_bypass = |it: &&str| it.starts_with("_ = ") && !it.contains("=>");
            let bypass = product.lines().map(str::trim).find(is_bypass);
            assert_eq!(bypass, None, "{file}: use `.discard(reason)`");
        }
    }
}
