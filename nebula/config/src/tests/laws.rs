//! Property tests of configurations.

use proptest::prelude::*;
use toml::{Table, Value};

use super::super::logic::value::{ConfigValue, ValueKind};
use super::*;
use crate::logic::location::KeyPath;
use crate::logic::parse::parse_environment;
use crate::logic::reader;
use crate::logic::section::CustomMergeFn;

/// Generates values with few different keys, so that they often collide.
fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        any::<bool>().prop_map(Value::Boolean),
        (0..4_i64).prop_map(Value::Integer),
        "[ab]{0,2}".prop_map(Value::String),
        prop::collection::vec((0..3_i64).prop_map(Value::Integer), 0..3).prop_map(Value::Array),
    ];
    leaf.prop_recursive(3, 16, 3, |inner| table_of(inner).prop_map(Value::Table))
}

fn table_of(inner: impl Strategy<Value = Value>) -> impl Strategy<Value = Table> {
    prop::collection::btree_map("[a-c]", inner, 0..3).prop_map(Table::from_iter)
}

fn table() -> impl Strategy<Value = Table> {
    table_of(value())
}

fn node(table: &Table, layer: Layer) -> ConfigValue {
    let node = ConfigValue::from_value(table.clone().into(), &Origin::in_layer(layer));
    node.unwrap_or_else(|bound| panic!("{bound:?}"))
}

fn merged(base: &ConfigValue, over: &ConfigValue) -> ConfigValue {
    let mut all = base.clone();
    all.merge(over.clone());
    all
}

/// A reference implementation of the merge, on plain values.
fn plain(base: &Table, over: &Table) -> Table {
    let mut all = base.clone();
    for (key, value) in over {
        let value = match (all.get(key), value) {
            (Some(Value::Table(base)), Value::Table(over)) => Value::Table(plain(base, over)),
            (_, value) => value.clone(),
        };
        all.insert(key.clone(), value);
    }
    all
}

/// Collects all values except tables, with their paths and layers.
fn leaves(node: &ConfigValue, path: &mut Vec<String>, all: &mut Vec<(Vec<String>, Value, Layer)>) {
    match &node.kind {
        ValueKind::Table(nodes) => {
            for (name, node) in nodes {
                path.push(name.clone());
                leaves(node, path, all);
                path.pop();
            }
        }
        _ => all.push((path.clone(), node.to_value(), node.origin.layer())),
    }
}

fn at<'a>(table: &'a Table, path: &[String]) -> Option<&'a Value> {
    let (name, rest) = path.split_first()?;
    let value = table.get(name)?;
    match rest {
        [] => Some(value),
        rest => at(value.as_table()?, rest),
    }
}

/// The section of a plugin that accepts any table, with an optional custom merge.
fn free(code: &Table, merge: Option<CustomMergeFn>) -> (SectionId, SectionDefinitions) {
    let part = plugin("free");
    let section = section(&part, code.clone());
    let section = match merge {
        Some(merge) => section.with_merge(merge),
        None => section,
    };
    (part.clone(), BTreeMap::from([(part, section)]))
}

fn of_plugin(table: &Table) -> Patch {
    let section = Table::from_iter([("free".to_owned(), Value::Table(table.clone()))]);
    Table::from_iter([("plugins".to_owned(), Value::Table(section))]).into()
}

