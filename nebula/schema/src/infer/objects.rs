//! Structs, and enums that serialize like structs: with `tag`, or `untagged`.
//!
//! Starting from an empty object, each field that serde reports as missing is added until the
//! object is accepted. These fields are required. If a field is a tag, or several fields are
//! reported missing together, the search branches, and each branch yields one shape of the object.
//! The optional fields are then added to each shape.

mod optional;

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{Value, json};

use crate::definitions::{ALIASES_KEYWORD, mark_incomplete};
use crate::infer::collections::{combinations, object};
use crate::infer::explorer::{Explorer, Inferred};
use crate::probe::expected_type::{Kind, pascal_case};
use crate::probe::notes::{Observations, TraceEvent, expected_kinds};
use crate::probe::position::{PathSegment, Position};
use crate::probe::sample::{Sample, UNKNOWN_NAME};

/// The maximum number of shapes per object.
const MAX_SHAPES: usize = 1024;
/// The number of values tried for a field to distinguish the variants of an `untagged` enum.
const MAX_VALUES_PER_FIELD: usize = 16;

/// The names and aliases of the fields, if the type lists them.
type FieldNames = Option<&'static [&'static str]>;

/// Where an object is expected, and what the type has revealed about it.
#[derive(Clone, Copy)]
struct ObjectSite<'p> {
    position: &'p Position,
    declared_fields: FieldNames,
    /// Several structs are expected here, as in an `untagged` enum.
    is_union: bool,
}

/// One shape of an object.
#[derive(Clone, Default)]
struct ObjectShape {
    name: String,
    /// The fields, with the required fields first.
    fields: Vec<(String, Rc<Inferred>)>,
    required: usize,
    /// Values of the required fields.
    required_entries: Vec<(Sample, Sample)>,
    /// The tag values. They cannot be recovered from `name`, which keeps only ASCII letters and
    /// digits.
    tags: Vec<&'static str>,
    aliases: Vec<String>,
    minimal_sample: Option<Sample>,
    incomplete_reason: Option<String>,
}

impl ObjectShape {
    fn has_field(&self, name: &str) -> bool {
        self.fields.iter().any(|(known, _)| known == name)
    }

    fn names(&self) -> BTreeSet<String> {
        self.fields.iter().map(|(name, _)| name.clone()).collect()
    }

    fn with_required(&self, name: &str, inferred: &Rc<Inferred>, value: Option<&Sample>) -> Self {
        let mut shape = Self { minimal_sample: None, required: self.required + 1, ..self.clone() };
        shape.fields.push((name.to_owned(), Rc::clone(inferred)));
        shape.required_entries.extend(value.map(|value| (Sample::text(name), value.clone())));
        shape
    }

    /// The position of a field. With `flatten` or `tag`, a field is reached only after the
    /// preceding fields.
    fn field_position(
        &self,
        position: &Position,
        key: Sample,
        name: &str,
        declared_fields: FieldNames,
    ) -> Position {
        let before =
            if declared_fields.is_some() { Vec::new() } else { self.required_entries.clone() };
        position.named(&self.name).child(PathSegment::Field(before, key), name)
    }
}

pub(crate) fn missing_field_names(observations: &Observations) -> Vec<&'static str> {
    let name =
        |event: &TraceEvent| if let TraceEvent::Missing(name) = event { Some(*name) } else { None };
    observations.events.iter().filter_map(name).collect()
}

