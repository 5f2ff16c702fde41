//! Checks that everything which a new user copies has the newest behaviour version.

use nebula::BehaviorVersion;

use crate::page::{files, read};

fn feature() -> String {
    format!("\"behavior-version-{}\"", BehaviorVersion::latest()).replace('.', "-")
}

/// The part of a manifest that applies to programs which depend on the package.
fn without_dev_dependencies(manifest: &str) -> String {
    read(manifest).split("[dev-dependencies]").next().unwrap().to_owned()
}

#[test]
fn first_dependency_line_of_each_entry_point_has_the_newest_feature() {
    for page in ["README.md", "nebula-rpc/src/lib.rs", "docs/reference/cargo-features.md"] {
        let text = read(page);
        let line = text.lines().find(|line| line.contains("nebula-rpc = {")).unwrap();
        assert!(line.contains(&feature()), "{page}: {line}");
    }
}

#[test]
fn each_example_has_the_newest_version_in_its_manifest_or_on_each_builder() {
    let in_code = format!(".behavior_version({:?})", BehaviorVersion::latest());
    let manifests = files("examples", "Cargo.toml");
    let mut checked = 0;
    for file in files("examples", ".rs").iter().filter(|file| !file.contains("/tests/")) {
        let source = read(file);
        let builders = source.matches("Node::builder(").count();
        let packages =
            manifests.iter().filter(|it| file.starts_with(it.trim_end_matches("Cargo.toml")));
        let manifest = packages.max_by_key(|it| it.len()).unwrap();
        let has_feature = without_dev_dependencies(manifest).contains(&feature());
        assert!(has_feature || source.matches(&in_code).count() == builders, "{file}");
        checked += builders;
    }
    assert!(checked > 30, "{checked}");
}

#[test]
fn images_and_deployment_files_name_no_older_version() {
    let newest = format!("NEBULA_DEFAULTS={}", BehaviorVersion::latest());
    for file in [files("deploy", ""), files("examples", "Dockerfile")].concat() {
        let text = read(&file);
        let settings = text.lines().filter(|line| !line.trim_start().starts_with('#'));
        for line in settings.filter(|line| line.contains("NEBULA_DEFAULTS")) {
            assert!(line.contains(&newest), "{file}: {line}");
        }
    }
}

#[test]
fn no_library_enables_a_version() {
    let products =
        ["cli", "federation", "gateway", "jobs", "voter"].map(|it| format!("nebula-{it}"));
    // The programs in `tests/released` depend on the first two.
    let examples = ["examples", "examples/quickstart", "examples/first-service/shop-api"];
    for folder in products.iter().map(String::as_str).chain(examples) {
        let manifest = without_dev_dependencies(&format!("{folder}/Cargo.toml"));
        assert!(!manifest.contains("behavior-version"), "{folder}");
    }
}
