//! Property test of schema evolution: random values are decoded by a release whose types have
//! changed. The result must be what serde guarantees, or an error, but never a different value.

mod release;

use std::fmt;

use proptest::prelude::*;
use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, Error as _, IgnoredAny, MapAccess, SeqAccess,
    VariantAccess, Visitor,
};
use serde::ser::{SerializeStruct, Serializer};
use serde::{Deserialize, Serialize};

use crate::Format;
use crate::read::take;
use crate::shape::shape_of;
use crate::write::write;
use release::{ReleaseValue, TYPES, read};

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
type RandomMemberNames = &'static [&'static str];

/// A type with a number that is unique within its contract.
#[derive(Clone, Debug, PartialEq)]
struct RandomType(usize, RandomTypeKind);

#[derive(Clone, Debug, PartialEq)]
enum RandomTypeKind {
    U8,
    Number,
    Text,
    Option(Box<RandomType>),
    List(Box<RandomType>),
    /// The fields, each with whether it has a default.
    Struct(RandomMemberNames, Vec<(RandomType, bool)>),
    /// The content of each variant, if any.
    Enum(RandomMemberNames, Vec<Option<RandomType>>),
}

#[derive(Clone, Debug, PartialEq)]
enum RandomValue {
    Number(u64),
    Text(String),
    Option(Option<Box<RandomValue>>),
    List(Vec<RandomValue>),
    Struct(Vec<RandomValue>),
    Variant(usize, Option<Box<RandomValue>>),
}

/// Random bytes for generating types and values, and the count of generated types.
struct TypeGenerator(std::vec::IntoIter<u8>, usize);

impl TypeGenerator {
    fn random_below(&mut self, limit: usize) -> usize {
        usize::from(self.0.next().unwrap_or(0)) % limit
    }

    fn next_type(&mut self, max_depth: usize) -> RandomType {
        self.1 += 1;
        let number = self.1;
        let kinds = if max_depth == 0 || number > 10 { 3 } else { 7 };
        RandomType(
            number,
            match self.random_below(kinds) {
                0 => RandomTypeKind::U8,
                1 => RandomTypeKind::Number,
                2 => RandomTypeKind::Text,
                3 => match self.next_type(max_depth - 1) {
                    // Avoid nested options, because `Some(None)` has special rules.
                    RandomType(_, RandomTypeKind::Option(inner)) => RandomTypeKind::Option(inner),
                    inner => RandomTypeKind::Option(Box::new(inner)),
                },
                4 => RandomTypeKind::List(Box::new(self.next_type(max_depth - 1))),
                5 => {
                    let names = self.names();
                    let field = |_: &_| (self.next_type(max_depth - 1), false);
                    RandomTypeKind::Struct(names, names.iter().map(field).collect())
                }
                _ => {
                    let names = self.names();
                    let content =
                        |_: &_| (self.random_below(2) == 0).then(|| self.next_type(max_depth - 1));
                    RandomTypeKind::Enum(names, names.iter().map(content).collect())
                }
            },
        )
    }

    fn names(&mut self) -> RandomMemberNames {
        let (from, count) = (self.random_below(NAMES.len() - 3), 1 + self.random_below(3));
        &NAMES[from..from + count]
    }

    /// Returns a mutated type, simulating a schema change in another release.
    fn mutate(&mut self, RandomType(number, kind): &RandomType) -> RandomType {
        RandomType(
            *number,
            match (kind, self.random_below(4)) {
                (RandomTypeKind::U8, 0) => RandomTypeKind::Number,
                (RandomTypeKind::Number, 0) => RandomTypeKind::U8,
                (RandomTypeKind::Text, 0) => {
                    self.1 += 1;
                    RandomTypeKind::Option(Box::new(RandomType(self.1, RandomTypeKind::Text)))
                }
                (RandomTypeKind::Option(inner), _) => {
                    RandomTypeKind::Option(Box::new(self.mutate(inner)))
                }
                (RandomTypeKind::List(inner), _) => {
                    RandomTypeKind::List(Box::new(self.mutate(inner)))
                }
                (RandomTypeKind::Struct(names, fields), _) => {
                    let mut changed: Vec<_> = names.iter().copied().zip(fields).collect();
                    let count = changed.len();
                    changed.rotate_left(self.random_below(count));
                    changed.truncate(1 + self.random_below(count));
                    let mut changed: Vec<_> = changed
                        .into_iter()
                        .map(|(name, field)| (name, (self.mutate(&field.0), false)))
                        .collect();
                    if self.random_below(2) == 0 {
                        self.1 += 1;
                        changed.push((
                            "new",
                            (RandomType(self.1, RandomTypeKind::Number), self.random_below(2) == 0),
                        ));
                    }
                    let (names, fields): (Vec<_>, _) = changed.into_iter().unzip();
                    RandomTypeKind::Struct(names.leak(), fields)
                }
                (RandomTypeKind::Enum(names, contents), _) => {
                    let mut changed: Vec<_> = names.iter().copied().zip(contents).collect();
                    let count = changed.len();
                    changed.rotate_left(self.random_below(count));
                    changed.truncate(1 + self.random_below(count));
                    let change = |(name, content): (_, &Option<RandomType>)| {
                        (name, content.as_ref().map(|ty| self.mutate(ty)))
                    };
                    let (names, contents): (Vec<_>, _) = changed.into_iter().map(change).unzip();
                    RandomTypeKind::Enum(names.leak(), contents)
                }
                (same, _) => same.clone(),
            },
        )
    }

