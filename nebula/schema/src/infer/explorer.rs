//! Traverses a type position by position, and names the types it encounters.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use crate::definitions::{any_of, mark_incomplete, reference, unknown_schema};
use crate::probe::expected_type::{
    ADJACENTLY_TAGGED, ExpectedType, Kind, pascal_case, scalar_schema,
};
use crate::probe::notes::{Observations, TraceEvent};
use crate::probe::position::{PathSegment, Position, ReadValue};
use crate::probe::sample::Sample;

/// The maximum number of values read in one traversal of a type.
const MAX_STEPS: usize = 1_000_000;
/// The maximum nesting depth that is described.
const MAX_TYPE_DEPTH: usize = 48;
/// The number of fields whose types are compared to distinguish two structs with the same name.
const MAX_COMPARED_FIELDS: i64 = 64;
/// The maximum number of samples kept per type.
pub(crate) const MAX_SAMPLES: usize = 256;

/// The inferred schema and sample values of the type at one position.
#[derive(Clone, Default)]
pub(crate) struct Inferred {
    pub(crate) schema: Value,
    /// A minimal value that the type accepted.
    pub(crate) minimal_sample: Option<Sample>,
    /// Values that the type may accept, which together cover all its fields and variants.
    pub(crate) samples: Vec<Sample>,
}

impl Inferred {
    pub(crate) fn new(schema: Value, minimal_sample: Option<Sample>) -> Self {
        Self { schema, samples: minimal_sample.iter().cloned().collect(), minimal_sample }
    }

    /// A type that has accepted these samples, of which the first is minimal.
    pub(crate) fn accepting(schema: Value, samples: Vec<Sample>) -> Self {
        Self { schema, minimal_sample: samples.first().cloned(), samples }
    }

    pub(crate) fn unknown_schema(reason: &str) -> Self {
        Self::new(unknown_schema(reason), None)
    }

    /// The union of these types. `keyword` is `anyOf`, or `oneOf` if the types are disjoint.
    pub(crate) fn union(keyword: &str, types: Vec<Self>) -> Self {
        let minimal_sample = types.iter().find_map(|member| member.minimal_sample.clone());
        // Round-robin, so that each type is represented before the limit is reached.
        let samples_at =
            |index| types.iter().filter_map(move |member| member.samples.get(index).cloned());
        let rounds = types.iter().map(|member| member.samples.len()).max().unwrap_or(0);
        let samples = (0..rounds).flat_map(samples_at).take(MAX_SAMPLES).collect();
        Self {
            schema: any_of(keyword, types.into_iter().map(|member| member.schema)),
            minimal_sample,
            samples,
        }
    }

    pub(crate) fn or_null(self) -> Self {
        let null = Self::new(json!({ "type": "null" }), Some(Sample::Null));
        Self { minimal_sample: Some(Sample::Null), ..Self::union("anyOf", vec![self, null]) }
    }
}

/// State carried over from one traversal to the next.
#[derive(Default)]
pub(crate) struct TraversalMemo {
    /// A minimal value for each type identity, used as the base case where a type recurses.
    pub(crate) minimal_samples: BTreeMap<String, Sample>,
    /// The keys of each object that the type has serialized.
    pub(crate) serialized_keys: BTreeSet<BTreeSet<String>>,
    /// Fields that the type reported as missing from samples that were assumed complete.
    pub(crate) missing_fields: BTreeSet<&'static str>,
}

/// A type whose parts are being explored.
struct TypeFrame {
    identity: String,
    /// The key of its definition.
    key: String,
    has_name: bool,
    is_recursive: bool,
}

pub(crate) struct Explorer<'e, 'r> {
    read: &'e mut ReadValue<'r>,
    pub(crate) memo: &'e mut TraversalMemo,
    /// Keyed like `Order#3`, because two types may share a name.
    pub(crate) definitions: BTreeMap<String, Value>,
    /// The recursive types that were re-entered before a valid value was known for them.
    pub(crate) without_base_case: BTreeSet<String>,
    /// Whether any object type did not report its field names to the deserializer.
    pub(crate) has_unlisted_fields: bool,
    stack: Vec<TypeFrame>,
    visited: BTreeMap<String, Inferred>,
    key_count: usize,
    cycle_hits: usize,
    steps: usize,
}

impl<'e, 'r> Explorer<'e, 'r> {
    pub(crate) fn new(read: &'e mut ReadValue<'r>, memo: &'e mut TraversalMemo) -> Self {
        Self {
            read,
            memo,
            definitions: BTreeMap::new(),
            without_base_case: BTreeSet::new(),
            has_unlisted_fields: false,
            stack: Vec::new(),
            visited: BTreeMap::new(),
            key_count: 0,
            cycle_hits: 0,
            steps: 0,
        }
    }

