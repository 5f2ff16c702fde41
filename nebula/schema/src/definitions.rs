//! Named schema definitions, and the references between them.
//!
//! Definitions may come from other nodes, so any reference may dangle.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

const DEFINITIONS: &str = "$defs";
const REFERENCE: &str = "$ref";
const REFERENCE_PREFIX: &str = "#/$defs/";
/// The `description` prefix of a gap: a subschema that could not be inferred.
const INCOMPLETE_PREFIX: &str = "Not described: ";
/// The keyword that lists the other names under which a struct accepts its fields.
pub(super) const ALIASES_KEYWORD: &str = "x-aliases";
/// The keyword that lists the optional fields that a struct always serializes. A struct that is
/// part of an argument does not have it.
pub(super) const ALWAYS_SERIALIZED_KEYWORD: &str = "x-serialized";

/// The JSON schemas of structs and enums, by name. Other schemas refer to a definition as
/// `{"$ref": "#/$defs/Order"}`. Requires the `json` feature.
///
/// ```
/// # #[derive(serde::Deserialize, serde::Serialize)]
/// # struct Order { id: u64 }
/// # mod nebula {
/// #     pub use nebula_schema as nodes;
/// #     pub mod codec {
/// #         pub fn json_schema<T: nebula_codec::wire::Wire>() -> serde_json::Value {
/// #             nebula_schema::standalone_schema::<T>(None)
/// #         }
/// #     }
/// # }
/// let mut definitions = nebula::nodes::SchemaDefinitions::default();
/// let list = definitions.add(nebula::codec::json_schema::<Vec<Order>>());
/// assert_eq!(list["items"]["$ref"], "#/$defs/Order");
/// assert_eq!(definitions.get("Order").unwrap()["required"][0], "id");
/// ```
#[derive(Clone, Debug, Default, Deserialize, Eq, PartialEq, Serialize)]
#[serde(transparent)]
pub struct SchemaDefinitions(pub(super) BTreeMap<String, Value>);

impl SchemaDefinitions {
    /// Returns the schema named `name`.
    pub fn get(&self, name: &str) -> Option<&Value> {
        self.0.get(name)
    }