    fn value(&mut self, RandomType(_, kind): &RandomType) -> RandomValue {
        match kind {
            RandomTypeKind::U8 => RandomValue::Number(self.random_below(256) as u64),
            RandomTypeKind::Number => RandomValue::Number(
                self.random_below(256) as u64 * (1 + self.random_below(3) as u64),
            ),
            RandomTypeKind::Text => RandomValue::Text("x".repeat(self.random_below(3))),
            RandomTypeKind::Option(inner) => {
                RandomValue::Option((self.random_below(3) > 0).then(|| Box::new(self.value(inner))))
            }
            RandomTypeKind::List(inner) => {
                RandomValue::List((0..self.random_below(3)).map(|_| self.value(inner)).collect())
            }
            RandomTypeKind::Struct(_, fields) => {
                RandomValue::Struct(fields.iter().map(|(field, _)| self.value(field)).collect())
            }
            RandomTypeKind::Enum(_, contents) => {
                let variant = self.random_below(contents.len());
                let content = contents[variant].as_ref();
                RandomValue::Variant(variant, content.map(|ty| Box::new(self.value(ty))))
            }
        }
    }
}

/// Returns the value that serde must decode for the other release's type, or `None` if that type
/// cannot represent the value.
fn expected_value(value: &RandomValue, from: &RandomType, to: &RandomType) -> Option<RandomValue> {
    Some(match (value, &from.1, &to.1) {
        (RandomValue::Option(None), _, RandomTypeKind::Option(_)) => RandomValue::Option(None),
        (RandomValue::Option(inner), RandomTypeKind::Option(from), _) => match &to.1 {
            RandomTypeKind::Option(to) => {
                RandomValue::Option(Some(Box::new(expected_value(inner.as_ref()?, from, to)?)))
            }
            _ => expected_value(inner.as_ref()?, from, to)?,
        },
        (value, _, RandomTypeKind::Option(to)) => {
            RandomValue::Option(Some(Box::new(expected_value(value, from, to)?)))
        }
        (RandomValue::Number(number), _, RandomTypeKind::U8) if *number > 255 => return None,
        (RandomValue::Number(_), _, RandomTypeKind::U8 | RandomTypeKind::Number) => value.clone(),
        (RandomValue::Text(_), _, RandomTypeKind::Text) => value.clone(),
        (RandomValue::List(list), RandomTypeKind::List(from), RandomTypeKind::List(to)) => {
            RandomValue::List(
                list.iter().map(|item| expected_value(item, from, to)).collect::<Option<_>>()?,
            )
        }
        (
            RandomValue::Struct(values),
            RandomTypeKind::Struct(old, from),
            RandomTypeKind::Struct(new, to),
        ) => {
            let field = |(name, (to, has_default)): (&&str, &(RandomType, bool))| match (
                old.iter().position(|other| other == name),
                &to.1,
            ) {
                (Some(index), _) => expected_value(&values[index], &from[index].0, to),
                (None, RandomTypeKind::Option(_)) => Some(RandomValue::Option(None)),
                (None, _) => has_default.then_some(RandomValue::Number(0)),
            };
            RandomValue::Struct(new.iter().zip(to).map(field).collect::<Option<_>>()?)
        }
        (
            RandomValue::Variant(index, content),
            RandomTypeKind::Enum(old, from),
            RandomTypeKind::Enum(new, to),
        ) => {
            let variant = new.iter().position(|name| *name == old[*index])?;
            match (content, &from[*index], &to[variant]) {
                (Some(content), Some(from), Some(to)) => RandomValue::Variant(
                    variant,
                    Some(Box::new(expected_value(content, from, to)?)),
                ),
                (None, None, None) => RandomValue::Variant(variant, None),
                _ => return None,
            }
        }
        _ => return None,
    })
}

proptest! {
    #[test]
    fn value_is_decoded_as_serde_guarantees_or_rejected_when_its_type_changed(draws in prop::collection::vec(any::<u8>(), 0..80)) {
        let mut generator = TypeGenerator(draws.into_iter(), 0);
        let old = generator.next_type(3);
        let new = generator.mutate(&old);
        let value = generator.value(&old);
        let expected = expected_value(&value, &old, &new);
        let [old, new] = [old, new].map(|ty| -> &'static RandomType { Box::leak(Box::new(ty)) });
        TYPES.set([Some(old), Some(new)]);
        let value = ReleaseValue::<0>(value);
        let (mut named, mut positional) = (Vec::new(), Vec::new());
        write(&value, Format::Cbor, &mut named).unwrap();
        write(&value, Format::Postcard, &mut positional).unwrap();
        prop_assert_eq!(read::<1>(&named, Format::Cbor), expected.clone());
        prop_assert_eq!(read::<0>(&positional, Format::Postcard), Some(value.0.clone()));
        let [old, new] = [shape_of::<ReleaseValue<0>>(), shape_of::<ReleaseValue<1>>()];
        prop_assert!(old.is_ok() && new.is_ok(), "{old:?} {new:?}");
        if old == new {
            prop_assert_eq!(read::<1>(&positional, Format::Postcard), expected);
        }
    }
}
