//! Structs, and enums that serialize like structs: with `tag`, or `untagged`.
//!
//! Starting from an empty object, each field that serde reports as missing is added until the
//! object is accepted. These fields are required. If a field is a tag, or several fields are
//! reported missing together, the search branches, and each branch yields one form of the object.
//! The optional fields are then added to each form.

use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::{Value, json};

use crate::collections::{combinations, object};
use crate::definitions::{ALIASES, with_gap};
use crate::expected_type::{Kind, pascal_case};
use crate::explorer::{Explorer, Inferred};
use crate::notes::{Note, Observations, kinds};
use crate::position::{Position, Step};
use crate::sample::{Sample, TEXT, UNKNOWN};

/// The maximum number of forms per object, and of fields looked up by index.
const MAX_FORMS: usize = 1024;
const MAX_INDEX: i64 = 1024;
/// The number of values tried for a field to distinguish the variants of an `untagged` enum.
const MAX_CHOICES: usize = 16;

/// The names and aliases of the fields, if the type lists them.
type FieldNames = Option<&'static [&'static str]>;

/// One form of an object.
#[derive(Clone, Default)]
struct Form {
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
    minimal: Option<Sample>,
    gap: Option<String>,
}

impl Form {
    fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(known, _)| known == name)
    }

    fn names(&self) -> BTreeSet<String> {
        self.fields.iter().map(|(name, _)| name.clone()).collect()
    }

    fn with_required(&self, name: &str, inferred: &Rc<Inferred>, value: Option<&Sample>) -> Self {
        let mut form = Self { minimal: None, required: self.required + 1, ..self.clone() };
        form.fields.push((name.to_owned(), Rc::clone(inferred)));
        form.required_entries.extend(value.map(|value| (Sample::text(name), value.clone())));
        form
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
        position.named(&self.name).child(Step::Field(before, key), name)
    }
}

fn duplicate(observations: &Observations) -> Option<&'static str> {
    observations.notes.iter().find_map(|note| match note {
        Note::Duplicate(name) => Some(*name),
        _ => None,
    })
}

pub(super) fn missing(observations: &Observations) -> Vec<&'static str> {
    let name = |note: &Note| if let Note::Missing(name) = note { Some(*name) } else { None };
    observations.notes.iter().filter_map(name).collect()
}

impl Explorer<'_, '_> {
    /// `variants` is the number of structs that are expected here: more than one in an `untagged` enum.
    pub(super) fn object(
        &mut self,
        position: &Position,
        declared_fields: FieldNames,
        variants: usize,
    ) -> Inferred {
        self.has_unlisted_fields |= declared_fields.is_none();
        let is_union = variants > 1;
        let (forms, is_complete) = self.forms(position, declared_fields, is_union);
        let tags: BTreeSet<_> = forms.iter().map(|form| &form.tags).collect();
        let is_exclusive = !is_union && tags.len() == forms.len();
        // Errors do not identify their variant, so if forms overlap, a field that one form requires
        // is never added to another form as optional.
        let reserved = forms.iter().filter(|_| !is_exclusive).flat_map(Form::names).collect();
        let has_names = forms.len() > 1;
        let count = forms.len();
        let mut members = Vec::new();
        for mut form in forms {
            if has_names && form.tags.is_empty() {
                let last = form.fields.last().map_or("", |(name, _)| name);
                form.name = pascal_case(&format!("{} {last}", form.name));
            }
            self.add_optional(position, &mut form, declared_fields, is_union, &reserved);
            let mut inferred = self.finish(position, &form, declared_fields, is_union);
            if has_names {
                inferred.schema = self.define(&form.name, inferred.schema);
            }
            members.push(inferred);
        }
        if is_complete && count >= variants {
            return Inferred::union(if is_exclusive { "oneOf" } else { "anyOf" }, members);
        }
        let others = with_gap(json!({ "type": "object" }), "some variants of the type");
        members.push(Inferred::new(others, None));
        Inferred::union("anyOf", members)
    }

