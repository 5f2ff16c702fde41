//! Numbers, and types whose accepted values can be found only by trial.

use serde_json::{Value, json};

use crate::definitions::with_gap;
use crate::expected_type::{ExpectedType, Kind, scalar_schema};
use crate::explorer::{Explorer, Inferred};
use crate::notes::Note;
use crate::position::Position;
use crate::sample::{PROBE, Sample, TEXT};

const NUMBERS: [i64; 12] = [1, 0, 2, 3, 5, 10, 18, 50, 100, 404, 2000, 10_000];

impl Explorer<'_, '_> {
    pub(super) fn scalar(&mut self, position: &Position, kind: Kind) -> Inferred {
        let schema = scalar_schema(kind).unwrap_or_else(|| json!({}));
        let bytes = |length| Sample::list(vec![Sample::Integer(1); length]);
        let samples: &mut dyn Iterator<Item = Sample> = match kind {
            Kind::Text | Kind::Identifier => return self.text(position),
            Kind::Integer { .. } => return self.integer(position, schema),
            Kind::Bool => {
                let both =
                    self.all_accepted(position, &mut [true, false].into_iter().map(Sample::Bool));
                return Inferred::accepting(schema, both);
            }
            Kind::Float { .. } => &mut NUMBERS.into_iter().map(Sample::Integer),
            Kind::Char => &mut [TEXT, "a", "A"].into_iter().map(Sample::text),
            Kind::Bytes => &mut [1, 16, 32, 4, 8, 12, 20, 64].into_iter().map(bytes),
            _ => &mut [Sample::Null].into_iter(),
        };
        let mut inferred = Inferred::new(schema, self.first_accepted(position, samples));
        // `skip_serializing_if` often omits zero and empty values, and a fraction may be written in
        // another form.
        let extra_samples = match kind {
            Kind::Float { .. } => vec![Sample::Integer(0), Sample::Float(-1.5)],
            Kind::Bytes => vec![bytes(0)],
            _ => Vec::new(),
        };
        if inferred.minimal.is_some() {
            inferred.samples.extend(self.all_accepted(position, &mut extra_samples.into_iter()));
        }
        inferred
    }

    /// No sample is large, because a type may allocate or loop according to its value.
    fn integer(&mut self, position: &Position, schema: Value) -> Inferred {
        let mut numbers = NUMBERS.into_iter().map(Sample::Integer);
        let Some(Sample::Integer(minimal)) = self.first_accepted(position, &mut numbers) else {
            return Inferred::new(schema, None);
        };
        let extra_samples =
            self.all_accepted(position, &mut [127, 0, -1].into_iter().map(Sample::Integer));
        let is_validated =
            minimal != 1 || !matches!(extra_samples.first(), Some(Sample::Integer(127)));
        let mut inferred = Inferred::new(schema, Some(Sample::Integer(minimal)));
        inferred
            .samples
            .extend(extra_samples.into_iter().filter(|it| !matches!(it, Sample::Integer(127))));
        if is_validated && let Some(keywords) = inferred.schema.as_object_mut() {
            keywords.insert("examples".to_owned(), json!([minimal]));
            inferred.schema = with_gap(inferred.schema, "which numbers the type accepts");
        }
        inferred
    }

    /// Tries each JSON type that is not in `known`, and adds the accepted types to `inferred`.
    pub(super) fn infer_by_trial(
        &mut self,
        position: &Position,
        known: &[ExpectedType],
        mut inferred: Vec<Inferred>,
    ) -> Inferred {
        // In serde's buffer, a `char` accepts the probe.
        if self.accepts(position, &Sample::Char(PROBE))
            && !self.accepts(position, &Sample::text("AA"))
        {
            inferred.push(self.scalar(position, Kind::Char));
            if known.is_empty() && position.untagged.is_empty() {
                return Inferred::union("anyOf", inferred);
            }
        }
        let is_known =
            |predicate: fn(Kind) -> bool| known.iter().any(|expected| predicate(expected.kind));
        let mut if_accepted = |sample: Sample| self.accepts(position, &sample).then_some(sample);
        let boolean = if_accepted(Sample::Bool(true));
        let fraction = if_accepted(Sample::Float(1.5));
        let list = if_accepted(Sample::list([])).filter(|_| !is_known(|kind| kind == Kind::List));
        let object = self.offer(position, Sample::map([]));
        let text = self.text(position);
        let accepts_all_scalars = boolean.is_some() && fraction.is_some() && text.minimal.is_some();
        if accepts_all_scalars && object.is_accepted {
            return Inferred::new(json!({}), text.minimal);
        }
        let is_type_error = |note: &Note| matches!(note, Note::WrongType | Note::Missing(_));
        if known.is_empty() && !object.is_accepted && !object.notes.iter().any(is_type_error) {
            // The type may still accept objects that none of the samples cover.
            return Inferred {
                schema: Inferred::gap(
                    "the type deserializes any value and validates it with custom code",
                )
                .schema,
                ..text
            };
        }
        if !is_known(|kind| kind == Kind::Text) && text.minimal.is_some() {
            inferred.push(text);
        }
        let mut add = |schema: Value, minimal: Option<Sample>| {
            inferred.extend(minimal.map(|minimal| Inferred::new(schema, Some(minimal))));
        };
        if !is_known(|kind| kind == Kind::Bool) {
            add(json!({ "type": "boolean" }), boolean);
        }
        if fraction.is_some() && !is_known(|kind| matches!(kind, Kind::Float { .. })) {
            add(json!({ "type": "number" }), fraction);
        } else if !is_known(|kind| matches!(kind, Kind::Float { .. } | Kind::Integer { .. })) {
            let integer =
                self.first_accepted(position, &mut NUMBERS.into_iter().map(Sample::Integer));
            add(json!({ "type": "integer" }), integer);
        }
        if list.is_some() && !is_known(|kind| matches!(kind, Kind::Object(_) | Kind::Tuple(_))) {
            inferred.push(self.list(position));
        }
        // Missing fields may also belong to another variant of an enclosing enum.
        let has_missing_fields = object.notes.iter().any(|note| matches!(note, Note::Missing(_)));
        if (object.is_accepted || has_missing_fields)
            && !is_known(|kind| matches!(kind, Kind::Object(_) | Kind::Map))
        {
            let object = self.object(position, None, 1);
            inferred.extend(Some(object).filter(|object| object.minimal.is_some()));
        }
        if inferred.is_empty() {
            Inferred::gap("the type rejects all sample values")
        } else {
            Inferred::union("anyOf", inferred)
        }
    }
}