    pub(crate) fn is_exhausted(&self) -> bool {
        self.steps >= MAX_STEPS
    }

    /// Offers a sample to the type at `position`. Once the step budget is exhausted, no sample is
    /// accepted.
    pub(crate) fn try_sample(&mut self, position: &Position, sample: Sample) -> Observations {
        if self.is_exhausted() {
            return Observations::default();
        }
        let observations = position.try_sample(sample, self.read, None);
        self.steps += observations.steps + position.depth() + 1;
        observations
    }

    pub(crate) fn accepts(&mut self, position: &Position, sample: &Sample) -> bool {
        self.try_sample(position, sample.clone()).is_accepted
    }

    /// Returns the first accepted sample. Stops at a panic, because unwinding is slow.
    pub(crate) fn first_accepted(
        &mut self,
        position: &Position,
        samples: &mut dyn Iterator<Item = Sample>,
    ) -> Option<Sample> {
        let outcomes = samples.map(|sample| (self.try_sample(position, sample.clone()), sample));
        let mut outcomes = outcomes.take_while(|(observations, _)| !observations.has_panicked);
        outcomes.find(|(observations, _)| observations.is_accepted).map(|(_, sample)| sample)
    }

    /// Returns the accepted samples, up to the first panic.
    pub(crate) fn all_accepted(
        &mut self,
        position: &Position,
        samples: &mut dyn Iterator<Item = Sample>,
    ) -> Vec<Sample> {
        std::iter::from_fn(|| self.first_accepted(position, samples)).collect()
    }

    /// Offers [`Sample::Probe`], to discover what the type expects. Returns `position`, adjusted to
    /// point at the value to observe.
    pub(crate) fn probe(&mut self, position: Position) -> (Position, Observations) {
        if let Some(observed) = position.to_observed() {
            let observations = self.try_sample(&observed, Sample::Probe);
            let is_buffer =
                matches!(observations.events[..], [TraceEvent::RequestedAny { is_buffer: true }]);
            if !(is_buffer && observations.is_accepted) {
                return (observed, observations);
            }
        }
        let observations = self.try_sample(&position, Sample::Probe);
        (position, observations)
    }

    /// Explores a child of the value at `position`.
    pub(crate) fn explore_child(
        &mut self,
        position: &Position,
        segment: PathSegment,
        name: &str,
    ) -> Inferred {
        let (position, probed) = self.probe(position.child(segment, name));
        self.explore(position, &probed)
    }

    pub(crate) fn explore(&mut self, mut position: Position, probed: &Observations) -> Inferred {
        if position.depth() > MAX_TYPE_DEPTH {
            return Inferred::unknown_schema("the type is nested too deeply");
        }
        let inferred = match probed.events.first() {
            Some(TraceEvent::DeclaredSchema(schema)) => self.explore_declared(&position, schema),
            Some(TraceEvent::Requested(expected)) if probed.has_panicked => {
                // Offer no samples to a scalar type that panicked, because it would panic again.
                let scalar = scalar_schema(expected.kind);
                scalar.map_or_else(
                    || self.explore_expected(&position, expected),
                    |schema| Inferred::new(schema, None),
                )
            }
            Some(TraceEvent::Requested(expected)) => self.explore_expected(&position, expected),
            _ => self.explore_unhinted(&mut position, probed),
        };
        // If the budget is exhausted, the result may be partly wrong.
        if self.is_exhausted() {
            Inferred::unknown_schema("the type is too large")
        } else {
            inferred
        }
    }

    fn explore_expected(&mut self, position: &Position, expected: &ExpectedType) -> Inferred {
        let mut expected = expected.clone();
        // Inside an `untagged` enum, the fields of the other variants would also respond to the
        // probe.
        if expected.identity.starts_with("struct ") && position.untagged_enums.is_empty() {
            expected.identity += &self.field_types(position).join(", ");
        }
        self.explore_memoized(position, &expected, &mut |explorer, position| match expected.kind {
            Kind::Option => explorer.explore_child(position, PathSegment::Some, "").or_null(),
            Kind::List => explorer.infer_list(position),
            Kind::Tuple(length) => explorer.infer_tuple(position, length),
            Kind::Map => explorer.infer_map(position),
            Kind::Object(fields) => explorer.infer_object(position, fields, 1),
            Kind::Enum(variants) => explorer.infer_enum(position, variants),
            scalar => explorer.infer_scalar(position, scalar),
        })
    }

