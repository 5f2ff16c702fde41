//! Tests the configuration guarantees. `CFG-n` refers to a case in the conformance list.

use super::*;
use crate::logic::parse::parse_text;
use crate::logic::reader::UnusedKey;
use crate::logic::section::CustomMergeFn;

/// CFG-1, CFG-2: the service and its plugins have separate sections in one set of start values.
#[test]
fn start_values_override_code_defaults() {
    let cell = cell(vec![start("decimals = 2\n[plugins.limit]\nper_second = 7")]);
    assert_eq!(*store(&cell), Store { decimals: 2, ..Store::default() });
    assert_eq!(limit(&cell), 7);
    assert_eq!(cell.get::<Limit>(&SectionId::Service), None);
    assert_eq!(cell.get::<Limit>(&plugin("other")), None);
    assert_eq!(cell.table(&plugin("limit")).unwrap()["per_second"].as_integer(), Some(7));
}

/// CFG-5: code < file < environment < start < run time.
#[test]
fn later_config_layers_override_earlier_ones() {
    let all = [
        file("decimals = 1"),
        environment(&[("USERS__DECIMALS", "2")]),
        start("decimals = 3"),
        runtime("decimals = 4"),
    ];
    let cell = cell(vec![]);
    assert_eq!(store(&cell).decimals, 0);
    for (layer, expected) in all.into_iter().zip(1..) {
        change(&cell, vec![layer]).unwrap();
        assert_eq!(store(&cell).decimals, expected);
    }
    // A change of a lower layer does not override higher layers.
    for below in [file("decimals = 9"), start("decimals = 8"), environment(&[])] {
        assert_eq!(change(&cell, vec![below]).unwrap(), []);
        assert_eq!(store(&cell).decimals, 4);
    }
    change(&cell, vec![ConfigChange::Reset]).unwrap();
    assert_eq!(store(&cell).decimals, 8);
    change(&cell, vec![start("")]).unwrap();
    assert_eq!(store(&cell).decimals, 9);
}

/// CFG-6: the default merge is deep.
#[test]
fn tables_are_merged_and_arrays_replaced() {
    let merged = |base: &str, over: &str| {
        let origin = Origin::in_layer(Layer::Start);
        let node = |text: &str| parse_text(text, &|_| origin.clone()).unwrap();
        let mut all = node(base);
        all.merge(node(over));
        all.to_table()
    };
    let table = |text: &str| text.parse::<toml::Table>().unwrap();
    for (base, over, expected) in [
        ("x = 1\ny.z = 1", "y.w = 2", "x = 1\ny = { z = 1, w = 2 }"),
        ("a = [1, 2]", "a = [3]", "a = [3]"),
        ("a = [{ b = 1 }]", "a = [{ c = 1 }]", "a = [{ c = 1 }]"),
        ("a.b.c.d = 1", "a.b.c.e = 2", "a.b.c = { d = 1, e = 2 }"),
        ("a = 1", "a.b = 1", "a.b = 1"),
        ("a.b = 1", "a = 1", "a = 1"),
        ("a = 1", "", "a = 1"),
    ] {
        assert_eq!(merged(base, over), table(expected), "{base} / {over}");
    }
}

/// A table that replaced another value at run time is not merged with lower layers.
#[test]
fn table_that_replaced_a_scalar_at_run_time_is_not_merged_with_lower_layers() {
    let (part, texts) = (plugin("free"), ["a = 1", "a = {}", "a.c = 1"]);
    let code: toml::Table = "a.b = 1".parse().unwrap();
    let sections = BTreeMap::from([(part.clone(), section(&part, code))]);
    let cell = ConfigCell::new(vec![ConfigChange::Sections(sections)]).unwrap();
    for text in texts {
        change(&cell, vec![runtime(&format!("plugins.free.{text}"))]).unwrap();
    }
    assert_eq!(cell.table(&part), Some("a.c = 1".parse().unwrap()));
}

