//! Feeds the items, entries and variants of a sample to a visitor.

use std::slice;

use serde::de::{self, DeserializeSeed, Deserializer as _, Visitor};

use crate::probe::notes::{Refusal, TraceEvent, record_event};
use crate::probe::reader::{ReadResult, SampleReader, leave};
use crate::probe::sample::Sample;

pub(crate) struct Items<'s>(pub(super) SampleReader<'s>, pub(super) slice::Iter<'s, Sample>);

impl<'s> de::SeqAccess<'s> for Items<'s> {
    type Error = Refusal;

    fn next_element_seed<S: DeserializeSeed<'s>>(
        &mut self,
        seed: S,
    ) -> ReadResult<Option<S::Value>> {
        let Some(item) = self.1.next() else { return Ok(None) };
        read_seed(self.0, item, seed).map(Some)
    }
}

fn read_seed<'s, S: DeserializeSeed<'s>>(
    reader: SampleReader<'s>,
    part: &'s Sample,
    seed: S,
) -> ReadResult<S::Value> {
    let result = seed.deserialize(reader.enter(part)?);
    leave(part, result.is_ok());
    result
}

pub(crate) struct Entries<'s> {
    reader: SampleReader<'s>,
    rest: slice::Iter<'s, (Sample, Sample)>,
    value: &'s Sample,
}

impl<'s> Entries<'s> {
    pub(crate) fn new(reader: SampleReader<'s>, entries: &'s [(Sample, Sample)]) -> Self {
        Self { reader, rest: entries.iter(), value: &Sample::Null }
    }
}

impl<'s> de::MapAccess<'s> for Entries<'s> {
    type Error = Refusal;

    fn next_key_seed<S: DeserializeSeed<'s>>(&mut self, seed: S) -> ReadResult<Option<S::Value>> {
        let Some((key, value)) = self.rest.next() else { return Ok(None) };
        self.value = value;
        read_seed(self.reader, key, seed).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'s>>(&mut self, seed: S) -> ReadResult<S::Value> {
        read_seed(self.reader, self.value, seed)
    }
}

pub(crate) struct Variant<'s> {
    pub(crate) reader: SampleReader<'s>,
    pub(crate) name: &'s Sample,
    pub(crate) content: Option<&'s Sample>,
}

impl<'s> Variant<'s> {
    fn content(&self) -> ReadResult<&'s Sample> {
        self.content.ok_or_else(|| record_event(TraceEvent::WrongType))
    }
}

impl<'s> de::EnumAccess<'s> for Variant<'s> {
    type Error = Refusal;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'s>>(self, seed: S) -> ReadResult<(S::Value, Self)> {
        Ok((read_seed(self.reader, self.name, seed)?, self))
    }
}

impl<'s> de::VariantAccess<'s> for Variant<'s> {
    type Error = Refusal;

    fn unit_variant(self) -> ReadResult<()> {
        let read = |content| self.reader.read(content, de::Deserialize::deserialize);
        self.content.map_or(Ok(()), read)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'s>>(self, seed: S) -> ReadResult<S::Value> {
        read_seed(self.reader, self.content()?, seed)
    }

    fn tuple_variant<V: Visitor<'s>>(self, length: usize, visitor: V) -> ReadResult<V::Value> {
        self.reader.read(self.content()?, |content| content.deserialize_tuple(length, visitor))
    }

    fn struct_variant<V: Visitor<'s>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> ReadResult<V::Value> {
        self.reader.read(self.content()?, |content| content.deserialize_struct("", fields, visitor))
    }
}
