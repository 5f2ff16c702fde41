//! Records how a type handles a sample: its deserializer calls and its errors.
//!
//! Errors are recorded in a thread-local list when they are created, so the list includes those
//! that serde discards while trying the variants of an `untagged` enum.

use std::cell::RefCell;
use std::fmt;

use nebula_util::probing;
use serde::de::{self, Expected, Unexpected};

use crate::probe::expected_type::{ExpectedType, Kind};
use crate::probe::sample::{PROBE, SENTINEL, UNKNOWN_NAME};

/// The maximum number of values per sample.
const MAX_VALUES: usize = 10_000;
/// The maximum number of events per sample.
const MAX_EVENTS: usize = 4096;

#[derive(Clone, Debug)]
pub(crate) enum TraceEvent {
    /// The type called this deserializer method on the probe.
    Requested(ExpectedType),
    /// The type deserialized the probe as any value, possibly into serde's buffer.
    RequestedAny {
        is_buffer: bool,
    },
    /// The type rejected the probe, with this expectation.
    Expected(String),
    /// The type rejected the probe, and declares this schema with `nebula::codec::with_schema`.
    DeclaredSchema(&'static str),
    /// The type reached [`SENTINEL`].
    SentinelReached,
    WrongType,
    /// A list is too short; holds its length.
    TooShort(usize),
    Missing(&'static str),
    Duplicate(&'static str),
    /// The type rejected the field [`UNKNOWN_NAME`].
    UnknownField,
    Variants(&'static [&'static str]),
    /// No variant of the named `untagged` enum matches.
    NoVariant(String),
    /// No variant of a flattened enum is present.
    NoFlattenedVariant,
    Other,
}

/// How the type handled the observed part of a sample.
#[derive(Debug, Default)]
pub(crate) struct Observations {
    pub(crate) events: Vec<TraceEvent>,
    pub(crate) is_accepted: bool,
    pub(crate) has_panicked: bool,
    /// The number of values and errors of the whole sample.
    pub(crate) steps: usize,
    is_recording: bool,
    is_probe: bool,
}

/// The kinds expected by the types that received the probe.
pub(crate) fn expected_kinds(probed: &Observations) -> Vec<Kind> {
    let kind = |event: &TraceEvent| match event {
        TraceEvent::Requested(expected) => Some(expected.kind),
        TraceEvent::Expected(text) => Some(ExpectedType::from_expecting(text).kind),
        _ => None,
    };
    probed.events.iter().filter_map(kind).collect()
}

thread_local! {
    static OBSERVATIONS: RefCell<Option<Observations>> = const { RefCell::new(None) };
}

fn with_observations<T>(change: impl FnOnce(&mut Observations) -> T) -> Option<T> {
    OBSERVATIONS
        .try_with(|observations| observations.borrow_mut().as_mut().map(change))
        .ok()
        .flatten()
}

/// Records events while a type deserializes a sample.
pub(crate) fn record(read: &mut dyn FnMut()) -> Observations {
    let outer = OBSERVATIONS.replace(Some(Observations::default()));
    let has_panicked = probing::catch(read).is_none();
    Observations { has_panicked, ..OBSERVATIONS.replace(outer).unwrap_or_default() }
}

pub(crate) fn begin_observing(is_probe: bool) {
    with_observations(|observations| {
        observations.is_recording = true;
        observations.is_probe = is_probe;
    });
}

pub(crate) fn end_observing(is_accepted: bool) {
    with_observations(|observations| {
        observations.is_recording = false;
        observations.is_accepted = is_accepted;
    });
}

/// Counts a value. Returns whether the sample is still within its limit.
pub(crate) fn count_value() -> bool {
    let count = |observations: &mut Observations| {
        observations.steps += 1;
        observations.steps <= MAX_VALUES
    };
    with_observations(count).unwrap_or(false)
}

pub(crate) fn record_event(event: TraceEvent) -> Refusal {
    with_observations(|observations| {
        observations.steps += 1;
        if observations.is_recording && observations.events.len() < MAX_EVENTS {
            observations.events.push(event);
        }
    });
    Refusal
}

/// Runs a type's own deserialization code, and records its declared schema if it receives the
/// probe.
pub fn read_stated<T, E: de::Error>(
    schema: &'static str,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let begin = |observations: &mut Observations| {
        (observations.events.len(), observations.is_recording && observations.is_probe)
    };
    let Some((prior_event_count, is_probe)) = with_observations(begin) else { return read() };
    // Unless serde has buffered the input, reject the probe without running the type's code.
    let result = if is_probe && prior_event_count == 0 { Err(E::custom("")) } else { read() };
    let replace = |observations: &mut Observations| {
        // Serde also calls a field's `Deserialize` impl when the field is missing.
        let is_missing =
            matches!(observations.events.get(prior_event_count..), Some([TraceEvent::Missing(_)]));
        if result.is_err() && observations.is_recording && !is_missing {
            observations.events.truncate(prior_event_count);
            observations.events.push(TraceEvent::DeclaredSchema(schema));
        }
    };
    with_observations(replace);
    result
}

/// The error when a type rejects a sample. The reason is recorded in the events.
#[derive(Debug)]
pub struct Refusal;

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the type rejected a sample value during nebula's schema inference")
    }
}

impl std::error::Error for Refusal {}

fn is_char(actual: Unexpected<'_>, expected: char) -> bool {
    match actual {
        Unexpected::Char(actual) => actual == expected,
        Unexpected::Str(actual) => actual.chars().eq([expected]),
        _ => false,
    }
}

fn event_from_message(text: &str) -> TraceEvent {
    match text.strip_prefix("data did not match any variant of untagged enum ") {
        Some(name) => TraceEvent::NoVariant(name.to_owned()),
        None if text.ends_with("found in flattened data") => TraceEvent::NoFlattenedVariant,
        None => TraceEvent::Other,
    }
}

impl de::Error for Refusal {
    fn custom<T: fmt::Display>(text: T) -> Self {
        record_event(event_from_message(&text.to_string()))
    }

    fn invalid_type(actual: Unexpected<'_>, expected: &dyn Expected) -> Self {
        record_event(match actual {
            _ if is_char(actual, PROBE) => TraceEvent::Expected(expected.to_string()),
            _ if is_char(actual, SENTINEL) => TraceEvent::SentinelReached,
            _ => TraceEvent::WrongType,
        })
    }

    fn invalid_value(actual: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(actual, expected)
    }

    fn invalid_length(length: usize, _: &dyn Expected) -> Self {
        record_event(TraceEvent::TooShort(length))
    }

    fn unknown_variant(_: &str, variants: &'static [&'static str]) -> Self {
        record_event(TraceEvent::Variants(variants))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        record_event(if field == UNKNOWN_NAME {
            TraceEvent::UnknownField
        } else {
            TraceEvent::WrongType
        })
    }

    fn missing_field(field: &'static str) -> Self {
        record_event(TraceEvent::Missing(field))
    }

    fn duplicate_field(field: &'static str) -> Self {
        record_event(TraceEvent::Duplicate(field))
    }
}