/// The section of a plugin with a custom merge, which adds `plus` to `sum`.
fn adding() -> SectionDefinitions {
    let part = plugin("sum");
    let merge: CustomMergeFn = Arc::new(|current, update| {
        if update.contains_key("refused") {
            return Err("not today".to_owned());
        }
        let Some(plus) = update.get("plus").and_then(toml::Value::as_integer) else {
            return Ok(None);
        };
        let mut merged = current.clone();
        let sum = merged["sum"].as_integer().unwrap() + plus;
        merged.insert("sum".into(), sum.into());
        Ok(Some(merged))
    });
    let section = section(&part, toml::Table::from_iter([("sum".to_owned(), 1.into())]));
    BTreeMap::from([(part, section.with_merge(merge))])
}

fn sum(cell: &ConfigCell) -> i64 {
    cell.table(&plugin("sum")).unwrap()["sum"].as_integer().unwrap()
}

/// CFG-8: a custom merge runs once for each layer, and at run time once for each update. Its result
/// is not merged again, so it does not contain `plus`.
#[test]
fn custom_merge_runs_once_for_each_layer_and_runtime_update() {
    let cell = ConfigCell::new(vec![
        ConfigChange::Sections(adding()),
        file("plugins.sum.plus = 10"),
        start("plugins.sum.plus = 100"),
    ])
    .unwrap();
    assert_eq!(sum(&cell), 111);
    assert_eq!(cell.table(&plugin("sum")).unwrap().len(), 1);
    change(&cell, vec![runtime("plugins.sum.plus = 1000")]).unwrap();
    change(&cell, vec![runtime("plugins.sum.plus = 1000")]).unwrap();
    assert_eq!(sum(&cell), 2111);
    // Change a layer below the runtime updates.
    change(&cell, vec![file("plugins.sum.plus = 20")]).unwrap();
    assert_eq!(sum(&cell), 2121);
    change(&cell, vec![runtime("plugins.sum.sum = 5")]).unwrap();
    assert_eq!(sum(&cell), 5);
    change(&cell, vec![runtime("plugins.sum.plus = 1")]).unwrap();
    assert_eq!(sum(&cell), 6);
    change(&cell, vec![ConfigChange::Reset]).unwrap();
    assert_eq!(sum(&cell), 121);
}

/// Updates that have been compacted still apply until a reset.
#[test]
fn custom_merge_accepts_any_number_of_updates() {
    let cell = ConfigCell::new(vec![ConfigChange::Sections(adding())]).unwrap();
    let note: String = (0..300).map(|key| format!("plugins.sum.k{key} = 1\n")).collect();
    for times in 1..=200 {
        let patch = format!("plugins.sum.plus = 1\n{}", if times > 100 { &note } else { "" });
        change(&cell, vec![runtime(&patch)]).unwrap();
        assert_eq!(sum(&cell), 1 + times);
    }
    // The updates also apply to a section that replaces this one.
    change(&cell, vec![ConfigChange::Sections(adding())]).unwrap();
    assert_eq!(sum(&cell), 201);
    change(&cell, vec![ConfigChange::Reset]).unwrap();
    assert_eq!(sum(&cell), 1);
}

/// CFG-9: the error of a custom merge is returned, and nothing changes.
#[test]
fn update_rejected_by_a_custom_merge_changes_nothing() {
    let cell = ConfigCell::new(vec![ConfigChange::Sections(adding())]).unwrap();
    let refused = change(&cell, vec![runtime("plugins.sum.refused = 1")]).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "the plugin `sum` rejected the values in a runtime update, line 1: not today"
    );
    assert_eq!(sum(&cell), 1);
    change(&cell, vec![runtime("plugins.sum.plus = 1")]).unwrap();
    assert_eq!(sum(&cell), 2);
}

