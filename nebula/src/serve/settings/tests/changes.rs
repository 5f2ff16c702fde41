//! Layers, sections, plans and watchers.

use futures_util::FutureExt as _;

use super::*;

/// CFG-1, CFG-2: the service and its plugins have separate sections in one set of start values.
#[test]
fn start_values_override_code_defaults() {
    let cell = cell([start("decimals = 2\n[plugins.limit]\nper_second = 7")]);
    assert_eq!(*store(&cell), Store { decimals: 2, ..Store::default() });
    assert_eq!(limit(&cell), 7);
    assert_eq!(cell.get::<Limit>(&SectionId::Service), None);
    assert_eq!(cell.get::<Limit>(&plugin("other")), None);
}

/// CFG-5: code < file < environment < start < run time.
#[test]
fn later_config_layers_override_earlier_ones() {
    let cell = cell([]);
    let layers = [
        file("decimals = 1"),
        sources("decimals = 1", &[("U__DECIMALS", "2")]),
        start("decimals = 3"),
        update("decimals = 4"),
    ];
    for (layer, expected) in layers.into_iter().zip(1..) {
        apply(&cell, layer).unwrap();
        assert_eq!(store(&cell).decimals, expected);
    }
    apply(&cell, ConfigChange::Reset).unwrap();
    assert_eq!(store(&cell).decimals, 3);
}

/// CFG-10
#[test]
fn reserved_top_level_keys_are_rejected_in_each_layer() {
    for key in ["class", "name", "paused", "silent", "version"] {
        let text = format!("label = 'a'\n{key} = 'x'");
        let name = format!("U__{}", key.to_uppercase());
        for (layer, origin) in [
            (file(&text), "the file `u.toml`, line 2"),
            (variable(&name, "x"), &format!("the environment ({name})")),
            (start(&text), "the startup values, line 2"),
            (update(&text), "a runtime update, line 2"),
        ] {
            let expected =
                format!("reserved key `{key}` in {origin}: this setting can only be set");
            assert_error(try_cell([layer]), &expected);
        }
    }
    assert_error(try_cell([start("plugins = ['limit']")]), "expected one section per plugin");
    assert_error(try_cell([start("plugins.limit = 5")]), "expected a table, found 5");
}

#[test]
fn service_config_cannot_have_reserved_fields() {
    for key in ["class", "name", "paused", "plugins", "silent", "version"] {
        let defaults = toml::Table::from_iter([(key.to_owned(), 1.into())]);
        let expected = format!("reserved key `{key}` in the code defaults");
        assert_error(merged(defaults.clone(), []), &expected);
        cell([ConfigChange::Schema(plugin("free"), Some(Schema::new(defaults)))]);
    }
}

/// CFG-11
#[test]
fn plan_changes_only_sections_with_other_values() {
    let cell = cell([]);
    for (text, expected) in [
        ("decimals = 1", [true, false]),
        ("plugins.limit.per_second = 1", [false, true]),
        ("decimals = 1\nplugins.limit.per_second = 1", [true, true]),
        ("decimals = 0\nplugins.limit.per_second = 100", [false, false]),
        ("", [false, false]),
    ] {
        let plan = cell.plan(vec![update(text)]).unwrap();
        assert_eq!([SectionId::Service, plugin("limit")].map(|id| plan.changes(&id)), expected);
    }
    assert_eq!((store(&cell).decimals, limit(&cell)), (0, 100));
}

/// CFG-13
#[tokio::test]
async fn committed_change_can_be_rolled_back() {
    let cell = cell([start("decimals = 3")]);
    let before = store(&cell);
    let mut watched = cell.watch::<Store>(&SectionId::Service).unwrap();
    let plan = apply(&cell, update("decimals = 4")).unwrap();
    assert_eq!(watched.changed().await.unwrap().decimals, 4);

    cell.roll_back(&plan);
    assert!(Arc::ptr_eq(&before, &store(&cell)));
    assert_eq!(watched.changed().await.unwrap().decimals, 3);
    apply(&cell, update("label = 'x'")).unwrap();
    assert_eq!(store(&cell).decimals, 3);
}