    /// Iterates over the names and their schemas, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Value)> {
        self.0.iter().map(|(name, schema)| (&**name, schema))
    }

    /// Returns `schema` with the definitions it references in `$defs`, ready for use by a
    /// validator.
    pub fn standalone(&self, schema: &Value) -> Value {
        let reachable =
            self.reachable(schema).map(|(name, schema)| (name.to_owned(), schema.clone()));
        let reachable = reachable.collect::<Map<_, _>>();
        let mut schema = schema.clone();
        if let Some(keywords) = schema.as_object_mut().filter(|_| !reachable.is_empty()) {
            keywords.insert(DEFINITIONS.to_owned(), reachable.into());
        }
        schema
    }

    /// Moves the `$defs` of a schema into this collection, and returns the rest of the schema.
    ///
    /// Equal definitions are deduplicated. On a name collision between different types, the new
    /// type gets a numeric suffix, as in `Order2`.
    pub fn add(&mut self, mut standalone: Value) -> Value {
        self.merge(Self::split_off(&mut standalone), standalone)
    }

    /// Removes the `$defs` of a schema.
    pub(super) fn split_off(standalone: &mut Value) -> Self {
        match standalone.as_object_mut().and_then(|keywords| keywords.remove(DEFINITIONS)) {
            Some(Value::Object(members)) => Self(members.into_iter().collect()),
            _ => Self::default(),
        }
    }

    /// Whether no reference in the schema or in these definitions dangles.
    pub(super) fn resolves(&self, schema: &Value) -> bool {
        let mut resolves = true;
        for schema in self.0.values().chain([schema]) {
            for_each_object(schema, &mut |keywords| {
                let target = keywords.get(REFERENCE).filter(|target| target.is_string());
                resolves &= target.is_none_or(|target| {
                    reference_target(target).and_then(|target| self.get(target)).is_some()
                });
            });
        }
        resolves
    }

    /// Like `add`, for definitions whose keys may have a `#` suffix after the name.
    pub(super) fn merge(&mut self, mut incoming: Self, mut schema: Value) -> Value {
        // `names` maps each key in `incoming` to its name in `self`; `added` maps new names to keys.
        let mut names = BTreeMap::new();
        let mut added = BTreeMap::<String, String>::new();
        let mut last_suffixes = BTreeMap::new();
        let mut equal_to_added = BTreeSet::new();
        let mut equal_to_existing = BTreeSet::new();
        for (key, _) in incoming.reachable(&schema) {
            let stem = key.split('#').next().unwrap_or(key);
            // If very many types share a name, compare only the most recent ones.
            let last: &mut usize = last_suffixes.entry(stem).or_default();
            for number in last.saturating_sub(MAX_SAME_NAME_COMPARISONS).max(1).. {
                let name = if number == 1 { stem.to_owned() } else { format!("{stem}{number}") };
                let is_usable = match added.get(&name) {
                    Some(earlier) => is_structurally_equal(
                        &incoming,
                        key,
                        &incoming,
                        earlier,
                        &mut equal_to_added,
                    ),
                    None if self.0.contains_key(&name) => {
                        is_structurally_equal(&incoming, key, self, &name, &mut equal_to_existing)
                    }
                    None => added.insert(name.clone(), key.to_owned()).is_none(),
                };
                if is_usable {
                    *last = number.max(*last);
                    names.insert(key.to_owned(), name);
                    break;
                }
            }
        }
        for (name, key) in added {
            let mut definition = incoming.0.remove(&key).unwrap_or_default();
            rename_references(&mut definition, &names);
            self.0.insert(name, definition);
        }
        for (key, name) in &names {
            if let (Some(Value::Object(existing)), Some(duplicate)) =
                (self.0.get_mut(name), incoming.get(key))
            {
                merge_annotations(existing, duplicate);
            }
        }
        rename_references(&mut schema, &names);
        schema
    }

    /// The definitions that a schema references transitively, breadth first.
    fn reachable<'d>(&'d self, schema: &'d Value) -> impl Iterator<Item = (&'d str, &'d Value)> {
        let mut reachable = vec![("", schema)];
        let mut seen = BTreeSet::new();
        let mut index = 0;
        while let Some(&(_, schema)) = reachable.get(index) {
            for_each_object(schema, &mut |keywords| {
                let name = keywords
                    .get(REFERENCE)
                    .and_then(reference_target)
                    .filter(|name| seen.insert(*name));
                reachable.extend(name.and_then(|name| Some((name, self.get(name)?))));
            });
            index += 1;
        }
        reachable.into_iter().skip(1)
    }

    /// Lists the gaps in a schema and its definitions, each labelled with its definition's name, or
    /// else with `name`.
    #[doc(hidden)]
    pub fn gaps(&self, name: &str, schema: &Value) -> Vec<String> {
        let mut gaps = Vec::new();
        for (name, schema) in [(name, schema)].into_iter().chain(self.reachable(schema)) {
            for_each_object(schema, &mut |keywords| {
                let text = keywords.get("description").and_then(Value::as_str);
                gaps.extend(
                    text.and_then(|text| text.strip_prefix(INCOMPLETE_PREFIX))
                        .map(|gap| format!("{name}: {gap}")),
                );
            });
        }
        gaps
    }
}

/// Keeps what is true of both of two definitions that are merged.
fn merge_annotations(existing: &mut Map<String, Value>, duplicate: &Value) {
    if existing.get(ALWAYS_SERIALIZED_KEYWORD) != duplicate.get(ALWAYS_SERIALIZED_KEYWORD) {
        existing.remove(ALWAYS_SERIALIZED_KEYWORD);
    }
    if let Some(aliases) = duplicate.get(ALIASES_KEYWORD) {
        existing.entry(ALIASES_KEYWORD).or_insert_with(|| aliases.clone());
    }
}

/// The keywords that tell two types apart.
fn significant_keywords(keywords: &Map<String, Value>) -> impl Iterator<Item = (&String, &Value)> {
    let is_annotation = |key: &str, value: &Value| {
        [ALIASES_KEYWORD, ALWAYS_SERIALIZED_KEYWORD].contains(&key) && value.is_array()
    };
    keywords.iter().filter(move |(key, value)| !is_annotation(key, value))
}

/// A schema with only this keyword.
fn with_keyword(keyword: &str, value: Value) -> Value {
    let mut schema = Map::new();
    schema.insert(keyword.to_owned(), value);
    schema.into()
}

/// The maximum number of same-named types that a new type is compared with.
const MAX_SAME_NAME_COMPARISONS: usize = 64;

fn for_each_object<'v>(value: &'v Value, visit: &mut dyn FnMut(&'v Map<String, Value>)) {
    match value {
        Value::Array(items) => items.iter().for_each(|item| for_each_object(item, visit)),
        Value::Object(entries) => {
            visit(entries);
            entries.values().for_each(|value| for_each_object(value, visit));
        }
        _ => {}
    }
}

