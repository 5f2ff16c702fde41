//! Finds the optional fields and the aliases of one shape of an object.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::json;

use super::{ObjectShape, ObjectSite};
use crate::infer::explorer::Explorer;
use crate::probe::expected_type::Kind;
use crate::probe::notes::{Observations, TraceEvent, expected_kinds};
use crate::probe::position::Position;
use crate::probe::sample::{Sample, TEXT};

/// The maximum number of fields that are looked up by index.
const MAX_FIELD_INDEX: i64 = 1024;

impl Explorer<'_, '_> {
    /// Adds the optional fields, except the names in `reserved`, which belong to other shapes.
    pub(super) fn add_optional(
        &mut self,
        site: ObjectSite<'_>,
        shape: &mut ObjectShape,
        reserved: &BTreeSet<String>,
    ) {
        let ObjectSite { position, declared_fields, is_union } = site;
        let mut names: BTreeSet<String> =
            declared_fields.into_iter().flatten().map(|name| (*name).to_owned()).collect();
        if declared_fields.is_none() {
            if !is_union {
                names.extend(self.names_by_index(position, shape));
            }
            // Flattened structs ignore indices, so their fields are discovered from serialized
            // output.
            let required = shape.names();
            let serialized_keys =
                self.memo.serialized_keys.iter().filter(|keys| keys.is_superset(&required));
            names.extend(serialized_keys.flatten().cloned());
            names.extend(self.memo.missing_fields.iter().map(|name| (*name).to_owned()));
        }

        for name in names.difference(reserved) {
            if shape.has_field(name) {
                continue;
            }
            let key = Sample::text(name);
            let (field, probed) =
                self.probe(shape.field_position(position, key.clone(), name, declared_fields));
            if declared_fields.is_none() && !self.is_consumed(position, shape, &probed) {
                continue;
            }
            if declared_fields.is_none() && expected_kinds(&probed).contains(&Kind::Identifier) {
                shape.incomplete_reason =
                    Some(format!("the optional flattened enum with the tag `{name}`"));
                continue;
            }
            let inferred = self.explore(field, &probed);
            let is_field = match (declared_fields, inferred.minimal_sample.clone()) {
                // Serde's errors use a field's name, not an alias.
                (Some(_), Some(value)) => {
                    let duplicated = Sample::map([(key.clone(), value), (key, Sample::Null)]);
                    duplicate_field_name(&self.try_sample(position, duplicated))
                        .is_none_or(|known| known == name)
                }
                (Some(_), None) => true,
                // A flattened map accepts every name, including duplicates. A unit variant accepts
                // `null` as its content.
                (None, minimal_sample) => {
                    let is_content =
                        !shape.tags.is_empty() && inferred.schema == json!({ "type": "null" });
                    !is_content
                        && (minimal_sample.is_some()
                            || self.flattened_map(position, shape).is_none())
                }
            };
            if is_field {
                shape.fields.push((name.clone(), Rc::new(inferred)));
            } else if declared_fields.is_some() {
                shape.aliases.push(name.clone());
            }
        }
    }

    /// Discovers field names by index. Serde accepts a field's index in place of its name, and
    /// reveals the name in the duplicate field error.
    fn names_by_index(&mut self, position: &Position, shape: &mut ObjectShape) -> Vec<String> {
        let mut names = Vec::new();
        for index in 0..MAX_FIELD_INDEX {
            let field = shape.field_position(position, Sample::Integer(index), "", None);
            let probed = self.try_sample(&field, Sample::Probe);
            if !self.is_consumed(position, shape, &probed) {
                break;
            }
            let values = [Sample::Null, Sample::Integer(1), Sample::text(TEXT), Sample::Bool(true)];
            let values = values.into_iter().chain([Sample::list([]), Sample::map([])]);
            let named = values.map(|value| duplicate_field_name(&self.try_sample(&field, value)));
            names.extend(
                duplicate_field_name(&probed).or_else(|| named.flatten().next()).map(str::to_owned),
            );
        }
        names
    }
}

fn duplicate_field_name(observations: &Observations) -> Option<&'static str> {
    observations.events.iter().find_map(|event| match event {
        TraceEvent::Duplicate(name) => Some(*name),
        _ => None,
    })
}
