//! Collects the [annotations](crate::annotations) of a message while it is written.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::any::TypeId;
use std::collections::BTreeMap;

use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use crate::annotations::{name_hash, type_hash};
use crate::cbor::{self, put_head};
use crate::omitted_values::{self, FieldId};
use crate::read::split::{entries, split_head};

/// Longer tuples are arrays, whose elements have one type.
const MAX_TUPLE_FIELDS: usize = 32;
/// Bounds the fields that one message causes to be examined.
const MAX_UNEXAMINED: usize = 128;

/// The name of a struct or an enum, and that of the variant.
pub(super) type Names = [&'static str; 2];

pub(crate) struct Annotator {
    message_type: TypeId,
    /// The structs and tuples that are being written, the innermost last.
    open: Vec<OpenValue>,
    /// The type and the offset of each field of the open tuples.
    tuple_fields: Vec<(&'static str, usize)>,
    pub(crate) omitted_count: usize,
    /// The omitted fields whose values have not been examined, each with its index among all.
    pub(crate) unexamined: BTreeMap<FieldId, usize>,
}

struct OpenValue {
    names: Names,
    start: usize,
    /// The index of its first field in `tuple_fields`.
    first_field: usize,
    /// The type of the field that is being written.
    field_type: &'static str,
    field_count: usize,
    /// Whether the first field is the tag of an enum.
    is_tagged: bool,
    annotation: Vec<u8>,
}

impl Annotator {
    pub(crate) fn new(message_type: TypeId) -> Self {
        Self {
            message_type,
            open: Vec::new(),
            tuple_fields: Vec::new(),
            omitted_count: 0,
            unexamined: BTreeMap::new(),
        }
    }

    /// Starts a struct or a tuple at this offset.
    pub(super) fn begin(&mut self, names: Names, start: usize) {
        self.open.push(OpenValue {
            names,
            start,
            first_field: self.tuple_fields.len(),
            field_type: "",
            field_count: 0,
            is_tagged: false,
            annotation: Vec::new(),
        });
    }

    pub(super) fn begin_field(&mut self, field_type: &'static str) {
        let Some(value) = self.open.last_mut() else { return };
        value.is_tagged |= value.field_count == 0 && matches!(field_type, "str" | "&str");
        value.field_count += 1;
        value.field_type = field_type;
    }

    pub(super) fn begin_tuple_field(&mut self, field_type: &'static str, offset: usize) {
        self.begin_field(field_type);
        self.tuple_fields.push((field_type, offset));
    }

    /// `out` has what was written so far.
    pub(super) fn omit_field(&mut self, name: &'static str, out: &[u8]) {
        let [outer @ .., value] = &mut self.open[..] else { return };

        // The same name may have another value in another struct, instance of a generic, or variant.
        let owner = outer.last().map_or("", |outer| outer.field_type);
        let tag = || Some(entries(split_head(out.get(value.start..)?)?.1).next()?.1);
        let tag = value.is_tagged.then(tag).flatten().unwrap_or_default();
        let texts = [owner, value.names[0], value.names[1], name]
            .map(|text| [text.as_ptr().addr(), text.len()]);
        let numbers = texts.as_flattened().iter().chain([&value.field_count]);
        let place =
            numbers.fold(fnv1a(FNV_OFFSET, tag), |hash, number| fnv1a(hash, &number.to_le_bytes()));

        let field = (self.message_type, place);
        value.annotation.extend(name_hash(name));
        if !omitted_values::append(field, &mut value.annotation)
            && self.unexamined.len() < MAX_UNEXAMINED
        {
            self.unexamined.entry(field).or_insert(self.omitted_count);
        }
        value.field_count += 1;
        self.omitted_count += 1;
    }

    /// Ends the innermost value, and inserts its annotation if it has one.
    pub(super) fn end(&mut self, out: &mut Vec<u8>) {
        let Some(OpenValue { start, first_field, mut annotation, .. }) = self.open.pop() else {
            return;
        };
        let fields = self.tuple_fields.get(first_field..).unwrap_or_default();
        if fields.len() <= MAX_TUPLE_FIELDS && are_confusable(fields, out) {
            annotation.extend(fields.iter().flat_map(|(name, _)| type_hash(name)));
        }
        self.tuple_fields.truncate(first_field);

        // Beyond the size limit, the output is truncated.
        if !annotation.is_empty() && start < out.len() {
            let mut head = vec![cbor::ANNOTATION];
            put_head(cbor::BYTES, annotation.len() as u64, &mut head);
            out.splice(start..start, head.into_iter().chain(annotation));
        }
    }
}

/// Whether two fields have different types, but values that might be read as each other.
fn are_confusable(fields: &[(&str, usize)], out: &[u8]) -> bool {
    use cbor::CborToken as Token;

    // `None` stands for null, which any `Option` reads.
    let kind = |offset: usize| match split_head(out.get(offset..)?)?.0 {
        Token::Null | Token::Some => None,
        Token::Bool(_) => Some(0),
        Token::Text(_) => Some(1),
        Token::Bytes(_) | Token::Array(_) => Some(2),
        Token::Map(_) => Some(3),
        Token::Float32(_) | Token::Float64(_) => Some(4),
        _ => Some(5),
    };
    let is_confusable = |one: &(&str, usize), other: &(&str, usize)| {
        one.0 != other.0 && kind(one.1).zip(kind(other.1)).is_none_or(|(one, other)| one == other)
    };
    (1..)
        .zip(fields)
        .any(|(next, one)| fields.iter().skip(next).any(|other| is_confusable(one, other)))
}
