//! Numbers, and types whose accepted values can be found only by trial.

use serde_json::{Value, json};

use crate::definitions::with_gap;
use crate::explorer::{Explorer, Inferred};
use crate::notes::Note;
use crate::place::Place;
use crate::sample::{PROBE, Sample, TEXT};
use crate::wanted::{ExpectedType, Kind, schema_of};

const NUMBERS: [i64; 12] = [1, 0, 2, 3, 5, 10, 18, 50, 100, 404, 2000, 10_000];

impl Explorer<'_, '_> {
    pub(super) fn scalar(&mut self, place: &Place, kind: Kind) -> Inferred {
        let schema = schema_of(kind).unwrap_or_else(|| json!({}));
        let bytes = |length| Sample::list(vec![Sample::Integer(1); length]);
        let samples: &mut dyn Iterator<Item = Sample> = match kind {
            Kind::Text | Kind::Identifier => return self.text(place),
            Kind::Integer { .. } => return self.integer(place, schema),
            Kind::Bool => {
                let both =
                    self.all_accepted(place, &mut [true, false].into_iter().map(Sample::Bool));
                return Inferred::accepting(schema, both);
            }
            Kind::Float { .. } => &mut NUMBERS.into_iter().map(Sample::Integer),
            Kind::Char => &mut [TEXT, "a", "A"].into_iter().map(Sample::text),
            Kind::Bytes => &mut [1, 16, 32, 4, 8, 12, 20, 64].into_iter().map(bytes),
            _ => &mut [Sample::Null].into_iter(),
        };
        let mut found = Inferred::new(schema, self.first_accepted(place, samples));
        // `skip_serializing_if` often omits zero and empty values, and a fraction may be written in
        // another form.
        let more = match kind {
            Kind::Float { .. } => vec![Sample::Integer(0), Sample::Float(-1.5)],
            Kind::Bytes => vec![bytes(0)],
            _ => Vec::new(),
        };
        if found.least.is_some() {
            found.samples.extend(self.all_accepted(place, &mut more.into_iter()));
        }
        found
    }

    /// No sample is large, because a type may allocate or loop according to its value.
    fn integer(&mut self, place: &Place, schema: Value) -> Inferred {
        let mut numbers = NUMBERS.into_iter().map(Sample::Integer);
        let Some(Sample::Integer(least)) = self.first_accepted(place, &mut numbers) else {
            return Inferred::new(schema, None);
        };
        let more = self.all_accepted(place, &mut [127, 0, -1].into_iter().map(Sample::Integer));
        let is_checked = least != 1 || !matches!(more.first(), Some(Sample::Integer(127)));
        let mut found = Inferred::new(schema, Some(Sample::Integer(least)));
        found.samples.extend(more.into_iter().filter(|it| !matches!(it, Sample::Integer(127))));
        if is_checked && let Some(keywords) = found.schema.as_object_mut() {
            keywords.insert("examples".to_owned(), json!([least]));
            found.schema = with_gap(found.schema, "which numbers the type accepts");
        }
        found
    }

    /// Tries each JSON type that is not in `known`, and adds the accepted types to `found`.
    pub(super) fn by_trial(
        &mut self,
        place: &Place,
        known: &[ExpectedType],
        mut found: Vec<Inferred>,
    ) -> Inferred {
        // In serde's buffer, a `char` accepts the probe.
        if self.accepts(place, &Sample::Char(PROBE)) && !self.accepts(place, &Sample::text("AA")) {
            found.push(self.scalar(place, Kind::Char));
            if known.is_empty() && place.untagged.is_empty() {
                return Inferred::union("anyOf", found);
            }
        }
        let has = |is: fn(Kind) -> bool| known.iter().any(|wanted| is(wanted.kind));
        let mut only = |sample: Sample| self.accepts(place, &sample).then_some(sample);
        let boolean = only(Sample::Bool(true));
        let fraction = only(Sample::Float(1.5));
        let list = only(Sample::list([])).filter(|_| !has(|kind| kind == Kind::List));
        let object = self.offer(place, Sample::map([]));
        let text = self.text(place);
        let takes_all = boolean.is_some() && fraction.is_some() && text.least.is_some();
        if takes_all && object.is_accepted {
            return Inferred::new(json!({}), text.least);
        }
        let judges_type = |note: &Note| matches!(note, Note::WrongType | Note::Missing(_));
        if known.is_empty() && !object.is_accepted && !object.notes.iter().any(judges_type) {
            // The type may still accept objects that none of the samples cover.
            return Inferred {
                schema: Inferred::gap(
                    "the type deserializes any value and validates it with custom code",
                )
                .schema,
                ..text
            };
        }
        if !has(|kind| kind == Kind::Text) && text.least.is_some() {
            found.push(text);
        }
        let mut add = |schema: Value, least: Option<Sample>| {
            found.extend(least.map(|least| Inferred::new(schema, Some(least))));
        };
        if !has(|kind| kind == Kind::Bool) {
            add(json!({ "type": "boolean" }), boolean);
        }
        if fraction.is_some() && !has(|kind| matches!(kind, Kind::Float { .. })) {
            add(json!({ "type": "number" }), fraction);
        } else if !has(|kind| matches!(kind, Kind::Float { .. } | Kind::Integer { .. })) {
            let whole = self.first_accepted(place, &mut NUMBERS.into_iter().map(Sample::Integer));
            add(json!({ "type": "integer" }), whole);
        }
        if list.is_some() && !has(|kind| matches!(kind, Kind::Object(_) | Kind::Tuple(_))) {
            found.push(self.list(place));
        }
        // Missing fields may also belong to another variant of an enclosing enum.
        let misses = object.notes.iter().any(|note| matches!(note, Note::Missing(_)));
        if (object.is_accepted || misses)
            && !has(|kind| matches!(kind, Kind::Object(_) | Kind::Map))
        {
            let object = self.object(place, None, 1);
            found.extend(Some(object).filter(|object| object.least.is_some()));
        }
        if found.is_empty() {
            Inferred::gap("the type rejects all sample values")
        } else {
            Inferred::union("anyOf", found)
        }
    }
}