    /// Finds the forms with their required fields, and whether that list of forms is complete.
    fn forms(
        &mut self,
        position: &Position,
        declared_fields: FieldNames,
        is_union: bool,
    ) -> (Vec<Form>, bool) {
        let first = Form { name: position.name.clone(), ..Form::default() };
        let mut stack = vec![(first, Vec::new())];
        let mut forms = Vec::<Form>::new();
        let mut seen = BTreeSet::new();
        while let Some((mut form, previously_missing)) = stack.pop() {
            if forms.len() >= MAX_FORMS || self.is_exhausted() {
                return (forms, false);
            }
            let sample = Sample::map(form.required_entries.clone());
            let observations = self.offer(position, sample.clone());
            let missing_fields = missing(&observations);
            let state = |form: &Form| {
                (form.tags.clone(), form.names(), missing_fields.clone(), observations.is_accepted)
            };
            if declared_fields.is_none() && !seen.insert(state(&form)) {
                continue;
            }
            // A field that was already missing before the last field was added belongs to another
            // variant.
            let mut new = missing_fields.clone();
            for before in &previously_missing {
                new.iter().position(|name| name == before).map(|index| new.remove(index));
            }
            let mut next = Vec::new();
            if is_union || !observations.is_accepted {
                let mut tried = BTreeSet::new();
                for name in new.into_iter().filter(|name| !form.has(name) && tried.insert(*name)) {
                    next.extend(self.require(position, &form, name, declared_fields, is_union));
                }
            }
            let mut is_form = observations.is_accepted;
            if observations.is_accepted {
                form.minimal = Some(sample);
            } else if next.is_empty() {
                // The type validates its fields, or the last field was a dead end.
                if !observations.has_panicked {
                    form.minimal =
                        self.first_accepted(position, &mut sample.variations().into_iter());
                }
                let is_dead_end =
                    is_union || missing_fields.iter().any(|name| previously_missing.contains(name));
                is_form = form.minimal.is_some() || !is_dead_end;
                if observations.notes.iter().any(|note| matches!(note, Note::NoFlattenedVariant)) {
                    form.gap =
                        Some("a flattened enum without a tag, and the fields after it".into());
                }
            }
            let (with_gaps, next): (Vec<_>, Vec<_>) =
                next.into_iter().partition(|it| it.gap.is_some());
            for form in is_form.then_some(form).into_iter().chain(with_gaps) {
                if !forms
                    .iter()
                    .any(|known| known.tags == form.tags && known.names() == form.names())
                {
                    forms.push(form);
                }
            }
            stack.extend(next.into_iter().rev().map(|form| (form, missing_fields.clone())));
        }
        (forms, true)
    }

