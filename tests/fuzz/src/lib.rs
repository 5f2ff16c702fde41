//! Helpers shared by the fuzz targets.

use nebula::__fuzz::Target;

/// Runs the target of this name.
///
/// # Panics
///
/// Panics if no target has this name, or if the target finds a bug.
pub fn run(targets: &[Target], name: &str, bytes: &[u8]) {
    let target = targets.iter().find(|target| target.name == name);
    (target.expect("unknown fuzz target").run)(bytes);
}