    /// The expected types of a buffered struct's fields, and of their items. When serde buffers the
    /// input, nothing else distinguishes `Page<A>` from `Page<B>`.
    fn field_types(&mut self, position: &Position) -> Vec<String> {
        let mut types = Vec::new();
        for index in 0..MAX_COMPARED_FIELDS {
            let field = position.child(PathSegment::Field(Vec::new(), Sample::Integer(index)), "");
            let before = types.len();
            for sample in [Sample::Probe, Sample::list([Sample::Probe])] {
                for event in self.try_sample(&field, sample).events {
                    if let TraceEvent::Expected(text) = event {
                        types.push(text);
                    }
                }
            }
            if types.len() == before {
                break;
            }
        }
        types
    }

    /// Explores a type that gave no type hint: it deserializes any value, or reads from a buffer.
    fn explore_unhinted(&mut self, position: &mut Position, probed: &Observations) -> Inferred {
        let mut types = Vec::new();
        let mut declared = Vec::new();
        let mut untagged_enums = Vec::new();
        for event in &probed.events {
            match event {
                TraceEvent::Expected(text) => types.push(ExpectedType::from_expecting(text)),
                TraceEvent::DeclaredSchema(schema) => declared.push(*schema),
                TraceEvent::NoVariant(name) => untagged_enums.push(name.clone()),
                _ => {}
            }
        }
        let mut inner_enums = untagged_enums.clone();
        for outer in std::mem::replace(&mut position.untagged_enums, untagged_enums) {
            inner_enums
                .iter()
                .rposition(|name| *name == outer)
                .map(|index| inner_enums.remove(index));
        }
        let accepts_null = self.accepts(position, &Sample::Null);
        let has_null = types.iter().any(|expected| expected.kind == Kind::Null);
        let mut union = ExpectedType::plain(Kind::Unknown);
        if let Some(name) = inner_enums.last() {
            union.name = pascal_case(name);
            union.identity = format!("untagged enum {name}");
        }
        let inferred = self.explore_memoized(position, &union, &mut |explorer, position| {
            let mut inferred = explorer.alternatives(position, &types);
            inferred
                .extend(declared.iter().map(|schema| explorer.explore_declared(position, schema)));
            let is_unknown = types.iter().any(|expected| expected.kind == Kind::Unknown);
            if inferred.is_empty() || is_unknown || !inner_enums.is_empty() || probed.is_accepted {
                explorer.infer_by_probing(position, &types, inferred)
            } else {
                Inferred::union("anyOf", inferred)
            }
        });
        if accepts_null && !has_null { inferred.or_null() } else { inferred }
    }

    /// Explores each type expected at one position. Multiple types are the variants of an
    /// `untagged` enum.
    fn alternatives(&mut self, position: &Position, types: &[ExpectedType]) -> Vec<Inferred> {
        let mut distinct: Vec<&ExpectedType> = Vec::new();
        for expected in types.iter().filter(|expected| expected.kind != Kind::Unknown) {
            if !distinct.contains(&expected) {
                distinct.push(expected);
            }
        }
        let is_object =
            |expected: &ExpectedType| matches!(expected.kind, Kind::Object(_) | Kind::Map);
        let objects = distinct.iter().filter(|expected| is_object(expected)).count();
        if objects > 1 {
            distinct.retain(|expected| !is_object(expected));
        }
        let mut inferred: Vec<_> =
            distinct.iter().map(|expected| self.explore_expected(position, expected)).collect();
        // When several types deserialize from a list, errors do not reveal which type an item
        // belongs to.
        let reads_list = |expected: &&ExpectedType| {
            matches!(expected.kind, Kind::Tuple(_) | Kind::List | Kind::Object(_))
        };
        if types.iter().filter(reads_list).count() > 1 {
            let tuples = inferred.iter_mut().zip(&distinct);
            for (tuple, _) in tuples.filter(|(_, expected)| matches!(expected.kind, Kind::Tuple(_)))
            {
                tuple.schema =
                    mark_incomplete(json!({ "type": "array" }), "a tuple in an `untagged` enum");
            }
        }
        if objects > 1 {
            inferred.push(self.infer_object(position, None, objects));
        }
        // A struct also deserializes from a list. Do not mistake its first field for an item of a
        // sibling list.
        if position.is_item() && inferred.iter().any(|member| member.minimal_sample.is_some()) {
            inferred.retain(|member| member.minimal_sample.is_some());
        }
        inferred
    }

