//! Probes whether a type accepts a sample value at one nested position (a `Place`).
//!
//! The enclosing value contains only the path to that position, so it is usually rejected as a
//! whole. The deserializer observes how the type handles the sample, unless serde buffers it first
//! (for `flatten`, `tag` and `untagged`). In that case, acceptance is inferred from an error that
//! can only occur after the sample: a duplicate field, a tuple that is too short, or an invalid
//! value for the key.

use std::rc::Rc;

use crate::notes::{self, Note, Observations, Refusal};
use crate::reader::SampleReader;
use crate::sample::{END, Sample};
use crate::wanted::pascal_case;

/// Deserializes a value of the type. If given a buffer, also serializes the value into it as JSON.
pub(super) type ReadValue<'r> =
    dyn FnMut(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<(), Refusal> + 'r;

/// One path segment, from a value to one of its parts.
pub(super) enum Step {
    Some,
    Item,
    /// The tuple element that follows these elements.
    Element(Vec<Sample>),
    Key,
    /// The value of this map key, or the content of this variant, after the given entries.
    Value(Vec<(Sample, Sample)>, Sample),
    /// The field with this name or index, after the given fields.
    Field(Vec<(Sample, Sample)>, Sample),
}

/// An error that proves that a buffered part was accepted.
#[derive(Clone, Copy, PartialEq)]
enum AcceptanceProof {
    Duplicate,
    TooShort(usize),
    End,
}

#[derive(Clone, Default)]
pub(super) struct Place {
    steps: Vec<Rc<Step>>,
    /// The depth of the innermost value whose deserialization is directly observable.
    watched: usize,
    /// The `untagged` enums between the value at depth `watched` and this place.
    pub(super) untagged: Vec<String>,
    /// A fallback name for an unnamed type, derived from the enclosing names.
    pub(super) name: String,
}

impl Place {
    /// Returns the position of a nested part. `name` may be empty.
    pub(super) fn child(&self, step: Step, name: &str) -> Self {
        let mut child = self.clone();
        child.steps.push(Rc::new(step));
        child.name = pascal_case(&format!("{} {name}", self.name));
        child
    }

    pub(super) fn named(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    pub(super) fn depth(&self) -> usize {
        self.steps.len()
    }

    pub(super) fn is_item(&self) -> bool {
        self.steps.last().is_some_and(|step| matches!(**step, Step::Item))
    }

    /// The same position, marked as directly observable. `None` if serde is known to buffer it.
    pub(super) fn watched(&self) -> Option<Self> {
        let watched = self.steps.len();
        (self.watched + 1 >= watched).then(|| Self {
            watched,
            untagged: Vec::new(),
            ..self.clone()
        })
    }

    /// Builds the enclosing value with `sample` at this position, and the errors that prove
    /// acceptance.
    fn surround(&self, mut sample: Sample) -> (Sample, Vec<AcceptanceProof>) {
        let mut signs = Vec::new();
        for (depth, step) in self.steps.iter().enumerate().rev() {
            if depth + 1 == self.watched {
                sample = Sample::Watched(Rc::new(sample));
            }
            // The first duplicate field aborts deserialization.
            let needs_sign = depth >= self.watched && !signs.contains(&AcceptanceProof::Duplicate);
            sample = match &**step {
                Step::Some => Sample::Some(Rc::new(sample)),
                Step::Item => Sample::list([sample]),
                Step::Element(before) => {
                    signs.extend(needs_sign.then_some(AcceptanceProof::TooShort(before.len() + 1)));
                    Sample::list(before.iter().cloned().chain([sample]))
                }
                Step::Key => {
                    signs.extend(needs_sign.then_some(AcceptanceProof::End));
                    Sample::map([(sample, Sample::Char(END))])
                }
                Step::Field(before, key) if needs_sign => {
                    signs.push(AcceptanceProof::Duplicate);
                    let twice = [(key.clone(), sample), (key.clone(), Sample::Null)];
                    Sample::map(before.iter().cloned().chain(twice))
                }
                Step::Field(before, key) | Step::Value(before, key) => {
                    Sample::map(before.iter().cloned().chain([(key.clone(), sample)]))
                }
            };
        }
        (if self.watched == 0 { Sample::Watched(Rc::new(sample)) } else { sample }, signs)
    }

    pub(super) fn offer(
        &self,
        sample: Sample,
        read: &mut ReadValue<'_>,
        mut written: Option<&mut Vec<u8>>,
    ) -> Observations {
        let (whole, signs) = self.surround(sample);
        let mut watch = notes::record(&mut || {
            let _ = SampleReader::new(&whole).read(&whole, |from| read(from, written.take()));
        });
        let is_sign = |note: &Note| match note {
            Note::Duplicate(_) => signs.contains(&AcceptanceProof::Duplicate),
            Note::TooShort(length) => signs.contains(&AcceptanceProof::TooShort(*length)),
            Note::End => signs.contains(&AcceptanceProof::End),
            _ => false,
        };
        watch.is_accepted &= !signs.contains(&AcceptanceProof::Duplicate);
        watch.is_accepted |= watch.notes.iter().any(is_sign);
        watch
    }
}
