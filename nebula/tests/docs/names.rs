//! The options, limits, configuration keys, metrics and features in the documentation match the
//! code.

use std::collections::{BTreeMap, BTreeSet};

use crate::page::{Page, Table, code, files, read};

type Names = BTreeSet<String>;

#[track_caller]
fn assert_same(place: &str, documented: &Names, real: &Names) {
    assert!(!real.is_empty(), "nothing was found in the code for {place}");
    let missing = Vec::from_iter(real.difference(documented));
    let unknown = Vec::from_iter(documented.difference(real));
    assert!(
        missing.is_empty() && unknown.is_empty(),
        "{place} is missing {missing:?}, and lists {unknown:?}, which are not in the code"
    );
}

fn between<'a>(text: &'a str, from: &str, to: &str) -> &'a str {
    let (_, rest) = text.split_once(from).unwrap_or_else(|| panic!("`{from}` not found"));
    rest.split(to).next().unwrap()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}

/// Returns the first word of each code span in the cells: `name` for `name = "users"`. Values in
/// parentheses after a name are skipped.
fn names<'a>(cells: impl IntoIterator<Item = &'a str>) -> Names {
    let parts = cells.into_iter().flat_map(|cell| cell.split(['(', ')']).step_by(2));
    parts.flat_map(code).filter_map(|piece| words(piece).next()).map(str::to_owned).collect()
}

fn first_column(table: &Table) -> Names {
    names(table.rows.iter().map(|row| row[0].as_str()))
}

/// The first table that has `title` in its heading or in its first header.
fn table(page: &Page, title: &str) -> Table {
    let is_it = |table: &Table| table.heading.contains(title) || table.header[0].contains(title);
    page.tables().into_iter().find(is_it).unwrap_or_else(|| panic!("no table found for {title}"))
}

/// Returns the options that a macro's error messages list, read from these constants in its source
/// file.
fn options(file: &str, constants: &[&str]) -> Names {
    let source = read(&format!("macula-macros/src/{file}"));
    let lists =
        constants.iter().map(|name| between(&source, &format!("const {name}: &str ="), ";"));
    lists.flat_map(words).map(str::to_owned).collect()
}

