//! Infers the schema of a type: explores the type, serializes the samples, and repeats while that
//! yields new information.

use std::any::type_name;
use std::collections::BTreeSet;

use nebula_util::discard::Discard as _;
use nebula_util::probing;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::check::widen;
use crate::definitions::{SchemaDefinitions, unknown_schema};
use crate::derived::{DeriveFn, derive};
use crate::infer::explorer::{Explorer, Inferred, TraversalMemo};
use crate::infer::objects::missing_field_names;
use crate::probe::notes::Refusal;
use crate::probe::position::{Position, ReadValue};
use crate::probe::reader::SampleReader;
use crate::probe::sample::Sample;
use crate::serialized::add_serialized_fields;

/// The maximum number of traversals of one type.
const MAX_TRAVERSALS: usize = 6;
/// The maximum total number of values in the samples serialized after one traversal.
const MAX_SERIALIZED_VALUES: usize = 100_000;

/// Whether the program only deserializes values of a type, or also serializes them.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub enum Direction {
    /// Values are only deserialized.
    Read,
    /// Values are also serialized.
    Written,
}

/// [`read_value`] for some type.
pub type ReadFn = fn(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<(), Refusal>;

/// The only function that is monomorphized per type.
pub fn read_value<T: DeserializeOwned + Serialize>(
    reader: SampleReader<'_>,
    serialized: Option<&mut Vec<u8>>,
) -> Result<(), Refusal> {
    write_value(&T::deserialize(reader)?, serialized);
    Ok(())
}

/// Serializes the value as JSON into `serialized`, if given.
pub fn write_value<T: Serialize>(value: &T, serialized: Option<&mut Vec<u8>>) {
    if let Some(out) = serialized {
        serde_json::to_writer(out, value).discard("partial JSON is invalid, and ignored");
    }
}

/// The schema of a type, with the definitions that it needs in `$defs`.
pub fn standalone_schema<T: DeserializeOwned + Serialize>(derived: Option<DeriveFn>) -> Value {
    let mut read: ReadFn = read_value::<T>;
    let schema = probing::isolate(&format!("schema of {}", type_name::<T>()), move || {
        let mut definitions = SchemaDefinitions::default();
        let schema = find(&mut read, derived, "", Direction::Written, &mut definitions);
        definitions.standalone(&schema)
    });
    schema.unwrap_or_else(|| unknown_schema("the type panics on a sample"))
}

/// Whether the type deserializes from `null`.
pub fn takes_null(read: &mut ReadValue<'_>) -> bool {
    Position::default().try_sample(Sample::Null, read, None).is_accepted
}

/// Returns the schema of a type, and adds its definitions. `name` is the fallback for unnamed
/// parts. A `derived` schema takes precedence, but must match the serialized samples too.
pub fn find(
    read: &mut ReadValue<'_>,
    derived: Option<DeriveFn>,
    name: &str,
    direction: Direction,
    all_definitions: &mut SchemaDefinitions,
) -> Value {
    let root = Position::default().named(name);
    let mut memo = TraversalMemo::default();
    let mut schema = Value::Null;
    let mut definitions = SchemaDefinitions::default();
    let mut serialized = Vec::new();
    for traversal in 0..MAX_TRAVERSALS {
        let mut explorer = Explorer::new(read, &mut memo);
        let (position, probed) = explorer.probe(root.clone());
        let inferred = explorer.explore(position, &probed);
        let is_exhausted = explorer.is_exhausted();
        if is_exhausted && traversal > 0 {
            break;
        }
        let Explorer {
            definitions: found_definitions, without_base_case, has_unlisted_fields, ..
        } = explorer;
        let counts_before = (memo.serialized_keys.len(), memo.missing_fields.len());
        serialized = serialize_samples(read, &inferred, &mut memo.missing_fields);
        if has_unlisted_fields {
            serialized.iter().for_each(|value| collect_keys(value, &mut memo.serialized_keys));
        }
        schema = inferred.schema;
        definitions = SchemaDefinitions(found_definitions);
        let has_new_names = has_unlisted_fields
            && counts_before != (memo.serialized_keys.len(), memo.missing_fields.len());
        let has_new_base_cases =
            without_base_case.iter().any(|identity| memo.minimal_samples.contains_key(identity));
        if is_exhausted || !(has_new_names || has_new_base_cases) {
            break;
        }
    }
    let is_serializing = direction == Direction::Written;
    match derived.and_then(|derive_fn| derive(derive_fn, is_serializing)) {
        Some(derived) => (schema, definitions) = derived,
        None => add_serialized_fields(&schema, &mut definitions, &serialized, is_serializing),
    }
    if is_serializing {
        serialized.iter().for_each(|value| widen(&mut schema, &mut definitions, value));
    }
    all_definitions.merge(definitions, schema)
}

/// The serialized form of each sample that the type accepts.
fn serialize_samples(
    read: &mut ReadValue<'_>,
    inferred: &Inferred,
    missing_fields: &mut BTreeSet<&'static str>,
) -> Vec<Value> {
    let mut values = Vec::new();
    let mut json = Vec::new();
    let mut steps = 0;
    for sample in &inferred.samples {
        json.clear();
        let observations = Position::default().try_sample(sample.clone(), read, Some(&mut json));
        steps += observations.steps;
        if observations.has_panicked || steps > MAX_SERIALIZED_VALUES {
            break;
        }
        missing_fields.extend(missing_field_names(&observations));
        values.extend(serde_json::from_slice::<Value>(&json));
    }
    values
}

fn collect_keys(value: &Value, keys: &mut BTreeSet<BTreeSet<String>>) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| collect_keys(item, keys)),
        Value::Object(entries) => {
            keys.insert(entries.keys().cloned().collect());
            entries.values().for_each(|value| collect_keys(value, keys));
        }
        _ => {}
    }
}