impl Explorer<'_, '_> {
    /// `variants` is the number of structs that are expected here: more than one in an `untagged` enum.
    pub(crate) fn infer_object(
        &mut self,
        position: &Position,
        declared_fields: FieldNames,
        variants: usize,
    ) -> Inferred {
        self.has_unlisted_fields |= declared_fields.is_none();
        let is_union = variants > 1;
        let site = ObjectSite { position, declared_fields, is_union };
        let (shapes, is_complete) = self.find_shapes(site);

        let tags: BTreeSet<_> = shapes.iter().map(|shape| &shape.tags).collect();
        let is_exclusive = !is_union && tags.len() == shapes.len();
        // Errors do not identify their variant, so if shapes overlap, a field that one shape requires
        // is never added to another shape as optional.
        let reserved =
            shapes.iter().filter(|_| !is_exclusive).flat_map(ObjectShape::names).collect();
        let has_multiple_shapes = shapes.len() > 1;
        let count = shapes.len();
        let mut members = Vec::new();
        for mut shape in shapes {
            if has_multiple_shapes && shape.tags.is_empty() {
                let last = shape.fields.last().map_or("", |(name, _)| name);
                shape.name = pascal_case(&format!("{} {last}", shape.name));
            }
            self.add_optional(site, &mut shape, &reserved);
            let mut inferred = self.build_schema(site, &shape);
            if has_multiple_shapes {
                inferred.schema = self.define(&shape.name, inferred.schema);
            }
            members.push(inferred);
        }

        if is_complete && count >= variants {
            return Inferred::union(if is_exclusive { "oneOf" } else { "anyOf" }, members);
        }
        let unknown_variants =
            mark_incomplete(json!({ "type": "object" }), "some variants of the type");
        members.push(Inferred::new(unknown_variants, None));
        Inferred::union("anyOf", members)
    }

    /// Finds the shapes with their required fields, and whether that list of shapes is complete.
    fn find_shapes(&mut self, site: ObjectSite<'_>) -> (Vec<ObjectShape>, bool) {
        let ObjectSite { position, declared_fields, is_union } = site;
        let first = ObjectShape { name: position.name.clone(), ..ObjectShape::default() };
        let mut stack = vec![(first, Vec::new())];
        let mut shapes = Vec::<ObjectShape>::new();
        let mut seen = BTreeSet::new();
        while let Some((mut shape, previously_missing)) = stack.pop() {
            if shapes.len() >= MAX_SHAPES || self.is_exhausted() {
                return (shapes, false);
            }

            let sample = Sample::map(shape.required_entries.clone());
            let observations = self.try_sample(position, sample.clone());
            let missing_fields = missing_field_names(&observations);
            let outcome = (missing_fields.clone(), observations.is_accepted);
            if declared_fields.is_none()
                && !seen.insert((shape.tags.clone(), shape.names(), outcome))
            {
                continue;
            }

            // A field that was already missing before the last field was added belongs to another
            // variant.
            let mut newly_missing = missing_fields.clone();
            for before in &previously_missing {
                if let Some(index) = newly_missing.iter().position(|name| name == before) {
                    newly_missing.remove(index);
                }
            }
            let mut next = Vec::new();
            if is_union || !observations.is_accepted {
                let mut tried = BTreeSet::new();
                for name in newly_missing
                    .into_iter()
                    .filter(|name| !shape.has_field(name) && tried.insert(*name))
                {
                    next.extend(self.add_required(site, &shape, name));
                }
            }

            let mut is_shape = observations.is_accepted;
            if observations.is_accepted {
                shape.minimal_sample = Some(sample);
            } else if next.is_empty() {
                // The type validates its fields, or the last field was a dead end.
                if !observations.has_panicked {
                    shape.minimal_sample =
                        self.first_accepted(position, &mut sample.variations().into_iter());
                }
                let is_dead_end =
                    is_union || missing_fields.iter().any(|name| previously_missing.contains(name));
                is_shape = shape.minimal_sample.is_some() || !is_dead_end;
                if observations
                    .events
                    .iter()
                    .any(|event| matches!(event, TraceEvent::NoFlattenedVariant))
                {
                    shape.incomplete_reason =
                        Some("a flattened enum without a tag, and the fields after it".into());
                }
            }

            let (incomplete, next): (Vec<_>, Vec<_>) =
                next.into_iter().partition(|shape| shape.incomplete_reason.is_some());
            for shape in is_shape.then_some(shape).into_iter().chain(incomplete) {
                if !shapes
                    .iter()
                    .any(|known| known.tags == shape.tags && known.names() == shape.names())
                {
                    shapes.push(shape);
                }
            }
            stack.extend(next.into_iter().rev().map(|shape| (shape, missing_fields.clone())));
        }
        (shapes, true)
    }