    /// Extends `form` with this field. Returns no forms if the field does not belong to this
    /// object.
    fn require(
        &mut self,
        position: &Position,
        form: &Form,
        name: &str,
        declared_fields: FieldNames,
        is_union: bool,
    ) -> Vec<Form> {
        let (field, probed) =
            self.probe(form.field_position(position, Sample::text(name), name, declared_fields));
        let is_field = match declared_fields {
            Some(members) => members.contains(&name),
            None => self.is_consumed(position, form, &probed),
        };
        if !is_field {
            return Vec::new();
        }
        if declared_fields.is_none() && self.is_tag(position, (&field, &probed), form, name) {
            let variants = self.variants(&field);
            let with_tag = |variant: &&'static str| {
                let value = Sample::text(variant);
                let schema = json!({ "type": "string", "const": variant });
                let tag = Rc::new(Inferred::new(schema, Some(value.clone())));
                let tagged = form.with_required(name, &tag, Some(&value));
                Form {
                    name: pascal_case(&format!("{} {variant}", form.name)),
                    tags: [&form.tags[..], &[*variant]].concat(),
                    ..tagged
                }
            };
            if variants.is_empty() {
                let tag = Rc::new(Inferred::new(
                    json!({ "type": "string" }),
                    Some(Sample::text(UNKNOWN)),
                ));
                let mut form = form.with_required(name, &tag, tag.minimal.as_ref());
                form.minimal = self.first_accepted(
                    position,
                    &mut [Sample::map(form.required_entries.clone())].into_iter(),
                );
                form.gap = Some("the variants of an enum with `tag` and `other`".into());
                return vec![form];
            }
            return variants.iter().map(with_tag).collect();
        }
        let inferred = Rc::new(self.explore(field, &probed));
        if inferred.minimal.is_none() {
            let gap =
                format!("which fields are required, because `{name}` rejects all sample values");
            return vec![Form { gap: Some(gap), ..form.with_required(name, &inferred, None) }];
        }
        let choices = inferred.samples.iter().take(if is_union { MAX_CHOICES } else { 0 });
        inferred
            .minimal
            .iter()
            .chain(choices)
            .map(|it| form.with_required(name, &inferred, Some(it)))
            .collect()
    }

    /// Whether the probe value in a field of `form` was consumed by some type's deserializer.
    fn is_consumed(&mut self, position: &Position, form: &Form, probed: &Observations) -> bool {
        let is_consumed = |note: &Note| match note {
            Note::Requested(_)
            | Note::Expected(_)
            | Note::DeclaredSchema(_)
            | Note::Duplicate(_) => true,
            Note::RequestedAny { is_buffer } => !is_buffer,
            _ => false,
        };
        if probed.has_panicked || probed.notes.iter().any(is_consumed) {
            return true;
        }
        // The type may have rejected the probe with a custom error.
        let others = |observations: &Observations| {
            observations.notes.iter().filter(|it| matches!(it, Note::Other)).count()
        };
        let unknown = form.field_position(position, Sample::text(UNKNOWN), "", None);
        others(probed) > 0 && others(probed) > others(&self.offer(&unknown, Sample::Probe))
    }

    /// Whether the rest of the object depends on this field.
    fn is_tag(
        &mut self,
        position: &Position,
        (field, probed): (&Position, &Observations),
        form: &Form,
        name: &str,
    ) -> bool {
        let kinds = kinds(probed);
        if kinds.contains(&Kind::Identifier) || form.fields.is_empty() && self.is_in_adjacent_enum()
        {
            return true;
        }
        if !kinds.contains(&Kind::Enum(None)) {
            return false;
        }
        // With `flatten` or `untagged`, a tag may look like an ordinary enum. It is a tag if the
        // next field depends on its variant.
        let mut next = BTreeSet::new();
        for variant in self.variants(field).into_iter().map(Sample::text) {
            if !self.accepts(field, &variant) {
                return false;
            }
            let form = form.with_required(name, &Rc::default(), Some(&variant));
            let missing_fields =
                missing(&self.offer(position, Sample::map(form.required_entries.clone())));
            let content = missing_fields
                .first()
                .map(|it| form.field_position(position, Sample::text(it), "", None));
            let notes = content.map(|content| self.offer(&content, Sample::Probe).notes);
            next.insert(format!("{missing_fields:?} {notes:?}"));
        }
        next.len() > 1
    }

    /// Adds the optional fields, except the names in `reserved`, which belong to other forms.
    fn add_optional(
        &mut self,
        position: &Position,
        form: &mut Form,
        declared_fields: FieldNames,
        is_union: bool,
        reserved: &BTreeSet<String>,
    ) {
        let mut names: BTreeSet<String> =
            declared_fields.into_iter().flatten().map(|it| (*it).to_owned()).collect();
        if declared_fields.is_none() {
            if !is_union {
                names.extend(self.names_by_index(position, form));
            }
            // Flattened structs ignore indices, so their fields are discovered from serialized
            // output.
            let required = form.names();
            let serialized_keys =
                self.memo.serialized_keys.iter().filter(|keys| keys.is_superset(&required));
            names.extend(serialized_keys.flatten().cloned());
            names.extend(self.memo.missing_fields.iter().map(|name| (*name).to_owned()));
        }
        for name in names.difference(reserved) {
            if form.has(name) {
                continue;
            }
            let key = Sample::text(name);
            let (field, probed) =
                self.probe(form.field_position(position, key.clone(), name, declared_fields));
            if declared_fields.is_none() && !self.is_consumed(position, form, &probed) {
                continue;
            }
            if declared_fields.is_none() && kinds(&probed).contains(&Kind::Identifier) {
                form.gap = Some(format!("the optional flattened enum with the tag `{name}`"));
                continue;
            }
            let inferred = self.explore(field, &probed);
            let is_field = match (declared_fields, inferred.minimal.clone()) {
                // Serde's errors use a field's name, not an alias.
                (Some(_), Some(value)) => {
                    let duplicated = Sample::map([(key.clone(), value), (key, Sample::Null)]);
                    duplicate(&self.offer(position, duplicated)).is_none_or(|known| known == name)
                }
                (Some(_), None) => true,
                // A flattened map accepts every name, including duplicates. A unit variant accepts
                // `null` as its content.
                (None, minimal) => {
                    let is_content =
                        !form.tags.is_empty() && inferred.schema == json!({ "type": "null" });
                    !is_content
                        && (minimal.is_some() || self.flattened_map(position, form).is_none())
                }
            };
            if is_field {
                form.fields.push((name.clone(), Rc::new(inferred)));
            } else if declared_fields.is_some() {
                form.aliases.push(name.clone());
            }
        }
    }

    /// Discovers field names by index. Serde accepts a field's index in place of its name, and
    /// reveals the name in the duplicate field error.
    fn names_by_index(&mut self, position: &Position, form: &mut Form) -> Vec<String> {
        let mut names = Vec::new();
        for index in 0..MAX_INDEX {
            let field = form.field_position(position, Sample::Integer(index), "", None);
            let probed = self.offer(&field, Sample::Probe);
            if !self.is_consumed(position, form, &probed) {
                break;
            }
            let values = [Sample::Null, Sample::Integer(1), Sample::text(TEXT), Sample::Bool(true)];
            let values = values.into_iter().chain([Sample::list([]), Sample::map([])]);
            let mut named = values.map(|value| duplicate(&self.offer(&field, value)));
            names.extend(duplicate(&probed).or_else(|| named.find_map(|it| it)).map(str::to_owned));
        }
        names
    }

    /// The position of a flattened map's values, and the response to the probe there.
    fn flattened_map(
        &mut self,
        position: &Position,
        form: &Form,
    ) -> Option<(Position, Observations)> {
        let map_value = Step::Value(form.required_entries.clone(), Sample::text(UNKNOWN));
        let (map_value, probed) = self.probe(position.named(&form.name).child(map_value, "value"));
        probed
            .notes
            .iter()
            .any(|note| matches!(note, Note::Expected(_)))
            .then_some((map_value, probed))
    }

    fn finish(
        &mut self,
        position: &Position,
        form: &Form,
        declared_fields: FieldNames,
        is_union: bool,
    ) -> Inferred {
        let properties =
            form.fields.iter().map(|(name, inferred)| (&**name, inferred.schema.clone()));
        let mut keywords = vec![("type", "object".into()), ("properties", object(properties))];
        let required = form.fields.iter().take(form.required).map(|(name, _)| &**name);
        keywords.extend((form.required > 0).then(|| ("required", required.collect::<Value>())));
        keywords.extend((!form.aliases.is_empty()).then(|| (ALIASES, json!(form.aliases))));
        if !is_union {
            let unknown = form
                .required_entries
                .iter()
                .cloned()
                .chain([(Sample::text(UNKNOWN), Sample::Null)]);
            let notes = self.offer(position, Sample::map(unknown)).notes;
            if notes.iter().any(|note| matches!(note, Note::UnknownField)) {
                keywords.push(("additionalProperties", false.into()));
            } else if declared_fields.is_none()
                && let Some((map_value, probed)) = self.flattened_map(position, form)
            {
                keywords.push(("additionalProperties", self.explore(map_value, &probed).schema));
            }
        }
        let mut schema = object(keywords);
        let are_all_required = declared_fields.is_some_and(|_| form.fields.len() == form.required);
        if let Some(gap) = form.gap.as_ref().filter(|_| !are_all_required) {
            schema = with_gap(schema, gap);
        }
        let parts: Vec<_> = form.fields.iter().map(|(_, inferred)| &**inferred).collect();
        let full = combinations(&parts).map(|row| {
            let entries = form.fields.iter().zip(row);
            Sample::map(entries.filter_map(|((name, _), value)| Some((Sample::text(name), value?))))
        });
        // The minimal sample comes first, so that no limit cuts off the one that has the defaults.
        let samples = form.minimal.clone().into_iter().chain(full);
        let samples = samples.filter(|_| form.minimal.is_some()).collect();
        Inferred { schema, minimal: form.minimal.clone(), samples }
    }
}