fn rename_references(value: &mut Value, names: &BTreeMap<String, String>) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_references(item, names)),
        Value::Object(entries) => {
            for (key, value) in entries {
                match reference_target(value)
                    .filter(|_| key == REFERENCE)
                    .and_then(|name| names.get(name))
                {
                    Some(name) => *value = format!("{REFERENCE_PREFIX}{name}").into(),
                    None => rename_references(value, names),
                }
            }
        }
        _ => {}
    }
}

/// Whether two definitions are structurally equal, following references. `equal_pairs` caches the pairs
/// known to be equal.
fn is_structurally_equal(
    left: &SchemaDefinitions,
    left_name: &str,
    right: &SchemaDefinitions,
    right_name: &str,
    equal_pairs: &mut BTreeSet<(String, String)>,
) -> bool {
    let mut seen = BTreeSet::from([(left_name, right_name)]);
    let mut stack = vec![(left.get(left_name), right.get(right_name))];
    while let Some(pair) = stack.pop() {
        match pair {
            (Some(Value::Array(a)), Some(Value::Array(b))) if a.len() == b.len() => {
                stack.extend(a.iter().map(Some).zip(b.iter().map(Some)));
            }
            (Some(Value::Object(a)), Some(Value::Object(b)))
                if significant_keywords(a).count() == significant_keywords(b).count() =>
            {
                for (key, value) in significant_keywords(a) {
                    match reference_target(value)
                        .zip(b.get(key).and_then(reference_target))
                        .filter(|_| key == REFERENCE)
                    {
                        Some((a, b))
                            if !equal_pairs.contains(&(a.into(), b.into()))
                                && seen.insert((a, b)) =>
                        {
                            stack.push((left.get(a), right.get(b)))
                        }
                        Some(_) => {}
                        None => stack.push((Some(value), b.get(key))),
                    }
                }
            }
            (a, b) if a == b => {}
            _ => return false,
        }
    }
    equal_pairs.extend(seen.into_iter().map(|(a, b)| (a.to_owned(), b.to_owned())));
    true
}

fn reference_target(reference: &Value) -> Option<&str> {
    reference.as_str()?.strip_prefix(REFERENCE_PREFIX)
}

/// The name of the definition to which a schema refers.
pub(super) fn referenced_name(schema: &Value) -> Option<&str> {
    reference_target(schema.get(REFERENCE)?)
}

pub(super) fn reference(name: &str) -> Value {
    with_keyword(REFERENCE, format!("{REFERENCE_PREFIX}{name}").into())
}

/// Whether a value is a schema without references.
pub(super) fn is_self_contained(schema: &Value) -> bool {
    let mut has_reference = false;
    for_each_object(schema, &mut |keywords| has_reference |= keywords.contains_key(REFERENCE));
    schema.is_object() && !has_reference
}

/// A schema that accepts every value, annotated with the reason.
pub(super) fn unknown_schema(reason: &str) -> Value {
    mark_incomplete(Map::new().into(), reason)
}

pub(super) fn is_incomplete(schema: &Value) -> bool {
    schema
        .get("description")
        .and_then(Value::as_str)
        .is_some_and(|text| text.starts_with(INCOMPLETE_PREFIX))
}

pub(super) fn mark_incomplete(mut schema: Value, reason: &str) -> Value {
    if let Some(keywords) = schema.as_object_mut() {
        keywords.insert("description".to_owned(), format!("{INCOMPLETE_PREFIX}{reason}").into());
    }
    schema
}

/// The union of schemas, with the keyword `anyOf` or `oneOf`.
pub fn any_of(keyword: &str, schemas: impl Iterator<Item = Value>) -> Value {
    let mut members = Vec::new();
    for mut schema in schemas {
        let inner = match schema.as_object_mut() {
            Some(keywords) if keywords.is_empty() => return schema,
            Some(keywords) if keywords.len() == 1 => keywords.get_mut(keyword).map(Value::take),
            _ => None,
        };
        for member in if let Some(Value::Array(inner)) = inner { inner } else { vec![schema] } {
            if !members.contains(&member) {
                members.push(member);
            }
        }
    }
    match members.len() {
        // An enum without variants has no value.
        0 => with_keyword("not", Map::new().into()),
        1 => members.pop().unwrap_or_default(),
        _ => with_keyword(keyword, members.into()),
    }
}
