//! Asks a type about a part of a message, by decoding an edited copy. Only a message that differs from
//! its second encoding gets here, and each question is asked once.

use std::collections::BTreeMap;

use crate::cbor::{self, CborToken};
use crate::read::ReadError;
use crate::read::split::{Entry, split_head};

/// How many questions of each kind are asked about a small message, and about any other.
const MAX_QUESTIONS: [usize; 2] = [64, 16];
const SMALL_BYTES: usize = 16 << 10;
/// A byte string that is not UTF-8, which hardly any type reads.
const UNREADABLE: &[u8] = &[0x41, 0xff];

/// How often each byte occurs in an encoding, which does not depend on the order of a set or a map.
pub(super) type ByteCounts = [usize; 256];

/// Decodes an input, and describes what the type has kept of it.
pub(super) type Decode = fn(&[u8]) -> Result<ByteCounts, ReadError>;

pub(super) fn byte_counts(bytes: &[u8]) -> ByteCounts {
    let mut counts = [0; 256];
    for byte in bytes {
        if let Some(count) = counts.get_mut(usize::from(*byte)) {
            *count += 1;
        }
    }
    counts
}

pub(super) struct Edits<'b> {
    message: Message<'b>,
    /// By the key and a missing key, which identifies the struct.
    ignored: BTreeMap<[&'b [u8]; 2], bool>,
    changing: BTreeMap<Entry<'b>, bool>,
    /// By an unknown key and the depth.
    untagged: BTreeMap<(&'b [u8], usize), bool>,
    read_questions: usize,
}

/// Returns the answer to a question, or `None` if it is new and too many were asked.
fn ask<Q: Ord + Copy>(
    answers: &mut BTreeMap<Q, bool>,
    message: &Message<'_>,
    question: Q,
    answer: impl FnOnce() -> bool,
) -> Option<bool> {
    if answers.len() < message.max_questions() {
        answers.entry(question).or_insert_with(answer);
    }
    answers.get(&question).copied()
}

impl<'b> Edits<'b> {
    pub(super) fn new(input: &'b [u8], decode: Decode) -> Self {
        Self {
            message: Message { input, decode },
            ignored: BTreeMap::new(),
            changing: BTreeMap::new(),
            untagged: BTreeMap::new(),
            read_questions: 0,
        }
    }

    /// Whether the type ignores this entry of `map`: it accepts a duplicate, as a struct does of no
    /// field that it reads, and its value is the same without the entry.
    pub(super) fn is_ignored(
        &mut self,
        map: &'b [u8],
        entry: Entry<'b>,
        missing: &'b [u8],
    ) -> Option<bool> {
        let message = &self.message;
        ask(&mut self.ignored, message, [entry.0, missing], || {
            let with_copies = |copies| message.decode_with_copies(map, entry, copies);
            with_copies(2).is_some()
                && with_copies(0).is_some_and(|kept| !message.differs_from(kept))
        })
    }

    /// Whether the value would be another, or invalid, if `map` had this further entry.
    pub(super) fn is_changed_by(&mut self, map: &'b [u8], entry: Entry<'b>) -> bool {
        let message = &self.message;
        let answer = ask(&mut self.changing, message, entry, || {
            message.decode_with_entry(map, entry).is_none_or(|kept| message.differs_from(kept))
        });
        answer == Some(true)
    }

    /// Whether `map` is a variant of an `untagged` enum, and not just inside one. Such an enum has its
    /// own error for a value of the wrong type.
    pub(super) fn is_untagged_variant(
        &mut self,
        map: &'b [u8],
        parent: Option<&'b [u8]>,
        question: (&'b [u8], usize),
    ) -> bool {
        let is_in_enum = |part| {
            // A list would read each byte as an element, and an enum may have a variant for any scalar.
            let is_list = matches!(split_head(part), Some((CborToken::Array(_), _)));
            let values: &[&[u8]] = if is_list { &[&[cbor::TRUE], &[0]] } else { &[UNREADABLE] };
            values.iter().any(|value| {
                matches!(self.message.decode_replacing(part, value), Some(Err(error)) if error.is_custom())
            })
        };
        let answer = || is_in_enum(map) && !parent.is_some_and(is_in_enum);
        ask(&mut self.untagged, &self.message, question, answer) == Some(true)
    }

    /// Whether the type reads this map at all. Within a field with `skip_deserializing`, it was
    /// compared with an unrelated default.
    pub(super) fn is_read(&mut self, map: &[u8]) -> Option<bool> {
        self.read_questions =
            Some(self.read_questions + 1).filter(|it| *it <= self.message.max_questions())?;
        let decoded = self.message.decode_replacing(map, &[cbor::TRUE])?;
        Some(decoded.ok().is_none_or(|kept| self.message.differs_from(kept)))
    }
}

struct Message<'b> {
    input: &'b [u8],
    decode: Decode,
}

impl Message<'_> {
    fn max_questions(&self) -> usize {
        let [small, large] = MAX_QUESTIONS;
        if self.input.len() <= SMALL_BYTES { small } else { large }
    }

    /// Whether an edited input, of which the type has kept `edited`, has another value.
    fn differs_from(&self, edited: ByteCounts) -> bool {
        let kept = (self.decode)(self.input);
        // A default such as the current time differs each time.
        kept != Ok(edited) && kept == (self.decode)(self.input)
    }

    fn decode_replacing(&self, part: &[u8], new: &[u8]) -> Option<Result<ByteCounts, ReadError>> {
        let (before, rest) = self.input.split_at(self.input.element_offset(part.first()?)?);
        Some((self.decode)(&[before, new, rest.get(part.len()..)?].concat()))
    }

    /// Decodes the input with this content in `map`, which has `change` entries more.
    fn decode_with_content(
        &self,
        map: &[u8],
        change: isize,
        content: &[&[u8]],
    ) -> Option<ByteCounts> {
        let mut new = Vec::new();
        match split_head(map)?.0 {
            CborToken::Map(Some(length)) => {
                cbor::put_head(cbor::MAP, length.checked_add_signed(change)? as u64, &mut new);
            }
            _ => new.push(cbor::MAP_INDEFINITE),
        }
        new.extend(content.concat());
        self.decode_replacing(map, &new)?.ok()
    }

    fn decode_with_entry(&self, map: &[u8], (key, value): Entry<'_>) -> Option<ByteCounts> {
        let (_, content) = split_head(map)?;
        self.decode_with_content(map, 1, &[key, value, content])
    }

    fn decode_with_copies(
        &self,
        map: &[u8],
        (key, value): Entry<'_>,
        copies: usize,
    ) -> Option<ByteCounts> {
        let (_, content) = split_head(map)?;
        let (earlier, rest) = content.split_at_checked(content.element_offset(key.first()?)?)?;
        let (entry, later) = rest.split_at_checked(key.len() + value.len())?;
        self.decode_with_content(
            map,
            copies.cast_signed() - 1,
            &[earlier, &entry.repeat(copies), later],
        )
    }
}