/// CFG-10: reserved keys are rejected by name in each layer.
#[test]
fn reserved_top_level_keys_are_rejected_in_each_layer() {
    for key in ["class", "name", "paused", "silent", "version"] {
        let text = format!("a = 1\n{key} = 'x'");
        let variable = format!("USERS__{}", key.to_uppercase());
        let variables = owned(&[(&variable, "x")]);
        for (refused, place) in [
            (LayerValues::file(Path::new("u.toml"), &text), "in the file `u.toml`, line 2"),
            (LayerValues::start(text.as_str().into()), "in the startup values, line 2"),
            (LayerValues::runtime(text.as_str().into()), "in a runtime update, line 2"),
            (
                LayerValues::environment("USERS", variables),
                &format!("in the environment ({variable})"),
            ),
        ] {
            let refused = refused.err().unwrap();
            assert_eq!(
                refused.to_string(),
                format!(
                    "reserved key `{key}` {place}: this setting can only be set in code, where \
                     the service or node is built"
                )
            );
            assert_eq!(refused.key(), Some(key));
        }
        // In nested tables and in sections of plugins, the key is allowed.
        assert!(LayerValues::start(format!("a.{key} = 1\nplugins.p.{key} = 1").into()).is_ok());
    }
    for (text, expected) in [
        (
            "plugins = ['limit']",
            "invalid value for `plugins` in the startup values, line 1: \
            expected a table with one section per plugin, such as `[plugins.rate_limit]` \
            (plugins themselves are added in code), found an array of length 1",
        ),
        (
            "plugins.limit = 5",
            "invalid value for `plugins.limit` in the startup values, line 1: \
            expected a table with the plugin's settings, found 5",
        ),
    ] {
        let told = LayerValues::start(text.into()).err().unwrap().to_string();
        assert!(told.starts_with(expected), "{told}");
    }
}

/// The configuration type of a service cannot have reserved keys as fields.
#[test]
fn service_config_cannot_have_reserved_fields() {
    for key in ["class", "name", "paused", "plugins", "silent", "version"] {
        let mine = toml::Table::from_iter([(key.to_owned(), 1.into())]);
        let refused =
            SectionDefinition::new(&SectionId::Service, mine.clone(), None).err().unwrap();
        assert_eq!(
            refused.to_string(),
            format!(
                "reserved key `{key}` in the code defaults: the key is reserved for the service \
                 itself, so no layer could set this field; rename the field, or change its \
                 key with `#[serde(rename = \"..\")]`"
            )
        );
        assert_eq!((refused.key(), refused.layer()), (Some(key), Some(Layer::Code)));
        // In the section of a plugin, the key is allowed.
        assert!(SectionDefinition::new(&SectionId::Plugin("limit".into()), mine, None).is_ok());
    }
}

/// CFG-11: the plan lists only the changed sections.
#[test]
fn plan_lists_only_changed_sections() {
    let cell = cell(vec![]);
    let affected = |text: &str| cell.plan(vec![runtime(text)]).unwrap().changed().to_vec();
    assert_eq!(affected("decimals = 1"), [SectionId::Service]);
    assert_eq!(affected("plugins.limit.per_second = 1"), [plugin("limit")]);
    assert_eq!(
        affected("decimals = 1\nplugins.limit.per_second = 1"),
        [SectionId::Service, plugin("limit")]
    );
    // Setting equal values is a no-op.
    assert_eq!(affected("decimals = 0\nplugins.limit.per_second = 100"), []);
    assert_eq!(affected(""), []);

    let planned = cell.plan(vec![runtime("plugins.limit.per_second = 1")]).unwrap();
    let limits = [planned.before.value(&plugin("limit")), planned.after.value(&plugin("limit"))];
    let limits = limits.map(|value| value.unwrap().downcast_ref::<Limit>().unwrap().per_second);
    assert_eq!(limits, [100, 1]);
    assert_eq!(limit(&cell), 100);
    // An unchanged section keeps the same `Arc`.
    let before = store(&cell);
    cell.commit(planned).unwrap();
    assert!(Arc::ptr_eq(&before, &store(&cell)));
}

/// CFG-13: a committed change can be rolled back if a plugin rejects it.
#[tokio::test]
async fn committed_change_can_be_rolled_back() {
    let cell = cell(vec![start("decimals = 3")]);
    let before = store(&cell);
    let mut watched = cell.watch::<Store>(&SectionId::Service).unwrap();
    let committed = cell.commit(cell.plan(vec![runtime("decimals = 4")]).unwrap()).unwrap();
    assert_eq!(watched.changed().await.unwrap().decimals, 4);
    cell.roll_back(committed).unwrap();
    assert!(Arc::ptr_eq(&before, &store(&cell)));
    assert_eq!(watched.changed().await.unwrap().decimals, 3);
    // The update is removed, too.
    change(&cell, vec![runtime("label = 'x'")]).unwrap();
    assert_eq!(store(&cell).decimals, 3);

    let committed = cell.commit(cell.plan(vec![runtime("decimals = 4")]).unwrap()).unwrap();
    change(&cell, vec![runtime("decimals = 5")]).unwrap();
    assert!(matches!(cell.roll_back(committed), Err(ConfigError::Stale)));
    assert_eq!(store(&cell).decimals, 5);
}

