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
use crate::explorer::{Explorer, Inferred};
use crate::notes::{Note, Observations, kinds};
use crate::place::{Place, Step};
use crate::sample::{Sample, TEXT, UNKNOWN};
use crate::wanted::{Kind, pascal_case};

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
    given: Vec<(Sample, Sample)>,
    /// The tag values. They cannot be recovered from `name`, which keeps only ASCII letters and
    /// digits.
    tags: Vec<&'static str>,
    aliases: Vec<String>,
    least: Option<Sample>,
    gap: Option<String>,
}

impl Form {
    fn has(&self, name: &str) -> bool {
        self.fields.iter().any(|(known, _)| known == name)
    }

    fn names(&self) -> BTreeSet<String> {
        self.fields.iter().map(|(name, _)| name.clone()).collect()
    }

    fn with_required(&self, name: &str, found: &Rc<Inferred>, value: Option<&Sample>) -> Self {
        let mut form = Self { least: None, required: self.required + 1, ..self.clone() };
        form.fields.push((name.to_owned(), Rc::clone(found)));
        form.given.extend(value.map(|value| (Sample::text(name), value.clone())));
        form
    }

    /// The position of a field. With `flatten` or `tag`, a field is reached only after the
    /// preceding fields.
    fn place_of(&self, place: &Place, key: Sample, name: &str, listed: FieldNames) -> Place {
        let before = if listed.is_some() { Vec::new() } else { self.given.clone() };
        place.named(&self.name).child(Step::Field(before, key), name)
    }
}

fn duplicate(watch: &Observations) -> Option<&'static str> {
    watch.notes.iter().find_map(|note| match note {
        Note::Duplicate(name) => Some(*name),
        _ => None,
    })
}

pub(super) fn missing(watch: &Observations) -> Vec<&'static str> {
    let name = |note: &Note| if let Note::Missing(name) = note { Some(*name) } else { None };
    watch.notes.iter().filter_map(name).collect()
}

impl Explorer<'_, '_> {
    /// `variants` is the number of structs that are expected here: more than one in an `untagged` enum.
    pub(super) fn object(
        &mut self,
        place: &Place,
        listed: FieldNames,
        variants: usize,
    ) -> Inferred {
        self.has_unlisted |= listed.is_none();
        let is_union = variants > 1;
        let (forms, is_complete) = self.forms(place, listed, is_union);
        let tags: BTreeSet<_> = forms.iter().map(|form| &form.tags).collect();
        let is_exclusive = !is_union && tags.len() == forms.len();
        // Errors do not identify their variant, so if forms overlap, a field that one form requires
        // is never added to another form as optional.
        let taken = forms.iter().filter(|_| !is_exclusive).flat_map(Form::names).collect();
        let has_names = forms.len() > 1;
        let count = forms.len();
        let mut all = Vec::new();
        for mut form in forms {
            if has_names && form.tags.is_empty() {
                let last = form.fields.last().map_or("", |(name, _)| name);
                form.name = pascal_case(&format!("{} {last}", form.name));
            }
            self.add_optional(place, &mut form, listed, is_union, &taken);
            let mut found = self.finish(place, &form, listed, is_union);
            if has_names {
                found.schema = self.define(&form.name, found.schema);
            }
            all.push(found);
        }
        if is_complete && count >= variants {
            return Inferred::union(if is_exclusive { "oneOf" } else { "anyOf" }, all);
        }
        let others = with_gap(json!({ "type": "object" }), "some variants of the type");
        all.push(Inferred::new(others, None));
        Inferred::union("anyOf", all)
    }

