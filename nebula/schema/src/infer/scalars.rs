//! Numbers, and types whose accepted values can be found only by trial.

use serde_json::{Value, json};

use crate::definitions::mark_incomplete;
use crate::infer::explorer::{Explorer, Inferred};
use crate::probe::expected_type::{ExpectedType, Kind, scalar_schema};
use crate::probe::notes::TraceEvent;
use crate::probe::position::Position;
use crate::probe::sample::{PROBE, Sample, TEXT};

const SAMPLE_NUMBERS: [i64; 12] = [1, 0, 2, 3, 5, 10, 18, 50, 100, 404, 2000, 10_000];

impl Explorer<'_, '_> {
    pub(crate) fn infer_scalar(&mut self, position: &Position, kind: Kind) -> Inferred {
        let schema = scalar_schema(kind).unwrap_or_else(|| json!({}));
        let bytes = |length| Sample::list(vec![Sample::Integer(1); length]);
        let samples: &mut dyn Iterator<Item = Sample> = match kind {
            Kind::Text | Kind::Identifier => return self.infer_string(position),
            Kind::Integer { .. } => return self.infer_integer(position, schema),
            Kind::Bool => {
                let accepted_bools =
                    self.all_accepted(position, &mut [true, false].into_iter().map(Sample::Bool));
                return Inferred::accepting(schema, accepted_bools);
            }
            Kind::Float { .. } => &mut SAMPLE_NUMBERS.into_iter().map(Sample::Integer),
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
        if inferred.minimal_sample.is_some() {
            inferred.samples.extend(self.all_accepted(position, &mut extra_samples.into_iter()));
        }
        inferred
    }

    /// No sample is large, because a type may allocate or loop according to its value.
    fn infer_integer(&mut self, position: &Position, schema: Value) -> Inferred {
        let mut numbers = SAMPLE_NUMBERS.into_iter().map(Sample::Integer);
        let Some(Sample::Integer(minimal_sample)) = self.first_accepted(position, &mut numbers)
        else {
            return Inferred::new(schema, None);
        };
        let extra_samples =
            self.all_accepted(position, &mut [127, 0, -1].into_iter().map(Sample::Integer));
        let is_validated =
            minimal_sample != 1 || !matches!(extra_samples.first(), Some(Sample::Integer(127)));
        let mut inferred = Inferred::new(schema, Some(Sample::Integer(minimal_sample)));
        inferred.samples.extend(
            extra_samples.into_iter().filter(|sample| !matches!(sample, Sample::Integer(127))),
        );
        if is_validated && let Some(keywords) = inferred.schema.as_object_mut() {
            keywords.insert("examples".to_owned(), json!([minimal_sample]));
            inferred.schema = mark_incomplete(inferred.schema, "which numbers the type accepts");
        }
        inferred
    }

    /// Tries each JSON type that is not in `known`, and adds the accepted types to `inferred`.
    pub(crate) fn infer_by_probing(
        &mut self,
        position: &Position,
        known: &[ExpectedType],
        mut inferred: Vec<Inferred>,
    ) -> Inferred {
        // In serde's buffer, a `char` accepts the probe.
        if self.accepts(position, &Sample::Char(PROBE))
            && !self.accepts(position, &Sample::text("AA"))
        {
            inferred.push(self.infer_scalar(position, Kind::Char));
            if known.is_empty() && position.untagged_enums.is_empty() {
                return Inferred::union("anyOf", inferred);
            }
        }
        let is_known =
            |predicate: fn(Kind) -> bool| known.iter().any(|expected| predicate(expected.kind));
        let mut if_accepted = |sample: Sample| self.accepts(position, &sample).then_some(sample);
        let boolean = if_accepted(Sample::Bool(true));
        let fraction = if_accepted(Sample::Float(1.5));
        let list = if_accepted(Sample::list([])).filter(|_| !is_known(|kind| kind == Kind::List));
        let object = self.try_sample(position, Sample::map([]));
        let text = self.infer_string(position);
        let accepts_all_scalars =
            boolean.is_some() && fraction.is_some() && text.minimal_sample.is_some();
        if accepts_all_scalars && object.is_accepted {
            return Inferred::new(json!({}), text.minimal_sample);
        }
        let is_type_error =
            |event: &TraceEvent| matches!(event, TraceEvent::WrongType | TraceEvent::Missing(_));
        if known.is_empty() && !object.is_accepted && !object.events.iter().any(is_type_error) {
            // The type may still accept objects that none of the samples cover.
            return Inferred {
                schema: Inferred::unknown_schema(
                    "the type deserializes any value and validates it with custom code",
                )
                .schema,
                ..text
            };
        }
        if !is_known(|kind| kind == Kind::Text) && text.minimal_sample.is_some() {
            inferred.push(text);
        }
        let mut add = |schema: Value, minimal_sample: Option<Sample>| {
            inferred.extend(
                minimal_sample.map(|minimal_sample| Inferred::new(schema, Some(minimal_sample))),
            );
        };
        if !is_known(|kind| kind == Kind::Bool) {
            add(json!({ "type": "boolean" }), boolean);
        }
        if fraction.is_some() && !is_known(|kind| matches!(kind, Kind::Float { .. })) {
            add(json!({ "type": "number" }), fraction);
        } else if !is_known(|kind| matches!(kind, Kind::Float { .. } | Kind::Integer { .. })) {
            let integer =
                self.first_accepted(position, &mut SAMPLE_NUMBERS.into_iter().map(Sample::Integer));
            add(json!({ "type": "integer" }), integer);
        }
        if list.is_some() && !is_known(|kind| matches!(kind, Kind::Object(_) | Kind::Tuple(_))) {
            inferred.push(self.infer_list(position));
        }
        // Missing fields may also belong to another variant of an enclosing enum.
        let has_missing_fields =
            object.events.iter().any(|event| matches!(event, TraceEvent::Missing(_)));
        if (object.is_accepted || has_missing_fields)
            && !is_known(|kind| matches!(kind, Kind::Object(_) | Kind::Map))
        {
            let object = self.infer_object(position, None, 1);
            inferred.extend(Some(object).filter(|object| object.minimal_sample.is_some()));
        }
        if inferred.is_empty() {
            Inferred::unknown_schema("the type rejects all sample values")
        } else {
            Inferred::union("anyOf", inferred)
        }
    }
}
