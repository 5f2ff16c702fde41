//! The laws of merging.

use proptest::prelude::*;
use toml::{Table, Value};

use super::super::tree::{Key, Kind, Origin, Setting};
use super::*;

/// Generates tables with few different keys, so that they often collide.
fn table() -> impl Strategy<Value = Table> {
    fn table_of(inner: impl Strategy<Value = Value>) -> impl Strategy<Value = Table> {
        prop::collection::btree_map("[a-c]", inner, 0..3).prop_map(Table::from_iter)
    }
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::Boolean),
        (0..4_i64).prop_map(Value::Integer),
        "[ab]{0,2}".prop_map(Value::String),
        prop::collection::vec((0..3_i64).prop_map(Value::Integer), 0..3).prop_map(Value::Array),
    ];
    table_of(leaf.prop_recursive(3, 16, 3, |inner| table_of(inner).prop_map(Value::Table)))
}

fn layer(table: &Table, name: &str) -> Setting {
    Setting::from_value(table.clone().into(), &Origin::new(name))
}

fn merge(lower: &Setting, later: &Setting) -> Setting {
    let mut merged = lower.clone();
    merged.merge(later.clone());
    merged
}

/// A reference implementation of the merge, on plain values.
fn reference(lower: &Table, later: &Table) -> Table {
    let mut merged = lower.clone();
    for (key, value) in later {
        let value = match (lower.get(key), value) {
            (Some(Value::Table(lower)), Value::Table(later)) => reference(lower, later).into(),
            _ => value.clone(),
        };
        merged.insert(key.clone(), value);
    }
    merged
}

/// All values except tables, each with its key and its origin.
fn leaves(setting: &Setting, key: &Key) -> Vec<(String, Option<Value>, String)> {
    match setting.kind {
        Kind::Table(_) => {
            setting.entries().flat_map(|(name, child)| leaves(child, &key.field(name))).collect()
        }
        _ => vec![(key.0.clone(), setting.to_value(), setting.origin.to_string())],
    }
}

/// CFG-6
#[test]
fn tables_are_merged_and_arrays_replaced() {
    let table = |text: &str| text.parse::<Table>().unwrap();
    for (defaults, updates, expected) in [
        ("x = 1\ny.z = 1", &["y.w = 2"][..], "x = 1\ny = { z = 1, w = 2 }"),
        ("a = [1, 2]", &["a = [3]"], "a = [3]"),
        ("a = [{ b = 1 }]", &["a = [{ c = 1 }]"], "a = [{ c = 1 }]"),
        ("a.b.c.d = 1", &["a.b.c = { e = 2 }"], "a.b.c = { d = 1, e = 2 }"),
        ("a = 1", &["a.b = 1"], "a.b = 1"),
        ("a.b = 1", &["a = 1"], "a = 1"),
        ("a.b = 1", &["a = 1", "a = {}", "a.c = 1"], "a.c = 1"),
    ] {
        let updates = updates.iter().map(|text| update(text));
        assert_eq!(merged(table(defaults), updates), Ok(table(expected)));
    }
}

proptest! {
    #[test]
    fn merging_is_associative(a in table(), b in table(), c in table()) {
        let [a, b, c] = [layer(&a, "a"), layer(&b, "b"), layer(&c, "c")];
        let left = merge(&merge(&a, &b), &c);
        let right = merge(&a, &merge(&b, &c));
        prop_assert_eq!(left.to_table(), right.to_table());
        prop_assert_eq!(leaves(&left, &Key::default()), leaves(&right, &Key::default()));
    }

    #[test]
    fn merge_matches_the_reference_implementation_and_is_idempotent(a in table(), b in table()) {
        let later = layer(&b, "b");
        let once = merge(&layer(&a, "a"), &later);
        prop_assert_eq!(once.to_table(), reference(&a, &b));
        prop_assert_eq!(merge(&once, &later).to_table(), once.to_table());
        prop_assert_eq!(merge(&once, &layer(&Table::new(), "c")).to_table(), once.to_table());
    }

    #[test]
    fn merged_value_and_its_origin_come_from_the_last_layer_with_the_key(
        tables in prop::collection::vec(table(), 5),
    ) {
        let layers = tables.iter().enumerate().map(|(index, table)| layer(table, &index.to_string()));
        let root = Key::default();
        let all = Vec::from_iter(layers.clone().flat_map(|layer| leaves(&layer, &root)));
        for leaf in leaves(&layers.reduce(|lower, later| merge(&lower, &later)).unwrap(), &root) {
            prop_assert_eq!(all.iter().rfind(|other| other.0 == leaf.0), Some(&leaf));
        }
    }

    #[test]
    fn runtime_updates_survive_changes_of_lower_layers(
        first in table(),
        second in table(),
        updates in prop::collection::vec(table(), 0..4),
    ) {
        let changes = updates.iter().map(|table| ConfigChange::Update(table.clone().into()));
        let changes = changes.chain([service(Schema::new(second.clone()))]);
        let expected = updates.iter().fold(second, |lower, later| reference(&lower, later));
        prop_assert_eq!(merged(first, changes), Ok(expected));
    }

    #[test]
    fn rejected_change_leaves_the_config_unchanged(decimals in 0..=12_u8, bad in 13..400_i64) {
        let cell = cell([start(&format!("decimals = {decimals}"))]);
        let before = store(&cell);
        let text = format!("label = 'new'\ndecimals = {bad}\nplugins.limit.per_second = 1");
        prop_assert!(apply(&cell, update(&text)).is_err());
        prop_assert!(Arc::ptr_eq(&before, &store(&cell)));

        apply(&cell, update("ports = [9]")).unwrap();
        prop_assert_eq!(&*store(&cell), &Store { decimals, ports: vec![9], ..Store::default() });
        prop_assert_eq!(limit(&cell), 100);
    }
}
