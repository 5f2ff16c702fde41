//! Numbers, strings, and types whose accepted values can be found only by trial.

use serde_json::{Value, json};

use crate::definitions::any_of;
use crate::explorer::{Explorer, Inferred};
use crate::notes::Note;
use crate::place::Place;
use crate::sample::{PROBE, Sample, TEXT};
use crate::wanted::{ExpectedType, Kind, schema_of};

const NUMBERS: [i64; 12] = [1, 0, 2, 3, 5, 10, 18, 50, 100, 404, 2000, 10_000];

/// Sample strings, each with its JSON Schema `format`, if any. Strings without a format come first,
/// because a type that accepts one of them has no format.
const SAMPLE_STRINGS: [(&str, &str); 19] = [
    (TEXT, ""),
    ("a", ""),
    ("AA", ""),
    ("AAA", ""),
    ("aaaaaaaaaaaa", ""),
    ("00000000000000000000000000000001", ""),
    ("2020-01-01T00:00:00", ""),
    ("00:00:00", ""),
    ("127.0.0.1:1", ""),
    ("1.0.0", ""),
    ("UTC", ""),
    ("Mon", ""),
    ("2020-01-01T00:00:00Z", "date-time"),
    ("2020-01-01", "date"),
    ("00000000-0000-4000-8000-000000000000", "uuid"),
    ("127.0.0.1", "ipv4"),
    ("::1", "ipv6"),
    ("a@a.aa", "email"),
    ("http://a.aa/", "uri"),
];

/// Samples for common types that reject all of [`SAMPLE_STRINGS`]: ULIDs, networks, durations, and the
/// timestamps of jiff and time. Without a sample, the fields after such a type cannot be explored.
const FALLBACK_STRINGS: [&str; 6] = [
    "00000000000000000000000001",
    "10.0.0.0/8",
    "1s",
    "1.000000000",
    "2020-01-01T00:00:00+00:00[UTC]",
    "2020-01-01 00:00:00.0 +00:00:00",
];

impl Explorer<'_, '_> {
    pub(super) fn scalar(&mut self, place: &Place, kind: Kind) -> Inferred {
        let bytes = |length| Sample::list(vec![Sample::Integer(1); length]);
        let samples: &mut dyn Iterator<Item = Sample> = match kind {
            Kind::Text | Kind::Identifier => return self.text(place),
            Kind::Bool => &mut [true, false].into_iter().map(Sample::Bool),
            Kind::Integer { .. } | Kind::Float { .. } => {
                &mut NUMBERS.into_iter().map(Sample::Integer)
            }
            Kind::Char => &mut [TEXT, "a", "A"].into_iter().map(Sample::text),
            Kind::Bytes => &mut [1, 16, 32, 4, 8, 12, 20, 64].into_iter().map(bytes),
            _ => &mut [Sample::Null].into_iter(),
        };
        let least = self.first_accepted(place, samples);
        Inferred::new(schema_of(kind).unwrap_or_else(|| json!({})), least)
    }

    fn text(&mut self, place: &Place) -> Inferred {
        let (mut plain, mut formats) = (None, Vec::new());
        for (text, format) in SAMPLE_STRINGS {
            let watch = self.offer(place, Sample::text(text));
            match (watch.is_accepted, format) {
                _ if watch.has_panicked => break,
                (false, _) => {}
                // A UUID may be written without hyphens.
                (true, "") if text.len() == 32 => plain = Some(text),
                (true, "") => {
                    (plain, formats) = (Some(text), Vec::new());
                    break;
                }
                (true, format) => formats.push((text, format)),
            }
        }
        let least = formats.first().map(|(text, _)| *text).or(plain).map(Sample::text);
        let least = least.or_else(|| {
            self.first_accepted(place, &mut FALLBACK_STRINGS.into_iter().map(Sample::text))
        });
        let schemas =
            formats.iter().map(|(_, format)| json!({ "type": "string", "format": format }));
        match formats.is_empty() {
            true => Inferred::new(json!({ "type": "string" }), least),
            false => Inferred::new(any_of("anyOf", schemas), least),
        }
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
        let mut add = |schema: Value, least: Option<Sample>| {
            found.extend(least.map(|least| Inferred::new(schema, Some(least))));
        };
        let mut only = |sample: Sample| self.accepts(place, &sample).then_some(sample);
        let (boolean, fraction) = (only(Sample::Bool(true)), only(Sample::Float(1.5)));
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
        if !has(|kind| kind == Kind::Text) {
            add(text.schema, text.least);
        }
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
        match found.is_empty() {
            true => Inferred::gap("the type rejects all sample values"),
            false => Inferred::union("anyOf", found),
        }
    }
}