    /// Explores a type with `infer`, unless it was already visited. A named or recursive type
    /// becomes a definition.
    pub(crate) fn explore_memoized(
        &mut self,
        position: &Position,
        expected: &ExpectedType,
        infer: &mut dyn FnMut(&mut Self, &Position) -> Inferred,
    ) -> Inferred {
        let is_variant = expected.name.is_empty() && matches!(expected.kind, Kind::Object(_));
        let has_name = !expected.name.is_empty() || is_variant;
        if expected.identity.is_empty() && !has_name {
            return infer(self, position);
        }
        if let Some(visited) = self.lookup_visited(position, expected, has_name) {
            return visited;
        }
        let position =
            position.named(if expected.name.is_empty() { &position.name } else { &expected.name });
        let identity = expected.identity.clone();
        let key = self.new_key(&position.name);
        self.stack.push(TypeFrame { identity, key, has_name, is_recursive: false });
        let cycle_hits_before = self.cycle_hits;
        let mut inferred = infer(self, &position);
        let Some(TypeFrame { identity, key, is_recursive, .. }) = self.stack.pop() else {
            return inferred;
        };
        if has_name || is_recursive {
            let schema = std::mem::replace(&mut inferred.schema, reference(&key));
            self.definitions.insert(key, schema);
            if let Some(minimal_sample) = &inferred.minimal_sample {
                self.memo.minimal_samples.insert(identity.clone(), minimal_sample.clone());
            }
            // Mutually recursive types are too expensive to explore again at each position.
            if expected.is_unique || self.cycle_hits > cycle_hits_before {
                self.visited.insert(identity, inferred.clone());
            }
        }
        inferred
    }

    fn lookup_visited(
        &mut self,
        position: &Position,
        expected: &ExpectedType,
        has_name: bool,
    ) -> Option<Inferred> {
        let identity = Some(&expected.identity).filter(|identity| !identity.is_empty())?;
        // If a cycle contains a named type, break the cycle at that type.
        let inner = self.stack.iter().enumerate().rev();
        let mut inner = inner.take_while(|(_, frame)| has_name || !frame.has_name);
        let frame = inner.find(|(_, frame)| frame.identity == *identity).map(|(index, _)| index);
        let mut inferred = match frame.and_then(|index| self.stack.get(index)) {
            Some(frame) => Inferred::new(
                reference(&frame.key),
                self.memo.minimal_samples.get(identity).cloned(),
            ),
            None => self.visited.get(identity)?.clone(),
        };
        // Recheck the cached sample: the enclosing type may validate it, or this may be a different
        // type with the same name.
        if let Some(minimal_sample) = inferred.minimal_sample.take() {
            let fallback_samples =
                inferred.samples.iter().cloned().chain(minimal_sample.variations());
            inferred.minimal_sample = self.first_accepted(
                position,
                &mut [minimal_sample].into_iter().chain(fallback_samples),
            );
            if inferred.minimal_sample.is_none() && !expected.is_unique {
                return None;
            }
        } else if frame.is_some() {
            self.without_base_case.insert(identity.clone());
        }
        if let Some(frame) = frame.and_then(|index| self.stack.get_mut(index)) {
            frame.is_recursive = true;
        }
        self.cycle_hits += usize::from(frame.is_some() || !expected.is_unique);
        Some(inferred)
    }

    /// Whether the innermost type is an enum with `tag` and `content`.
    pub(crate) fn is_in_adjacent_enum(&self) -> bool {
        self.stack.last().is_some_and(|frame| frame.identity.starts_with(ADJACENTLY_TAGGED))
    }

    fn new_key(&mut self, name: &str) -> String {
        self.key_count += 1;
        let starts_with_letter = name.starts_with(|c: char| c.is_ascii_alphabetic());
        format!("{}{name}#{}", if starts_with_letter { "" } else { "Value" }, self.key_count)
    }

    /// Registers a schema as a definition, and returns a reference to it.
    pub(crate) fn define(&mut self, name: &str, schema: Value) -> Value {
        let key = self.new_key(name);
        let reference = reference(&key);
        self.definitions.insert(key, schema);
        reference
    }

    /// Handles a type that declares its own schema. The schema's `examples` are the samples.
    fn explore_declared(&mut self, position: &Position, schema: &str) -> Inferred {
        let schema =
            serde_json::from_str(schema).ok().filter(crate::definitions::is_self_contained);
        let Some(mut schema) = schema else {
            return Inferred::unknown_schema(
                "the declared schema is not a JSON object, or contains a `$ref`",
            );
        };
        let examples = schema.get("examples").and_then(Value::as_array).into_iter().flatten();
        let minimal_sample = self.first_accepted(position, &mut examples.map(Sample::from_json));
        if let Some(name) = schema.get("title").and_then(Value::as_str).map(pascal_case) {
            schema = self.define(&name, schema);
        }
        Inferred::new(schema, minimal_sample)
    }
}
