//! Probes whether a type accepts a sample value at one nested position.
//!
//! The enclosing value contains only the path to that position, so it is usually rejected as a
//! whole. The deserializer observes how the type handles the sample, unless serde buffers it first
//! (for `flatten`, `tag` and `untagged`). In that case, acceptance is inferred from an error that
//! can only occur after the sample: a duplicate field, a tuple that is too short, or an invalid
//! value for the key.

use std::rc::Rc;

use crate::expected_type::pascal_case;
use crate::notes::{self, Note, Observations, Refusal};
use crate::reader::SampleReader;
use crate::sample::{END, Sample};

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
pub(super) struct Position {
    steps: Vec<Rc<Step>>,
    /// The depth of the innermost value whose deserialization is directly observable.
    observed: usize,
    /// The `untagged` enums between the value at depth `observed` and this position.
    pub(super) untagged: Vec<String>,
    /// A fallback name for an unnamed type, derived from the enclosing names.
    pub(super) name: String,
}

impl Position {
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
    pub(super) fn observed(&self) -> Option<Self> {
        let observed = self.steps.len();
        (self.observed + 1 >= observed).then(|| Self {
            observed,
            untagged: Vec::new(),
            ..self.clone()
        })
    }

    /// Builds the enclosing value with `sample` at this position, and the errors that prove
    /// acceptance.
    fn embed(&self, mut sample: Sample) -> (Sample, Vec<AcceptanceProof>) {
        let mut proofs = Vec::new();
        for (depth, step) in self.steps.iter().enumerate().rev() {
            if depth + 1 == self.observed {
                sample = Sample::Observed(Rc::new(sample));
            }
            // The first duplicate field aborts deserialization.
            let needs_proof =
                depth >= self.observed && !proofs.contains(&AcceptanceProof::Duplicate);
            sample = match &**step {
                Step::Some => Sample::Some(Rc::new(sample)),
                Step::Item => Sample::list([sample]),
                Step::Element(preceding) => {
                    proofs.extend(
                        needs_proof.then_some(AcceptanceProof::TooShort(preceding.len() + 1)),
                    );
                    Sample::list(preceding.iter().cloned().chain([sample]))
                }
                Step::Key => {
                    proofs.extend(needs_proof.then_some(AcceptanceProof::End));
                    Sample::map([(sample, Sample::Char(END))])
                }
                Step::Field(preceding, key) if needs_proof => {
                    proofs.push(AcceptanceProof::Duplicate);
                    let duplicated = [(key.clone(), sample), (key.clone(), Sample::Null)];
                    Sample::map(preceding.iter().cloned().chain(duplicated))
                }
                Step::Field(preceding, key) | Step::Value(preceding, key) => {
                    Sample::map(preceding.iter().cloned().chain([(key.clone(), sample)]))
                }
            };
        }
        (if self.observed == 0 { Sample::Observed(Rc::new(sample)) } else { sample }, proofs)
    }

    pub(super) fn offer(
        &self,
        sample: Sample,
        read: &mut ReadValue<'_>,
        mut serialized: Option<&mut Vec<u8>>,
    ) -> Observations {
        let (root, proofs) = self.embed(sample);
        let mut observations = notes::record(&mut || {
            let _ = SampleReader::new(&root).read(&root, |reader| read(reader, serialized.take()));
        });
        let is_proof = |note: &Note| match note {
            Note::Duplicate(_) => proofs.contains(&AcceptanceProof::Duplicate),
            Note::TooShort(length) => proofs.contains(&AcceptanceProof::TooShort(*length)),
            Note::End => proofs.contains(&AcceptanceProof::End),
            _ => false,
        };
        observations.is_accepted &= !proofs.contains(&AcceptanceProof::Duplicate);
        observations.is_accepted |= observations.notes.iter().any(is_proof);
        observations
    }
}