/// CFG-14
#[tokio::test]
async fn watched_config_returns_the_latest_change() {
    let cell = cell([]);
    let mut watched = cell.watch::<Store>(&SectionId::Service).unwrap();
    assert!(cell.watch::<Limit>(&SectionId::Service).is_none());
    let change = async { apply(&cell, update("decimals = 4")).unwrap() };
    let (seen, _) = tokio::join!(biased; watched.changed(), change);
    assert_eq!(seen.unwrap().decimals, 4);

    // Changes of other sections, and updates with equal values, are not reported.
    apply(&cell, update("plugins.limit.per_second = 1")).unwrap();
    apply(&cell, update("decimals = 4")).unwrap();
    assert!(watched.changed().now_or_never().is_none());

    apply(&cell, update("decimals = 5")).unwrap();
    apply(&cell, update("decimals = 6")).unwrap();
    cell.close();
    let mut other = watched.clone();
    assert_eq!(watched.current().decimals, 6);
    assert_eq!(watched.changed().await.unwrap().decimals, 6);
    assert!(watched.changed().await.is_none());
    assert_eq!(other.changed().await.unwrap().decimals, 6);
}

#[test]
fn plugin_sections_are_added_and_removed_with_the_plugin() {
    let cell = cell([file("plugins.limit.per_second = 5")]);
    let with_values = || ConfigChange::Plugin(plugin("limit"), "per_second = 6".into());
    apply(&cell, with_values()).unwrap();
    apply(&cell, update("plugins.limit.per_second = 7")).unwrap();
    apply(&cell, limit_plugin("limit")).unwrap();
    assert_eq!(limit(&cell), 7, "a replacement keeps the updates");
    apply(&cell, ConfigChange::Reset).unwrap();
    assert_eq!(limit(&cell), 6);

    apply(&cell, update("plugins.limit.per_second = 7")).unwrap();
    apply(&cell, ConfigChange::Schema(plugin("limit"), None)).unwrap();
    assert_eq!(cell.get::<Limit>(&plugin("limit")), None);
    assert_error(apply(&cell, with_values()), "unknown plugin `plugins.limit`");
    apply(&cell, limit_plugin("limit")).unwrap();
    assert_eq!(limit(&cell), 5, "only the file applies again");
}

#[test]
fn only_environment_variables_match_plugin_names_in_any_case() {
    let cell = cell([limit_plugin("Rate"), variable("U__PLUGINS__RATE__PER_SECOND", "7")]);
    assert_eq!(cell.get::<Limit>(&plugin("Rate")).unwrap().per_second, 7);
    assert_error(apply(&cell, file("plugins.rate.per_second = 7")), "did you mean `Rate`?");
}

#[test]
fn values_for_an_unknown_plugin_are_rejected_in_every_layer() {
    let cell = cell([]);
    assert_error(apply(&cell, variable("U__PLUGINS__LIMITS__A", "7")), "did you mean `limit`?");
    for layer in [file, start, update] {
        let result = apply(&cell, layer("decimals = 3\nplugins.limits = {}"));
        assert_error(result, "did you mean `limit`? (plugins: `limit`)");
        assert_eq!(store(&cell).decimals, 0);
    }
}

#[test]
fn runtime_updates_together_have_at_most_10000_values() {
    let cell = ConfigCell::new(vec![service(Schema::new(toml::Table::new()))]).unwrap();
    let list = |key| update(&format!("{key} = [{}]", "1,".repeat(3_000)));
    for key in ["a", "b", "c", "a"] {
        apply(&cell, list(key)).unwrap();
    }
    assert_error(
        apply(&cell, list("d")),
        "too many values in a runtime update: the limit is 10000",
    );
    apply(&cell, ConfigChange::Reset).unwrap();
    apply(&cell, list("d")).unwrap();
}