    /// Finds the forms with their required fields, and whether that list of forms is complete.
    fn forms(&mut self, place: &Place, listed: FieldNames, is_union: bool) -> (Vec<Form>, bool) {
        let first = Form { name: place.name.clone(), ..Form::default() };
        let mut open = vec![(first, Vec::new())];
        let mut forms = Vec::<Form>::new();
        let mut seen = BTreeSet::new();
        while let Some((mut form, missed_before)) = open.pop() {
            if forms.len() >= MAX_FORMS || self.is_exhausted() {
                return (forms, false);
            }
            let sample = Sample::map(form.given.clone());
            let watch = self.offer(place, sample.clone());
            let missed = missing(&watch);
            let state =
                |form: &Form| (form.tags.clone(), form.names(), missed.clone(), watch.is_accepted);
            if listed.is_none() && !seen.insert(state(&form)) {
                continue;
            }
            // A field that was already missing before the last field was added belongs to another
            // variant.
            let mut new = missed.clone();
            for before in &missed_before {
                new.iter().position(|name| name == before).map(|at| new.remove(at));
            }
            let mut next = Vec::new();
            if is_union || !watch.is_accepted {
                let mut tried = BTreeSet::new();
                for name in new.into_iter().filter(|name| !form.has(name) && tried.insert(*name)) {
                    next.extend(self.require(place, &form, name, listed, is_union));
                }
            }
            let mut is_form = watch.is_accepted;
            if watch.is_accepted {
                form.least = Some(sample);
            } else if next.is_empty() {
                // The type validates its fields, or the last field was a dead end.
                if !watch.has_panicked {
                    form.least = self.first_accepted(place, &mut sample.variations().into_iter());
                }
                let is_dead_end =
                    is_union || missed.iter().any(|name| missed_before.contains(name));
                is_form = form.least.is_some() || !is_dead_end;
                if watch.notes.iter().any(|note| matches!(note, Note::NoFlattenedVariant)) {
                    form.gap =
                        Some("a flattened enum without a tag, and the fields after it".into());
                }
            }
            let (stuck, next): (Vec<_>, Vec<_>) = next.into_iter().partition(|it| it.gap.is_some());
            for form in is_form.then_some(form).into_iter().chain(stuck) {
                if !forms
                    .iter()
                    .any(|known| known.tags == form.tags && known.names() == form.names())
                {
                    forms.push(form);
                }
            }
            open.extend(next.into_iter().rev().map(|form| (form, missed.clone())));
        }
        (forms, true)
    }