/// For each macro: the name of its proc-macro function, its guide page, the title of its table on
/// that page, and its options.
fn macros() -> [(&'static str, &'static str, &'static str, Names); 4] {
    let of_status =
        options("status/attribute.rs", &["VARIANT_OPTIONS", "FIELD_OPTIONS", "TYPE_OPTIONS"]);
    [
        (
            "service",
            "guide/services.md",
            "`#[service]`",
            options("service/model.rs", &["SERVICE_OPTIONS"]),
        ),
        ("api", "guide/services.md", "`#[api]`", options("service/model.rs", &["API_OPTIONS"])),
        ("event", "features/events.md", "`#[event", options("event.rs", &["OPTIONS"])),
        ("into_status", "reference/status-codes.md", "`#[status", of_status),
    ]
}

#[test]
fn guide_has_the_options_of_the_macros() {
    for (function, page, title, mut options) in macros() {
        let table = table(&Page::read(&format!("docs/{page}")), title);
        // The guide documents `crate` only once.
        options.retain(|option| option != "crate" || function == "service");
        assert_same(&format!("{title} in {page}"), &first_column(&table), &options);
    }
}

#[test]
fn documentation_of_each_macro_has_its_options() {
    let source = read("macula-macros/src/lib.rs");
    for (function, _, _, options) in macros() {
        let (before, _) = source.split_once(&format!("pub fn {function}(")).unwrap();
        let (_, list) = before.rsplit_once("/// # Options").unwrap();
        let items = list.lines().filter_map(|line| line.strip_prefix("/// - ")?.split(':').next());
        assert_same(function, &names(items), &options);
    }
}

/// The fields of `Limits` with their defaults, written as in the manual but without spaces.
fn default_limits() -> BTreeMap<String, String> {
    let text = format!("{:?}", nebula::Limits::default());
    let fields = between(&text, "{ ", " }").split(", ").filter_map(|field| field.split_once(": "));
    let written = |value: &str| match value.parse::<usize>() {
        Ok(bytes) if bytes % (1 << 20) == 0 => format!("{}MiB", bytes >> 20),
        _ if value == "0ns" => "0s".to_owned(),
        _ => value.to_owned(),
    };
    fields.map(|(name, value)| (name.to_owned(), written(value))).collect()
}

#[test]
fn guide_has_the_fields_and_defaults_of_limits() {
    let table = table(&Page::read("docs/reference/limits.md"), "field of `Limits`");
    let rows = table.column("field").into_iter().zip(table.column("default"));
    let documented = rows.map(|(field, value)| (field.replace('`', ""), value.replace(' ', "")));
    assert_eq!(BTreeMap::from_iter(documented), default_limits());
}

/// Returns the keys that a struct of the configuration file accepts.
fn keys(structure: &str) -> Names {
    let source = read("nebula/src/bootstrap/builder/config.rs");
    let fields = between(&source, &format!("struct {structure} {{"), "}").lines();
    let fields = fields.filter(|line| !line.contains('$'));
    fields.filter_map(|line| Some(line.split_once(": ")?.0.trim().to_owned())).collect()
}

#[test]
fn configuration_has_a_key_for_each_field_of_limits() {
    assert_same("the file", &keys("LimitOverrides"), &default_limits().into_keys().collect());
}

#[test]
fn guide_has_the_keys_of_the_configuration() {
    let tables = Page::read("docs/reference/configuration.md").tables();
    let documented = names(tables.iter().flat_map(|table| table.column("key")));
    assert_same("configuration.md", &documented, &keys("SettingOverrides"));
}

#[test]
fn documentation_of_config_file_has_the_keys_of_the_configuration() {
    let source = read("nebula/src/bootstrap/builder/config.rs");
    let documented = names([between(&source, "the methods of this builder:", "The keys of the")]);
    assert_same("config_file", &documented, &keys("SettingOverrides"));
}

fn metrics() -> Names {
    let files = ["nebula/src", "extensions/voter/src"].map(|folder| files(folder, ".rs")).concat();
    let files = [files, vec!["extensions/jobs/src/metrics.rs".to_owned()]].concat();
    let source = String::from_iter(files.iter().map(|file| read(file)));
    let names = source.split("\"nebula_").skip(1).filter_map(|rest| {
        // A log target has `::` after the name of its crate.
        words(rest).next().filter(|name| !rest[name.len()..].starts_with("::"))
    });
    names.map(|name| format!("nebula_{name}")).collect()
}

#[test]
fn guide_has_the_names_of_the_metrics() {
    let tables = Page::read("docs/reference/metrics.md").tables();
    let names = tables.iter().flat_map(first_column).filter(|name| name.starts_with("nebula_"));
    assert_same("metrics.md", &names.collect(), &metrics());
}

#[test]
fn pages_and_alerts_name_only_metrics_that_exist() {
    let (metrics, crates) =
        (metrics(), ["nebula_federation", "nebula_gateway", "nebula_jobs", "nebula_voter"]);
    let relations = [
        "nebula_jobs_format",
        "nebula_jobs_id_seq",
        "nebula_jobs_paused",
        "nebula_jobs_unique",
        "nebula_leases",
    ];
    let mut pages = files("docs", ".md");
    // The protocol names the SQL functions of the job queue.
    pages.retain(|page| page != "docs/internals/protocol.md");
    for file in [pages, files("deploy", ".yaml")].concat() {
        let text = read(&file);
        for name in words(&text).filter(|word| word.starts_with("nebula_")) {
            let of_histogram = ["_bucket", "_count", "_sum"].map(|end| name.strip_suffix(end));
            let mut names = of_histogram.into_iter().flatten().chain([name]);
            assert!(
                names.any(|it| metrics.contains(it))
                    || crates.contains(&name)
                    || relations.contains(&name),
                "{file}: {name}"
            );
        }
    }
}

#[test]
fn guide_has_the_cargo_features() {
    let manifest = read("nebula/Cargo.toml");
    let lines = between(&manifest, "[features]", "\n[").lines();
    let features = lines.filter_map(|line| Some(line.split_once(" = [")?.0.to_owned()));
    // The page has these in its text.
    let others = ["default", "full", "ring", "aws-lc-rs", "fuzzing"];
    let features = features.filter(|name| !others.contains(&name.as_str())).collect();
    let tables = Page::read("docs/reference/cargo-features.md").tables();
    let cells = tables.iter().flat_map(|table| &table.rows).map(|row| row[0].as_str());
    assert_same("the guide", &cells.flat_map(code).map(str::to_owned).collect(), &features);
}