    /// Extends `shape` with this field. Returns no shapes if the field does not belong to this
    /// object.
    fn add_required(
        &mut self,
        site: ObjectSite<'_>,
        shape: &ObjectShape,
        name: &str,
    ) -> Vec<ObjectShape> {
        let ObjectSite { position, declared_fields, is_union } = site;
        let (field, probed) =
            self.probe(shape.field_position(position, Sample::text(name), name, declared_fields));
        let is_field = match declared_fields {
            Some(members) => members.contains(&name),
            None => self.is_consumed(position, shape, &probed),
        };
        if !is_field {
            return Vec::new();
        }

        if declared_fields.is_none() && self.is_tag(position, &field, &probed, shape, name) {
            let variants = self.discover_variants(&field);
            let with_tag = |variant: &&'static str| {
                let value = Sample::text(variant);
                let schema = json!({ "type": "string", "const": variant });
                let tag = Rc::new(Inferred::new(schema, Some(value.clone())));
                let tagged = shape.with_required(name, &tag, Some(&value));
                ObjectShape {
                    name: pascal_case(&format!("{} {variant}", shape.name)),
                    tags: [&shape.tags[..], &[*variant]].concat(),
                    ..tagged
                }
            };
            if variants.is_empty() {
                let tag = Rc::new(Inferred::new(
                    json!({ "type": "string" }),
                    Some(Sample::text(UNKNOWN_NAME)),
                ));
                let mut shape = shape.with_required(name, &tag, tag.minimal_sample.as_ref());
                shape.minimal_sample = self.first_accepted(
                    position,
                    &mut [Sample::map(shape.required_entries.clone())].into_iter(),
                );
                shape.incomplete_reason =
                    Some("the variants of an enum with `tag` and `other`".into());
                return vec![shape];
            }
            return variants.iter().map(with_tag).collect();
        }

