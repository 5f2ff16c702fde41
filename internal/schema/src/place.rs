//! Offers a sample at one place inside a type, and finds out whether it is accepted there.
//!
//! The value around the place has only what leads to it, so the whole is usually refused. The reader
//! sees what the type does with the part, unless serde copies the part into a buffer first (for
//! `flatten`, `tag` and `untagged`). Then an error that can only follow the part shows that it was
//! accepted: the field is given twice, the tuple is too short, or the value of the key is wrong.

use std::rc::Rc;

use crate::notes::{self, Note, Refusal, Watch};
use crate::reader::SampleReader;
use crate::sample::{END, Sample};
use crate::wanted::pascal_case;

/// Reads a value of the type. With a buffer, it also writes the value there as JSON.
pub(super) type ReadValue<'r> =
    dyn FnMut(SampleReader<'_>, Option<&mut Vec<u8>>) -> Result<(), Refusal> + 'r;

/// The way from a value to one of its parts.
pub(super) enum Step {
    Some,
    Item,
    /// The item of a tuple that follows these.
    Element(Vec<Sample>),
    Key,
    /// The value of this key in a map, or the content of this variant, behind other entries.
    Value(Vec<(Sample, Sample)>, Sample),
    /// The field of this name or index, behind other fields.
    Field(Vec<(Sample, Sample)>, Sample),
}

/// What shows that a part in a buffer was accepted.
#[derive(Clone, Copy, PartialEq)]
enum Sign {
    Duplicate,
    TooShort(usize),
    End,
}

#[derive(Clone, Default)]
pub(super) struct Place {
    steps: Vec<Rc<Step>>,
    /// The number of steps to the innermost value that the reader sees being read.
    watched: usize,
    /// The `untagged` enums between that value and this place.
    pub(super) untagged: Vec<String>,
    /// A name for a type that has none, made of the names around it.
    pub(super) name: String,
}

impl Place {
    /// The place of a part that has this name, or none.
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

    /// The same place, watched by itself. `None` if it is known to be in a buffer.
    pub(super) fn watched(&self) -> Option<Self> {
        let watched = self.steps.len();
        (self.watched + 1 >= watched).then(|| Self {
            watched,
            untagged: Vec::new(),
            ..self.clone()
        })
    }

    /// The value that has the sample at this place, and the signs that it was accepted.
    fn surround(&self, mut sample: Sample) -> (Sample, Vec<Sign>) {
        let mut signs = Vec::new();
        for (depth, step) in self.steps.iter().enumerate().rev() {
            if depth + 1 == self.watched {
                sample = Sample::Watched(Rc::new(sample));
            }
            // The first field that is given twice ends the reading.
            let needs_sign = depth >= self.watched && !signs.contains(&Sign::Duplicate);
            sample = match &**step {
                Step::Some => Sample::Some(Rc::new(sample)),
                Step::Item => Sample::list([sample]),
                Step::Element(before) => {
                    signs.extend(needs_sign.then_some(Sign::TooShort(before.len() + 1)));
                    Sample::list(before.iter().cloned().chain([sample]))
                }
                Step::Key => {
                    signs.extend(needs_sign.then_some(Sign::End));
                    Sample::map([(sample, Sample::Char(END))])
                }
                Step::Field(before, key) if needs_sign => {
                    signs.push(Sign::Duplicate);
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
    ) -> Watch {
        let (whole, signs) = self.surround(sample);
        let mut watch = notes::record(&mut || {
            let _ = SampleReader::new(&whole).read(&whole, |from| read(from, written.take()));
        });
        let is_sign = |note: &Note| match note {
            Note::Duplicate(_) => signs.contains(&Sign::Duplicate),
            Note::TooShort(length) => signs.contains(&Sign::TooShort(*length)),
            Note::End => signs.contains(&Sign::End),
            _ => false,
        };
        watch.is_accepted &= !signs.contains(&Sign::Duplicate);
        watch.is_accepted |= watch.notes.iter().any(is_sign);
        watch
    }
}
