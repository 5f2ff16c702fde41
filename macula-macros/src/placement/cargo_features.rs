//! The Cargo features of the crate that is being compiled, which are the roles of a build.
//!
//! A role that is not a feature would silently exclude code from every build, since rustc only
//! warns. The names are therefore checked against the `Cargo.toml` of the crate. Cargo recompiles
//! the crate when its features change. Without such a file (in another build system), every name is
//! accepted.

use std::collections::BTreeSet;
use std::path::Path;

use macula_selector::suggestion;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// The names of the features, or `None` if they are unknown.
pub(crate) struct CargoFeatures(Option<BTreeSet<String>>);

impl CargoFeatures {
    /// The features of the crate that is being compiled.
    pub(crate) fn from_current_crate() -> Self {
        let read = || {
            let folder = std::env::var_os("CARGO_MANIFEST_DIR")?;
            Self::parse_manifest(
                &std::fs::read_to_string(Path::new(&folder).join("Cargo.toml")).ok()?,
            )
        };
        Self(read())
    }

    /// Creates a list of features.
    #[cfg(test)]
    pub(crate) fn named<const N: usize>(names: [&str; N]) -> Self {
        Self(Some(names.map(str::to_owned).into()))
    }

    /// Returns why `name` is not a valid role, or `None` if it is valid.
    pub(crate) fn role_error(&self, name: &str) -> Option<String> {
        if !is_valid_feature_name(name) {
            return Some(format!(
                "invalid role `{name}`: a role is a Cargo feature, so its name may contain only \
                 letters, digits, `-`, `_`, `+` and `.`"
            ));
        }
        if name == "default" {
            return Some(
                "invalid role `default`: this name is reserved for Cargo's list of default \
                 features"
                    .to_owned(),
            );
        }
        let known = self.0.as_ref().filter(|known| !known.contains(name))?;
        let known: Vec<_> = known.iter().filter(|name| *name != "default").cloned().collect();
        let hint = suggestion(name, "features", &known).replace("none are configured", "none");
        Some(format!(
            "unknown feature `{name}`{hint}; a role must be a Cargo feature of this crate: add \
             `{name} = []` under `[features]` in `Cargo.toml`, and list it in `default`"
        ))
    }

    /// The features in a `Cargo.toml`, including optional dependencies that are features.
    fn parse_manifest(manifest: &str) -> Option<BTreeSet<String>> {
        let document = DeTable::parse(manifest).ok()?;
        let document = document.get_ref();
        let mut names = BTreeSet::new();
        let mut explicit_deps = BTreeSet::new();
        for (feature, enables) in entries(document, "features") {
            names.insert(feature.to_owned());
            let enables = enables.as_array().into_iter().flatten();
            let enables = enables.filter_map(|entry| entry.get_ref().as_str());
            // A dependency referenced with `dep:` has no implicit feature.
            explicit_deps
                .extend(enables.filter_map(|entry| entry.strip_prefix("dep:")).map(str::to_owned));
        }
        let targets = entries(document, "target").filter_map(|(_, target)| target.as_table());
        for table in std::iter::once(document).chain(targets) {
            for kind in ["dependencies", "build-dependencies"] {
                let optional = entries(table, kind).filter(|(_, dependency)| {
                    let optional = dependency.get("optional");
                    optional.and_then(|optional| optional.get_ref().as_bool()) == Some(true)
                });
                names.extend(
                    optional
                        .map(|(name, _)| name.to_owned())
                        .filter(|name| !explicit_deps.contains(name)),
                );
            }
        }
        Some(names)
    }
}

fn entries<'a>(
    table: &'a DeTable<'a>,
    key: &'a str,
) -> impl Iterator<Item = (&'a str, &'a DeValue<'a>)> {
    let matching = table.iter().filter(move |(name, _)| name.get_ref() == key);
    let table = matching.filter_map(|(_, value)| value.get_ref().as_table());
    table.flatten().map(|(name, value)| (name.get_ref().as_ref(), Spanned::get_ref(value)))
}

fn is_valid_feature_name(name: &str) -> bool {
    name.chars().all(|c| c.is_alphanumeric() || "-_+.".contains(c))
        && name.starts_with(|c: char| c.is_alphanumeric() || c == '_')
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = r#"
        [package]
        name = "shop"
        [features]
        default = ["db", "web-1"]
        db = ["dep:sqlite"]
        web-1 = ["http"]
        [dependencies]
        sqlite = { version = "1", optional = true }
        http = { version = "1", optional = true }
        serde = "1"
        [target.'cfg(unix)'.dependencies]
        nix = { workspace = true, optional = true }
        tokio = { version = "1", optional = false }
    "#;

    fn features() -> CargoFeatures {
        CargoFeatures(CargoFeatures::parse_manifest(MANIFEST))
    }

    #[test]
    fn features_and_optional_dependencies_are_known() {
        let known: Vec<_> = features().0.unwrap().into_iter().collect();
        assert_eq!(known, ["db", "default", "http", "nix", "web-1"]);
        assert!(CargoFeatures::parse_manifest("[package").is_none());
        assert_eq!(features().role_error("db"), None);
        assert_eq!(CargoFeatures(None).role_error("anything"), None);
        for features in [features(), CargoFeatures(None)] {
            assert!(features.role_error("default").unwrap().starts_with("invalid role `default`"));
        }
    }

    #[test]
    fn errors_suggest_a_fix() {
        let error = features().role_error("dbb").unwrap();
        assert!(
            error
                .starts_with("unknown feature `dbb`, did you mean `db`? (features: `db`, `http`, ")
        );
        assert!(error.contains("add `dbb = []` under `[features]`"), "{error}");
        let none = CargoFeatures(CargoFeatures::parse_manifest("")).role_error("db").unwrap();
        assert!(none.starts_with("unknown feature `db` (features: none); "), "{none}");
        for name in ["a b", "", "-a", "a/b", "a@h"] {
            assert!(
                CargoFeatures(None).role_error(name).unwrap().contains("its name may contain only"),
                "{name}"
            );
        }
    }

    #[test]
    fn this_crate_has_no_features() {
        assert!(CargoFeatures::from_current_crate().role_error("db").is_some());
    }
}
