//! What a type does with a sample: what it asks for, and the errors that it makes.
//!
//! Errors are noted when they are created, in a list of the thread. So the list also has those that
//! serde drops while it tries the variants of an `untagged` enum.

use std::cell::RefCell;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::{self, Expected, Unexpected};

use crate::sample::{END, PROBE, UNKNOWN};
use crate::wanted::{Kind, Wanted};

/// The most values that one sample may have.
const MAX_VALUES: usize = 10_000;
/// The most notes about one sample.
const MAX_NOTES: usize = 4096;

#[derive(Clone, Debug)]
pub(super) enum Note {
    /// The type has called this method of the deserializer for the probe.
    Asked(Wanted),
    /// It has read the probe as any value, perhaps into a buffer of serde.
    AskedAny {
        is_buffer: bool,
    },
    /// It has refused the probe, and expects this.
    Expected(String),
    /// It has refused the probe, and states this schema with `nebula::codec::with_schema`.
    Stated(&'static str),
    /// It has reached [`END`].
    End,
    WrongType,
    /// A list has only this number of items.
    TooShort(usize),
    Missing(&'static str),
    Duplicate(&'static str),
    /// It has refused the field [`UNKNOWN`].
    UnknownField,
    Variants(&'static [&'static str]),
    /// No variant of the `untagged` enum with this name fits.
    NoVariant(String),
    /// No variant of a flattened enum is there.
    NoFlattenedVariant,
    Other,
}

/// What has happened to the watched part of a sample.
#[derive(Debug, Default)]
pub(super) struct Watch {
    pub(super) notes: Vec<Note>,
    pub(super) is_accepted: bool,
    pub(super) has_panicked: bool,
    /// The number of values and errors of the whole sample.
    pub(super) steps: usize,
    is_open: bool,
    is_probe: bool,
}

/// What the types that have got the probe want.
pub(super) fn kinds(probed: &Watch) -> Vec<Kind> {
    let kind = |note: &Note| match note {
        Note::Asked(wanted) => Some(wanted.kind),
        Note::Expected(text) => Some(Wanted::expected(text).kind),
        _ => None,
    };
    probed.notes.iter().filter_map(kind).collect()
}

thread_local! {
    static WATCH: RefCell<Option<Watch>> = const { RefCell::new(None) };
}

fn with_watch<T>(change: impl FnOnce(&mut Watch) -> T) -> Option<T> {
    WATCH.try_with(|watch| watch.borrow_mut().as_mut().map(change)).ok().flatten()
}

/// Takes notes while a type reads a sample.
pub(super) fn record(read: &mut dyn FnMut()) -> Watch {
    let outer = WATCH.replace(Some(Watch::default()));
    let has_panicked = catch_unwind(AssertUnwindSafe(read)).is_err();
    Watch { has_panicked, ..WATCH.replace(outer).unwrap_or_default() }
}

pub(super) fn begin_watch(is_probe: bool) {
    with_watch(|watch| (watch.is_open, watch.is_probe) = (true, is_probe));
}

pub(super) fn end_watch(is_accepted: bool) {
    with_watch(|watch| (watch.is_open, watch.is_accepted) = (false, is_accepted));
}

/// Counts a value. Returns whether the sample may have it.
pub(super) fn count_value() -> bool {
    let count = |watch: &mut Watch| {
        watch.steps += 1;
        watch.steps <= MAX_VALUES
    };
    with_watch(count).unwrap_or(false)
}

pub(super) fn note(note: Note) -> Refusal {
    with_watch(|watch| {
        watch.steps += 1;
        if watch.is_open && watch.notes.len() < MAX_NOTES {
            watch.notes.push(note);
        }
    });
    Refusal
}

/// Runs the code with which a type reads itself, and notes its schema if it gets the probe.
pub fn read_stated<T, E: de::Error>(
    schema: &'static str,
    read: impl FnOnce() -> Result<T, E>,
) -> Result<T, E> {
    let begin = |watch: &mut Watch| (watch.notes.len(), watch.is_open && watch.is_probe);
    let Some((before, is_probe)) = with_watch(begin) else { return read() };
    // Without a buffer in between, the type need not see the probe at all.
    let result = if is_probe && before == 0 { Err(E::custom("")) } else { read() };
    let replace = |watch: &mut Watch| {
        // Serde also lets the type of a field that is missing read itself.
        let is_missing = matches!(watch.notes.get(before..), Some([Note::Missing(_)]));
        if result.is_err() && watch.is_open && !is_missing {
            watch.notes.truncate(before);
            watch.notes.push(Note::Stated(schema));
        }
    };
    with_watch(replace);
    result
}

/// The error of a type that has refused a sample. Its reason is in the notes.
#[derive(Debug)]
pub struct Refusal;

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the sample with which nebula looks for the schema of this type does not fit")
    }
}

impl std::error::Error for Refusal {}

fn is_char(given: Unexpected<'_>, wanted: char) -> bool {
    match given {
        Unexpected::Char(given) => given == wanted,
        Unexpected::Str(given) => given.chars().eq([wanted]),
        _ => false,
    }
}

fn note_of_text(text: &str) -> Note {
    match text.strip_prefix("data did not match any variant of untagged enum ") {
        Some(name) => Note::NoVariant(name.to_owned()),
        None if text.ends_with("found in flattened data") => Note::NoFlattenedVariant,
        None => Note::Other,
    }
}

impl de::Error for Refusal {
    fn custom<T: fmt::Display>(text: T) -> Self {
        note(note_of_text(&text.to_string()))
    }

    fn invalid_type(given: Unexpected<'_>, expected: &dyn Expected) -> Self {
        note(match given {
            _ if is_char(given, PROBE) => Note::Expected(expected.to_string()),
            _ if is_char(given, END) => Note::End,
            _ => Note::WrongType,
        })
    }

    fn invalid_value(given: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::invalid_type(given, expected)
    }

    fn invalid_length(length: usize, _: &dyn Expected) -> Self {
        note(Note::TooShort(length))
    }

    fn unknown_variant(_: &str, variants: &'static [&'static str]) -> Self {
        note(Note::Variants(variants))
    }

    fn unknown_field(field: &str, _: &'static [&'static str]) -> Self {
        note(if field == UNKNOWN { Note::UnknownField } else { Note::WrongType })
    }

    fn missing_field(field: &'static str) -> Self {
        note(Note::Missing(field))
    }

    fn duplicate_field(field: &'static str) -> Self {
        note(Note::Duplicate(field))
    }
}