/// CFG-14: a watcher sees a change immediately and is woken by it.
#[tokio::test]
async fn watched_config_returns_the_latest_change() {
    let cell = cell(vec![]);
    let mut watched = cell.watch::<Store>(&SectionId::Service).unwrap();
    assert!(cell.watch::<Limit>(&SectionId::Service).is_none());
    assert_eq!(watched.current().decimals, 0);
    change(&cell, vec![runtime("decimals = 4")]).unwrap();
    assert_eq!(watched.current().decimals, 4);
    assert_eq!(watched.changed().await.unwrap().decimals, 4);

    // Changes of other sections, and updates with equal values, do not wake the watcher.
    change(&cell, vec![runtime("plugins.limit.per_second = 1")]).unwrap();
    change(&cell, vec![runtime("decimals = 4")]).unwrap();
    {
        let mut waiting = std::pin::pin!(watched.changed());
        let polled = std::future::poll_fn(|cx| std::task::Poll::Ready(waiting.as_mut().poll(cx)));
        assert!(polled.await.is_pending());
    }
    // After several changes the watcher receives the latest one. Dropping the future lost no change
    // (cancel safety).
    change(&cell, vec![runtime("decimals = 5")]).unwrap();
    change(&cell, vec![runtime("decimals = 6")]).unwrap();
    let mut other = watched.clone();
    assert_eq!(watched.changed().await.unwrap().decimals, 6);
    change(&cell, vec![runtime("decimals = 7")]).unwrap();
    drop(cell);
    assert_eq!(watched.changed().await.unwrap().decimals, 7);
    assert!(watched.changed().await.is_none());
    assert_eq!(watched.current().decimals, 7);
    assert_eq!(other.changed().await.unwrap().decimals, 7);
}

#[tokio::test]
async fn config_change_wakes_a_waiting_watcher() {
    let cell = cell(vec![]);
    let mut watched = cell.watch::<Limit>(&plugin("limit")).unwrap();
    let change = async {
        tokio::task::yield_now().await;
        change(&cell, vec![runtime("plugins.limit.per_second = 5")]).unwrap();
    };
    let (seen, ()) = tokio::join!(watched.changed(), change);
    assert_eq!(seen.unwrap().per_second, 5);
}

/// If two changes are planned from the same state, only the first can be committed.
#[test]
fn stale_plan_is_rejected() {
    let cell = cell(vec![]);
    let (one, two) = (
        cell.plan(vec![runtime("decimals = 1")]).unwrap(),
        cell.plan(vec![runtime("decimals = 2\nplugins.limit.per_second = 2")]).unwrap(),
    );
    cell.commit(one).unwrap();
    assert!(matches!(cell.commit(two), Err(ConfigError::Stale)));
    assert_eq!((store(&cell).decimals, limit(&cell)), (1, 100));
}

#[test]
fn plugin_sections_are_added_and_removed_with_the_plugin() {
    let cell = cell(vec![file("[plugins.limit]\nper_second = 5\n[plugins.sum]\nplus = 1")]);
    change(&cell, vec![runtime("plugins.limit.per_second = 6")]).unwrap();
    let mut with_sum = cell.sections();
    with_sum.extend(adding());
    // File values that predate the plugin apply once it is added.
    assert_eq!(change(&cell, vec![ConfigChange::Sections(with_sum.clone())]).unwrap(), []);
    assert_eq!((sum(&cell), limit(&cell)), (2, 6));

    let mut without_limit = with_sum.clone();
    without_limit.remove(&plugin("limit"));
    change(&cell, vec![ConfigChange::Sections(without_limit)]).unwrap();
    assert_eq!(cell.get::<Limit>(&plugin("limit")), None);
    // After the plugin is re-added, the file's values apply, but earlier runtime updates do not.
    change(&cell, vec![ConfigChange::Sections(with_sum)]).unwrap();
    assert_eq!(limit(&cell), 5);

    // A plugin that is added together with values for it.
    let name = plugin("more");
    let mut more = cell.sections();
    more.insert(name.clone(), section(&name, Limit { per_second: 1 }));
    let layer_values = LayerValues::plugin(&"more".into(), "per_second = 2".into()).unwrap();
    change(&cell, vec![ConfigChange::Sections(more), ConfigChange::Layer(layer_values)]).unwrap();
    assert_eq!(cell.get::<Limit>(&name).unwrap().per_second, 2);
}