const LAYERS: [Layer; 5] =
    [Layer::Code, Layer::File, Layer::Environment, Layer::Start, Layer::Runtime];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn merging_is_associative(a in table(), b in table(), c in table()) {
        let [a, b, c] = [(a, Layer::Code), (b, Layer::Start), (c, Layer::Runtime)]
            .map(|(table, layer)| node(&table, layer));
        let (left, right) = (merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert!(left.value_eq(&right));
        let (mut one, mut other) = (Vec::new(), Vec::new());
        leaves(&left, &mut Vec::new(), &mut one);
        leaves(&right, &mut Vec::new(), &mut other);
        prop_assert_eq!(one, other);
    }

    #[test]
    fn merge_matches_the_reference_implementation_and_is_idempotent(a in table(), b in table()) {
        let (base, over) = (node(&a, Layer::Code), node(&b, Layer::Start));
        let once = merged(&base, &over);
        prop_assert_eq!(once.to_table(), plain(&a, &b));
        prop_assert!(merged(&once, &over).value_eq(&once));
        prop_assert!(merged(&base, &node(&Table::new(), Layer::Start)).value_eq(&base));
    }

    /// Each value and its origin are those of the last layer that contains the key.
    #[test]
    fn merged_value_and_its_origin_come_from_the_last_layer_with_the_key(tables in prop::collection::vec(table(), 5)) {
        let nodes: Vec<ConfigValue> =
            tables.iter().zip(LAYERS).map(|(table, layer)| node(table, layer)).collect();
        let all = nodes.iter().skip(1).fold(nodes[0].clone(), |all, node| merged(&all, node));
        let mut found = Vec::new();
        leaves(&all, &mut Vec::new(), &mut found);
        for (path, value, layer) in found {
            let last = tables.iter().zip(LAYERS).rev().find(|(table, _)| {
                at(table, &path).is_some()
            });
            let (table, last) = last.unwrap();
            prop_assert_eq!(at(table, &path), Some(&value));
            prop_assert_eq!(last, layer, "{:?}", path);
        }
    }

    /// Runtime updates are merged in order, regardless of changes to lower layers.
    #[test]
    fn runtime_updates_survive_changes_of_lower_layers(
        code in table(),
        start in table(),
        updates in prop::collection::vec(table(), 0..4),
    ) {
        let (part, sections) = free(&code, None);
        let cell = ConfigCell::new(vec![ConfigChange::Sections(sections)]).unwrap();
        for update in &updates {
            let layer_values = LayerValues::runtime(of_plugin(update)).unwrap();
            change(&cell, vec![ConfigChange::Layer(layer_values)]).unwrap();
        }
        change(&cell, vec![ConfigChange::Layer(LayerValues::start(of_plugin(&start)).unwrap())]).unwrap();
        let expected = updates.iter().fold(plain(&code, &start), |all, update| plain(&all, update));
        prop_assert_eq!(cell.table(&part), Some(expected));
    }

    /// The update is not merged into the result of a custom merge.
    #[test]
    fn custom_merge_result_is_final(code in table(), update in table(), result in table()) {
        let returned = result.clone();
        let merge: CustomMergeFn = Arc::new(move |_, _| Ok(Some(returned.clone())));
        let (part, sections) = free(&code, Some(merge));
        let cell = ConfigCell::new(vec![
            ConfigChange::Sections(sections),
            ConfigChange::Layer(LayerValues::start(of_plugin(&update)).unwrap()),
        ]).unwrap();
        prop_assert_eq!(cell.table(&part), Some(result));
    }

    /// Values that a custom merge has copied keep their origin.
    #[test]
    fn values_copied_by_a_custom_merge_keep_their_origin(code in table(), update in table(), result in table()) {
        let (current, update) = (node(&code, Layer::Code), node(&update, Layer::Start));
        let mut made = node(&result, Layer::Runtime);
        made.restore_origins(Some(&current), Some(&update));
        prop_assert_eq!(made.to_table(), result);
        let mut found = Vec::new();
        leaves(&made, &mut Vec::new(), &mut found);
        for (path, value, layer) in found {
            let has = |node: &ConfigValue| at(&node.to_table(), &path) == Some(&value);
            let expected = match (has(&update), has(&current)) {
                (true, _) => Layer::Start,
                (false, true) => Layer::Code,
                (false, false) => Layer::Runtime,
            };
            prop_assert_eq!(layer, expected, "{:?}", path);
        }
    }

    /// A rejected change leaves the configuration unchanged, and the next change is accepted.
    #[test]
    fn rejected_change_leaves_the_config_unchanged(
        decimals in 0..=12_u8,
        bad in 13..400_i64,
        limit in any::<bool>(),
    ) {
        let cell = cell(vec![start(&format!("decimals = {decimals}"))]);
        let before = (store(&cell), cell.table(&plugin("limit")));
        let mut text = format!("label = 'new'\ndecimals = {bad}\n");
        if limit {
            text.push_str("plugins.limit.per_second = 1");
        }
        prop_assert!(change(&cell, vec![runtime(&text)]).is_err());
        prop_assert!(Arc::ptr_eq(&before.0, &store(&cell)));
        prop_assert_eq!(&before.1, &cell.table(&plugin("limit")));
        change(&cell, vec![runtime("pool.max = 9")]).unwrap();
        let expected = Store { decimals, pool: Pool { max: 9, ..Pool::default() }, ..Store::default() };
        prop_assert_eq!(&*store(&cell), &expected);
    }

    /// No environment variable causes a panic. A string field receives the raw value, unless it is
    /// quoted.
    #[test]
    fn environment_variables_never_panic_and_strings_keep_their_text(names in prop::collection::vec("U__[A-C_]{0,6}", 0..4), raw in ".{0,12}|[\\[\\]{}=\"'0-9a.,\\-+: \n]{0,12}") {
        let variables = names.iter().map(|name| (name.into(), raw.clone().into()));
        let _ = LayerValues::environment("U", variables);
        let one = [("U__TEXT".into(), raw.clone().into())];
        let node = parse_environment("U", one).unwrap();
        let read: Result<(BTreeMap<String, String>, _), _> = reader::read(&node, &KeyPath::Root);
        let text = read.unwrap().0.remove("text").unwrap();
        let quoted = raw.trim_start_matches('\u{feff}').starts_with(['"', '\'']);
        prop_assert!(text == raw || quoted, "{:?} {:?}", text, raw);
    }

    /// A file is accepted if and only if the TOML parser accepts it.
    #[test]
    fn config_file_is_accepted_exactly_when_its_toml_is_valid(text in "[\\[\\]{}=\"'0-9a-c.,#\n ]{0,40}") {
        let layer_values = LayerValues::file(Path::new("x"), &text);
        prop_assert_eq!(layer_values.is_ok(), text.parse::<Table>().is_ok());
    }
}
