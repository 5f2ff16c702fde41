//! Probes whether a type accepts a sample value at one nested position.
//!
//! The enclosing value contains only the path to that position, so it is usually rejected as a
//! whole. The deserializer observes how the type handles the sample, unless serde buffers it first
//! (for `flatten`, `tag` and `untagged`). In that case, acceptance is inferred from an error that
//! can only occur after the sample: a duplicate field, a tuple that is too short, or an invalid
//! value for the key.

use std::rc::Rc;

use nebula_util::discard::Discard as _;

use crate::probe::expected_type::pascal_case;
use crate::probe::notes;
use crate::probe::notes::{Observations, Refusal, TraceEvent};
use crate::probe::reader::SampleReader;
use crate::probe::sample::{SENTINEL, Sample};

/// Deserializes a value of the type. If given a buffer, also serializes the value into it as JSON.
pub(crate) type ReadValue<'r> =
    dyn FnMut(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<(), Refusal> + 'r;

/// One path segment, from a value to one of its parts.
pub(crate) enum PathSegment {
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
    SentinelReached,
}

#[derive(Clone, Default)]
pub(crate) struct Position {
    path: Vec<Rc<PathSegment>>,
    /// The depth of the innermost value whose deserialization is directly observable.
    observed_depth: usize,
    /// The `untagged` enums between the value at depth `observed_depth` and this position.
    pub(crate) untagged_enums: Vec<String>,
    /// A fallback name for an unnamed type, derived from the enclosing names.
    pub(crate) name: String,
}

impl Position {
    /// Returns the position of a nested part. `name` may be empty.
    pub(crate) fn child(&self, segment: PathSegment, name: &str) -> Self {
        let mut child = self.clone();
        child.path.push(Rc::new(segment));
        child.name = pascal_case(&format!("{} {name}", self.name));
        child
    }

    pub(crate) fn named(&self, name: &str) -> Self {
        Self { name: name.to_owned(), ..self.clone() }
    }

    pub(crate) fn depth(&self) -> usize {
        self.path.len()
    }

    pub(crate) fn is_item(&self) -> bool {
        self.path.last().is_some_and(|segment| matches!(**segment, PathSegment::Item))
    }

    /// The same position, marked as directly observable. `None` if serde is known to buffer it.
    pub(crate) fn to_observed(&self) -> Option<Self> {
        let observed_depth = self.path.len();
        (self.observed_depth + 1 >= observed_depth).then(|| Self {
            observed_depth,
            untagged_enums: Vec::new(),
            ..self.clone()
        })
    }

    /// Builds the enclosing value with `sample` at this position, and the errors that prove
    /// acceptance.
    fn embed(&self, mut sample: Sample) -> (Sample, Vec<AcceptanceProof>) {
        let mut proofs = Vec::new();
        for (depth, segment) in self.path.iter().enumerate().rev() {
            if depth + 1 == self.observed_depth {
                sample = Sample::Observed(Rc::new(sample));
            }
            // The first duplicate field aborts deserialization.
            let needs_proof =
                depth >= self.observed_depth && !proofs.contains(&AcceptanceProof::Duplicate);
            sample = match &**segment {
                PathSegment::Some => Sample::Some(Rc::new(sample)),
                PathSegment::Item => Sample::list([sample]),
                PathSegment::Element(preceding) => {
                    proofs.extend(
                        needs_proof.then_some(AcceptanceProof::TooShort(preceding.len() + 1)),
                    );
                    Sample::list(preceding.iter().cloned().chain([sample]))
                }
                PathSegment::Key => {
                    proofs.extend(needs_proof.then_some(AcceptanceProof::SentinelReached));
                    Sample::map([(sample, Sample::Char(SENTINEL))])
                }
                PathSegment::Field(preceding, key) if needs_proof => {
                    proofs.push(AcceptanceProof::Duplicate);
                    let duplicated = [(key.clone(), sample), (key.clone(), Sample::Null)];
                    Sample::map(preceding.iter().cloned().chain(duplicated))
                }
                PathSegment::Field(preceding, key) | PathSegment::Value(preceding, key) => {
                    Sample::map(preceding.iter().cloned().chain([(key.clone(), sample)]))
                }
            };
        }
        (if self.observed_depth == 0 { Sample::Observed(Rc::new(sample)) } else { sample }, proofs)
    }

    pub(crate) fn try_sample(
        &self,
        sample: Sample,
        read: &mut ReadValue<'_>,
        mut serialized: Option<&mut Vec<u8>>,
    ) -> Observations {
        let (root, proofs) = self.embed(sample);
        let mut observations = notes::record(&mut || {
            SampleReader::new(&root)
                .read(&root, |reader| read(reader, serialized.take()))
                .discard("only the observations matter");
        });
        let is_proof = |event: &TraceEvent| match event {
            TraceEvent::Duplicate(_) => proofs.contains(&AcceptanceProof::Duplicate),
            TraceEvent::TooShort(length) => proofs.contains(&AcceptanceProof::TooShort(*length)),
            TraceEvent::SentinelReached => proofs.contains(&AcceptanceProof::SentinelReached),
            _ => false,
        };
        observations.is_accepted &= !proofs.contains(&AcceptanceProof::Duplicate);
        observations.is_accepted |= observations.events.iter().any(is_proof);
        observations
    }
}