        let inferred = Rc::new(self.explore(field, &probed));
        if inferred.minimal_sample.is_none() {
            let incomplete_reason =
                format!("which fields are required, because `{name}` rejects all sample values");
            return vec![ObjectShape {
                incomplete_reason: Some(incomplete_reason),
                ..shape.with_required(name, &inferred, None)
            }];
        }
        let choices = inferred.samples.iter().take(if is_union { MAX_VALUES_PER_FIELD } else { 0 });
        inferred
            .minimal_sample
            .iter()
            .chain(choices)
            .map(|value| shape.with_required(name, &inferred, Some(value)))
            .collect()
    }

    /// Whether the probe value in a field of `shape` was consumed by some type's deserializer.
    fn is_consumed(
        &mut self,
        position: &Position,
        shape: &ObjectShape,
        probed: &Observations,
    ) -> bool {
        let is_consumed = |event: &TraceEvent| match event {
            TraceEvent::Requested(_)
            | TraceEvent::Expected(_)
            | TraceEvent::DeclaredSchema(_)
            | TraceEvent::Duplicate(_) => true,
            TraceEvent::RequestedAny { is_buffer } => !is_buffer,
            _ => false,
        };
        if probed.has_panicked || probed.events.iter().any(is_consumed) {
            return true;
        }
        // The type may have rejected the probe with a custom error.
        let count_custom_errors = |observations: &Observations| {
            observations.events.iter().filter(|event| matches!(event, TraceEvent::Other)).count()
        };
        let unknown = shape.field_position(position, Sample::text(UNKNOWN_NAME), "", None);
        count_custom_errors(probed) > 0
            && count_custom_errors(probed)
                > count_custom_errors(&self.try_sample(&unknown, Sample::Probe))
    }

    /// Whether the rest of the object depends on this field.
    fn is_tag(
        &mut self,
        position: &Position,
        field: &Position,
        probed: &Observations,
        shape: &ObjectShape,
        name: &str,
    ) -> bool {
        let kinds = expected_kinds(probed);
        if kinds.contains(&Kind::Identifier)
            || shape.fields.is_empty() && self.is_in_adjacent_enum()
        {
            return true;
        }
        if !kinds.contains(&Kind::Enum(None)) {
            return false;
        }
        // With `flatten` or `untagged`, a tag may look like an ordinary enum. It is a tag if the
        // next field depends on its variant.
        let mut continuations = BTreeSet::new();
        for variant in self.discover_variants(field).into_iter().map(Sample::text) {
            if !self.accepts(field, &variant) {
                return false;
            }
            let shape = shape.with_required(name, &Rc::default(), Some(&variant));
            let missing_fields = missing_field_names(
                &self.try_sample(position, Sample::map(shape.required_entries.clone())),
            );
            let content = missing_fields
                .first()
                .map(|name| shape.field_position(position, Sample::text(name), "", None));
            let events = content.map(|content| self.try_sample(&content, Sample::Probe).events);
            continuations.insert(format!("{missing_fields:?} {events:?}"));
        }
        continuations.len() > 1
    }

    /// The position of a flattened map's values, and the response to the probe there.
    fn flattened_map(
        &mut self,
        position: &Position,
        shape: &ObjectShape,
    ) -> Option<(Position, Observations)> {
        let map_value =
            PathSegment::Value(shape.required_entries.clone(), Sample::text(UNKNOWN_NAME));
        let (map_value, probed) = self.probe(position.named(&shape.name).child(map_value, "value"));
        probed
            .events
            .iter()
            .any(|event| matches!(event, TraceEvent::Expected(_)))
            .then_some((map_value, probed))
    }

    fn build_schema(&mut self, site: ObjectSite<'_>, shape: &ObjectShape) -> Inferred {
        let ObjectSite { position, declared_fields, is_union } = site;
        let properties =
            shape.fields.iter().map(|(name, inferred)| (&**name, inferred.schema.clone()));
        let mut keywords = vec![("type", "object".into()), ("properties", object(properties))];
        let required = shape.fields.iter().take(shape.required).map(|(name, _)| &**name);
        keywords.extend((shape.required > 0).then(|| ("required", required.collect::<Value>())));
        keywords
            .extend((!shape.aliases.is_empty()).then(|| (ALIASES_KEYWORD, json!(shape.aliases))));
        if !is_union {
            let unknown = shape
                .required_entries
                .iter()
                .cloned()
                .chain([(Sample::text(UNKNOWN_NAME), Sample::Null)]);
            let events = self.try_sample(position, Sample::map(unknown)).events;
            if events.iter().any(|event| matches!(event, TraceEvent::UnknownField)) {
                keywords.push(("additionalProperties", false.into()));
            } else if declared_fields.is_none()
                && let Some((map_value, probed)) = self.flattened_map(position, shape)
            {
                keywords.push(("additionalProperties", self.explore(map_value, &probed).schema));
            }
        }

        let mut schema = object(keywords);
        let are_all_required =
            declared_fields.is_some_and(|_| shape.fields.len() == shape.required);
        if let Some(incomplete_reason) =
            shape.incomplete_reason.as_ref().filter(|_| !are_all_required)
        {
            schema = mark_incomplete(schema, incomplete_reason);
        }

        let parts: Vec<_> = shape.fields.iter().map(|(_, inferred)| &**inferred).collect();
        let full = combinations(&parts).map(|row| {
            let entries = shape.fields.iter().zip(row);
            Sample::map(entries.filter_map(|((name, _), value)| Some((Sample::text(name), value?))))
        });
        // The minimal sample comes first, so that no limit cuts off the one that has the defaults.
        let samples = shape.minimal_sample.clone().into_iter().chain(full);
        let samples = samples.filter(|_| shape.minimal_sample.is_some()).collect();
        Inferred { schema, minimal_sample: shape.minimal_sample.clone(), samples }
    }
}
