//! Infers the schema of a type: explores the type, serializes the samples, and repeats while that
//! yields new information.

use std::any::type_name;
use std::collections::BTreeSet;

use nebula_util::probing;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::check::widen;
use crate::definitions::{SchemaDefinitions, gap};
use crate::derived::{DeriveFn, derive};
use crate::explorer::{Explorer, Inferred, Learned};
use crate::notes::Refusal;
use crate::objects::missing;
use crate::place::{Place, ReadValue};
use crate::reader::SampleReader;
use crate::sample::Sample;
use crate::written::add_written_fields;

/// The maximum number of traversals of one type.
const MAX_WALKS: usize = 6;
/// The maximum total number of values in the samples serialized after one traversal.
const MAX_WRITTEN: usize = 100_000;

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
    from: SampleReader<'_>,
    written: Option<&mut Vec<u8>>,
) -> Result<(), Refusal> {
    write_value(&T::deserialize(from)?, written);
    Ok(())
}

/// Serializes the value as JSON into `written`, if given.
pub fn write_value<T: Serialize>(value: &T, written: Option<&mut Vec<u8>>) {
    if let Some(out) = written {
        // Partial output is invalid JSON, and is ignored.
        let _ = serde_json::to_writer(out, value);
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
    schema.unwrap_or_else(|| gap("the type panics on a sample"))
}

/// Whether the type deserializes from `null`.
pub fn takes_null(read: &mut ReadValue<'_>) -> bool {
    Place::default().offer(Sample::Null, read, None).is_accepted
}

/// Returns the schema of a type, and adds its definitions. `name` is the fallback for unnamed
/// parts. A `derived` schema takes precedence, but must match the serialized samples too.
pub fn find(
    read: &mut ReadValue<'_>,
    derived: Option<DeriveFn>,
    name: &str,
    direction: Direction,
    all: &mut SchemaDefinitions,
) -> Value {
    let root = Place::default().named(name);
    let mut learned = Learned::default();
    let (mut schema, mut definitions) = Default::default();
    let mut written = Vec::new();
    for walk in 0..MAX_WALKS {
        let mut explorer = Explorer::new(read, &mut learned);
        let (place, probed) = explorer.probe(root.clone());
        let found = explorer.explore(place, &probed);
        let is_exhausted = explorer.is_exhausted();
        if is_exhausted && walk > 0 {
            break;
        }
        let Explorer { definitions: found_definitions, lacking, has_unlisted, .. } = explorer;
        let known = (learned.written.len(), learned.missed.len());
        written = write_samples(read, &found, &mut learned.missed);
        if has_unlisted {
            written.iter().for_each(|value| collect_keys(value, &mut learned.written));
        }
        schema = found.schema;
        definitions = SchemaDefinitions(found_definitions);
        let has_names = has_unlisted && known != (learned.written.len(), learned.missed.len());
        let has_values = lacking.iter().any(|identity| learned.least.contains_key(identity));
        if is_exhausted || !(has_names || has_values) {
            break;
        }
    }
    let is_written = direction == Direction::Written;
    match derived.and_then(|it| derive(it, is_written)) {
        Some(derived) => (schema, definitions) = derived,
        None => add_written_fields(&schema, &mut definitions, &written, is_written),
    }
    if is_written {
        written.iter().for_each(|value| widen(&mut schema, &mut definitions, value));
    }
    all.take_from(definitions, schema)
}

/// The serialized form of each sample that the type accepts.
fn write_samples(
    read: &mut ReadValue<'_>,
    found: &Inferred,
    missed: &mut BTreeSet<&'static str>,
) -> Vec<Value> {
    let mut values = Vec::new();
    let mut json = Vec::new();
    let mut steps = 0;
    for sample in &found.samples {
        json.clear();
        let watch = Place::default().offer(sample.clone(), read, Some(&mut json));
        steps += watch.steps;
        if watch.has_panicked || steps > MAX_WRITTEN {
            break;
        }
        missed.extend(missing(&watch));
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