    /// Extends `form` with this field. Returns no forms if the field does not belong to this
    /// object.
    fn require(
        &mut self,
        place: &Place,
        form: &Form,
        name: &str,
        listed: FieldNames,
        is_union: bool,
    ) -> Vec<Form> {
        let (field, probed) = self.probe(form.place_of(place, Sample::text(name), name, listed));
        let is_field = match listed {
            Some(all) => all.contains(&name),
            None => self.is_read(place, form, &probed),
        };
        if !is_field {
            return Vec::new();
        }
        if listed.is_none() && self.is_tag(place, (&field, &probed), form, name) {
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
                let mut form = form.with_required(name, &tag, tag.least.as_ref());
                form.least =
                    self.first_accepted(place, &mut [Sample::map(form.given.clone())].into_iter());
                form.gap = Some("the variants of an enum with `tag` and `other`".into());
                return vec![form];
            }
            return variants.iter().map(with_tag).collect();
        }
        let found = Rc::new(self.explore(field, &probed));
        if found.least.is_none() {
            let gap =
                format!("which fields are required, because `{name}` rejects all sample values");
            return vec![Form { gap: Some(gap), ..form.with_required(name, &found, None) }];
        }
        let choices = found.samples.iter().take(if is_union { MAX_CHOICES } else { 0 });
        found
            .least
            .iter()
            .chain(choices)
            .map(|it| form.with_required(name, &found, Some(it)))
            .collect()
    }

    /// Whether the probe value in a field of `form` was consumed by some type's deserializer.
    fn is_read(&mut self, place: &Place, form: &Form, probed: &Observations) -> bool {
        let is_read = |note: &Note| match note {
            Note::Asked(_) | Note::Expected(_) | Note::DeclaredSchema(_) | Note::Duplicate(_) => {
                true
            }
            Note::AskedAny { is_buffer } => !is_buffer,
            _ => false,
        };
        if probed.has_panicked || probed.notes.iter().any(is_read) {
            return true;
        }
        // The type may have rejected the probe with a custom error.
        let others = |watch: &Observations| {
            watch.notes.iter().filter(|it| matches!(it, Note::Other)).count()
        };
        let unknown = form.place_of(place, Sample::text(UNKNOWN), "", None);
        others(probed) > 0 && others(probed) > others(&self.offer(&unknown, Sample::Probe))
    }

    /// Whether the rest of the object depends on this field.
    fn is_tag(
        &mut self,
        place: &Place,
        (field, probed): (&Place, &Observations),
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
            let missed = missing(&self.offer(place, Sample::map(form.given.clone())));
            let content = missed.first().map(|it| form.place_of(place, Sample::text(it), "", None));
            let notes = content.map(|content| self.offer(&content, Sample::Probe).notes);
            next.insert(format!("{missed:?} {notes:?}"));
        }
        next.len() > 1
    }

    /// Adds the optional fields, except the names in `taken`, which belong to other forms.
    fn add_optional(
        &mut self,
        place: &Place,
        form: &mut Form,
        listed: FieldNames,
        is_union: bool,
        taken: &BTreeSet<String>,
    ) {
        let mut names: BTreeSet<String> =
            listed.into_iter().flatten().map(|it| (*it).to_owned()).collect();
        if listed.is_none() {
            if !is_union {
                names.extend(self.names_by_index(place, form));
            }
            // Flattened structs ignore indices, so their fields are discovered from serialized
            // output.
            let required = form.names();
            let written = self.learned.written.iter().filter(|keys| keys.is_superset(&required));
            names.extend(written.flatten().cloned());
            names.extend(self.learned.missed.iter().map(|name| (*name).to_owned()));
        }
        for name in names.difference(taken) {
            if form.has(name) {
                continue;
            }
            let key = Sample::text(name);
            let (field, probed) = self.probe(form.place_of(place, key.clone(), name, listed));
            if listed.is_none() && !self.is_read(place, form, &probed) {
                continue;
            }
            if listed.is_none() && kinds(&probed).contains(&Kind::Identifier) {
                form.gap = Some(format!("the optional flattened enum with the tag `{name}`"));
                continue;
            }
            let found = self.explore(field, &probed);
            let is_field = match (listed, found.least.clone()) {
                // Serde's errors use a field's name, not an alias.
                (Some(_), Some(value)) => {
                    let twice = Sample::map([(key.clone(), value), (key, Sample::Null)]);
                    duplicate(&self.offer(place, twice)).is_none_or(|known| known == name)
                }
                (Some(_), None) => true,
                // A flattened map accepts every name, including duplicates. A unit variant accepts
                // `null` as its content.
                (None, least) => {
                    let is_content =
                        !form.tags.is_empty() && found.schema == json!({ "type": "null" });
                    !is_content && (least.is_some() || self.rest(place, form).is_none())
                }
            };
            if is_field {
                form.fields.push((name.clone(), Rc::new(found)));
            } else if listed.is_some() {
                form.aliases.push(name.clone());
            }
        }
    }

    /// Discovers field names by index. Serde accepts a field's index in place of its name, and
    /// reveals the name in the duplicate field error.
    fn names_by_index(&mut self, place: &Place, form: &mut Form) -> Vec<String> {
        let mut names = Vec::new();
        for index in 0..MAX_INDEX {
            let field = form.place_of(place, Sample::Integer(index), "", None);
            let probed = self.offer(&field, Sample::Probe);
            if !self.is_read(place, form, &probed) {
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
    fn rest(&mut self, place: &Place, form: &Form) -> Option<(Place, Observations)> {
        let rest = Step::Value(form.given.clone(), Sample::text(UNKNOWN));
        let (rest, probed) = self.probe(place.named(&form.name).child(rest, "value"));
        probed.notes.iter().any(|note| matches!(note, Note::Expected(_))).then_some((rest, probed))
    }

    fn finish(
        &mut self,
        place: &Place,
        form: &Form,
        listed: FieldNames,
        is_union: bool,
    ) -> Inferred {
        let properties = form.fields.iter().map(|(name, found)| (&**name, found.schema.clone()));
        let mut keywords = vec![("type", "object".into()), ("properties", object(properties))];
        let required = form.fields.iter().take(form.required).map(|(name, _)| &**name);
        keywords.extend((form.required > 0).then(|| ("required", required.collect::<Value>())));
        keywords.extend((!form.aliases.is_empty()).then(|| (ALIASES, json!(form.aliases))));
        if !is_union {
            let unknown = form.given.iter().cloned().chain([(Sample::text(UNKNOWN), Sample::Null)]);
            let notes = self.offer(place, Sample::map(unknown)).notes;
            if notes.iter().any(|note| matches!(note, Note::UnknownField)) {
                keywords.push(("additionalProperties", false.into()));
            } else if listed.is_none()
                && let Some((rest, probed)) = self.rest(place, form)
            {
                keywords.push(("additionalProperties", self.explore(rest, &probed).schema));
            }
        }
        let mut schema = object(keywords);
        let is_all = listed.is_some_and(|_| form.fields.len() == form.required);
        if let Some(gap) = form.gap.as_ref().filter(|_| !is_all) {
            schema = with_gap(schema, gap);
        }
        let parts: Vec<_> = form.fields.iter().map(|(_, found)| &**found).collect();
        let full = combinations(&parts).map(|row| {
            let entries = form.fields.iter().zip(row);
            Sample::map(entries.filter_map(|((name, _), value)| Some((Sample::text(name), value?))))
        });
        // The minimal sample comes first, so that no limit cuts off the one that has the defaults.
        let samples = form.least.clone().into_iter().chain(full);
        let samples = samples.filter(|_| form.least.is_some()).collect();
        Inferred { schema, least: form.least.clone(), samples }
    }
}