/// Names from environment variables are lowercased, so they also match mixed-case plugin names.
#[test]
fn environment_variables_match_plugin_names_in_any_case() {
    let name = plugin("Limit");
    let sections = || BTreeMap::from([(name.clone(), section(&name, Limit { per_second: 1 }))]);
    let variable = || environment(&[("USERS__PLUGINS__LIMIT__PER_SECOND", "7")]);
    let cell = ConfigCell::new(vec![ConfigChange::Sections(sections()), variable()]).unwrap();
    assert_eq!(cell.get::<Limit>(&name).unwrap().per_second, 7);
    assert!(cell.plan(vec![variable()]).unwrap().unused.is_empty());
    // Names in a file are case sensitive.
    let other = file("[plugins.limit]\nper_second = 9");
    let planned = cell.plan(vec![other]).unwrap();
    assert!(planned.unused[0].to_string().starts_with("unused key `plugins.limit`"));
    cell.commit(planned).unwrap();
    assert_eq!(cell.get::<Limit>(&name).unwrap().per_second, 7);
}

/// Values from code for an unknown plugin are rejected. Files and the environment may be shared
/// with other services, so their values are accepted.
#[test]
fn start_and_runtime_values_for_an_unknown_plugin_are_rejected() {
    let cell = cell(vec![file("plugins.limits.per_second = 5")]);
    let shared = vec![environment(&[("USERS__PLUGINS__LIMITS__PER_SECOND", "7")])];
    change(&cell, shared).unwrap();
    for layer in [start, runtime] {
        let refused = change(&cell, vec![layer("decimals = 3\nplugins.limits = {}")]).unwrap_err();
        assert!(matches!(refused, ConfigError::UnknownPlugin { .. }), "{refused:?}");
        assert_eq!(refused.key(), Some("plugins.limits"));
        assert!(
            refused.to_string().ends_with("did you mean `limit`? (plugins: `limit`)"),
            "{refused}"
        );
        assert_eq!((store(&cell).decimals, limit(&cell)), (0, 100));
    }
    // A plugin that is added in the same change is known.
    let limits = plugin("limits");
    let mut both = cell.sections();
    both.insert(limits.clone(), section(&limits, Limit { per_second: 1 }));
    let at_once = vec![runtime("plugins.limits.per_second = 9"), ConfigChange::Sections(both)];
    change(&cell, at_once).unwrap();
    assert_eq!(cell.get::<Limit>(&limits).unwrap().per_second, 9);
}

/// Each unused key is listed once, with a similar known key as a suggestion.
#[test]
fn unused_keys_are_reported_with_suggestions() {
    let cell = cell(vec![file("decimls = 3\n[pool]\nmaxx = 1")]);
    let unused = |changes| {
        let planned = cell.plan(changes).unwrap();
        planned.unused.iter().map(UnusedKey::to_string).collect::<Vec<_>>()
    };
    assert_eq!(unused(vec![runtime("decimals = 1")]), [""; 0]);
    assert_eq!(
        unused(vec![file("a = 1\ndecimls = 3\n[pool]\nmaxx = 1\n[plugins.limits]\nx = 1")]),
        [
            "unused key `a` in the file `users.toml`, line 1",
            "unused key `decimls` in the file `users.toml`, line 2, did you mean `decimals`?",
            "unused key `pool.maxx` in the file `users.toml`, line 4, did you mean `max`?",
            "unused key `plugins.limits` in the file `users.toml`, line 5, did you mean `limit`?",
        ]
    );
    let plain = ConfigCell::new(vec![ConfigChange::Sections(adding())]).unwrap();
    let planned = plain.plan(vec![environment(&[("USERS__DECIMALS", "1")])]).unwrap();
    assert_eq!(
        planned.unused[0].to_string(),
        "unused key `decimals` in the environment (USERS__DECIMALS)"
    );
}
