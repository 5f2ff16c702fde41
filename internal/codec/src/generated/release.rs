//! Serializes and deserializes values of the generated types of a release.

use std::cell::Cell;

use super::*;

thread_local! {
    /// The type of `ReleaseValue<N>`.
    pub(super) static TYPES: Cell<[Option<&'static RandomType>; 2]> = const { Cell::new([None; 2]) };
}

/// A value of the current type of this release.
#[derive(Debug)]
pub(super) struct ReleaseValue<const N: usize>(pub(super) RandomValue);

fn current<const N: usize>() -> &'static RandomType {
    TYPES.get()[N].unwrap()
}

impl<const N: usize> Serialize for ReleaseValue<N> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        ValueWithType(current::<N>(), &self.0).serialize(to)
    }
}

impl<'de, const N: usize> Deserialize<'de> for ReleaseValue<N> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        current::<N>().deserialize(from).map(Self)
    }
}

struct ValueWithType<'v>(&'static RandomType, &'v RandomValue);

impl Serialize for ValueWithType<'_> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match (&self.0.1, self.1) {
            (RandomTypeKind::U8, RandomValue::Number(number)) => to.serialize_u8(*number as u8),
            (_, RandomValue::Number(number)) => to.serialize_u64(*number),
            (_, RandomValue::Text(text)) => to.serialize_str(text),
            (_, RandomValue::Option(None)) => to.serialize_none(),
            (RandomTypeKind::Option(inner), RandomValue::Option(Some(value))) => {
                to.serialize_some(&ValueWithType(inner, value))
            }
            (RandomTypeKind::List(inner), RandomValue::List(list)) => {
                to.collect_seq(list.iter().map(|value| ValueWithType(inner, value)))
            }
            (RandomTypeKind::Struct(names, fields), RandomValue::Struct(values)) => {
                let mut to = to.serialize_struct("Struct", names.len())?;
                for ((name, (field, _)), value) in names.iter().zip(fields).zip(values) {
                    to.serialize_field(name, &ValueWithType(field, value))?;
                }
                to.end()
            }
            (RandomTypeKind::Enum(names, contents), RandomValue::Variant(at, value)) => {
                match (&contents[*at], value) {
                    (Some(content), Some(value)) => to.serialize_newtype_variant(
                        "Enum",
                        *at as u32,
                        names[*at],
                        &ValueWithType(content, value),
                    ),
                    _ => to.serialize_unit_variant("Enum", *at as u32, names[*at]),
                }
            }
            other => unreachable!("{other:?}"),
        }
    }
}

/// Reads a type with a distinct visitor type per type number, because shape detection identifies a
/// type by its visitor.
struct RandomTypeVisitor<const NUMBER: usize>(&'static RandomType);

impl<'de> DeserializeSeed<'de> for &'static RandomType {
    type Value = RandomValue;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<RandomValue, D::Error> {
        macro_rules! by_number {
            ($($number:literal)*) => {
                match self.0 % 32 {
                    $($number => RandomTypeVisitor::<$number>(self).read(from),)*
                    _ => unreachable!(),
                }
            };
        }
        by_number!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31)
    }
}

impl<const NUMBER: usize> RandomTypeVisitor<NUMBER> {
    fn read<'de, D: Deserializer<'de>>(self, from: D) -> Result<RandomValue, D::Error> {
        match &self.0.1 {
            RandomTypeKind::U8 => {
                u8::deserialize(from).map(|number| RandomValue::Number(number.into()))
            }
            RandomTypeKind::Number => u64::deserialize(from).map(RandomValue::Number),
            RandomTypeKind::Text => String::deserialize(from).map(RandomValue::Text),
            RandomTypeKind::Option(_) => from.deserialize_option(self),
            RandomTypeKind::List(_) => from.deserialize_seq(self),
            RandomTypeKind::Struct(names, _) => from.deserialize_struct("Struct", names, self),
            RandomTypeKind::Enum(names, _) => from.deserialize_enum("Enum", names, self),
        }
    }
}

impl<'de, const NUMBER: usize> Visitor<'de> for RandomTypeVisitor<NUMBER> {
    type Value = RandomValue;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }

    fn visit_none<E>(self) -> Result<RandomValue, E> {
        Ok(RandomValue::Option(None))
    }

    fn visit_some<D: Deserializer<'de>>(self, from: D) -> Result<RandomValue, D::Error> {
        let RandomTypeKind::Option(inner) = &self.0.1 else {
            return Err(D::Error::custom("unexpected option"));
        };
        Ok(RandomValue::Option(Some(Box::new(inner.deserialize(from)?))))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut from: A) -> Result<RandomValue, A::Error> {
        match &self.0.1 {
            RandomTypeKind::List(inner) => {
                let mut list = Vec::new();
                while let Some(value) = from.next_element_seed(&**inner)? {
                    list.push(value);
                }
                Ok(RandomValue::List(list))
            }
            RandomTypeKind::Struct(names, fields) => {
                let mut field = |(field, _): &'static (RandomType, bool)| {
                    from.next_element_seed(field)?
                        .ok_or_else(|| A::Error::invalid_length(names.len(), &"more fields"))
                };
                Ok(RandomValue::Struct(fields.iter().map(&mut field).collect::<Result<_, _>>()?))
            }
            _ => Err(A::Error::custom("unexpected list")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<RandomValue, A::Error> {
        let RandomTypeKind::Struct(names, fields) = &self.0.1 else {
            return Err(A::Error::custom("unexpected map"));
        };
        let mut values = vec![None; names.len()];
        while let Some(at) = from.next_key_seed(NameIndexVisitor(names))? {
            match at {
                Some(at) => values[at] = Some(from.next_value_seed(&fields[at].0)?),
                None => drop(from.next_value::<IgnoredAny>()?),
            }
        }
        let field = |(at, value): (usize, Option<RandomValue>)| match (value, &fields[at]) {
            (Some(value), _) => Ok(value),
            (None, (RandomType(_, RandomTypeKind::Option(_)), _)) => Ok(RandomValue::Option(None)),
            (None, (_, true)) => Ok(RandomValue::Number(0)),
            (None, _) => Err(A::Error::missing_field(names[at])),
        };
        Ok(RandomValue::Struct(
            values.into_iter().enumerate().map(field).collect::<Result<_, _>>()?,
        ))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, from: A) -> Result<RandomValue, A::Error> {
        let RandomTypeKind::Enum(names, contents) = &self.0.1 else {
            return Err(A::Error::custom("unexpected enum"));
        };
        let (at, content) = from.variant_seed(NameIndexVisitor(names))?;
        let at = at.ok_or_else(|| A::Error::custom("unknown variant"))?;
        Ok(RandomValue::Variant(
            at,
            match &contents[at] {
                Some(inner) => Some(Box::new(content.newtype_variant_seed(inner)?)),
                None => content.unit_variant().map(|()| None)?,
            },
        ))
    }
}

/// Deserializes a member identifier, given by index or by name, to its index. Yields `None` for an
/// unknown member.
struct NameIndexVisitor(RandomMemberNames);

impl<'de> DeserializeSeed<'de> for NameIndexVisitor {
    type Value = Option<usize>;

    fn deserialize<D: Deserializer<'de>>(self, from: D) -> Result<Option<usize>, D::Error> {
        from.deserialize_identifier(self)
    }
}

impl Visitor<'_> for NameIndexVisitor {
    type Value = Option<usize>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_u64<E>(self, number: u64) -> Result<Option<usize>, E> {
        Ok(Some(number as usize).filter(|number| *number < self.0.len()))
    }

    fn visit_str<E>(self, text: &str) -> Result<Option<usize>, E> {
        Ok(self.0.iter().position(|name| *name == text))
    }
}

pub(super) fn read<const N: usize>(bytes: &[u8], format: Format) -> Option<RandomValue> {
    let (ReleaseValue(value), rest) = take::<ReleaseValue<N>>(bytes, format).ok()?;
    rest.is_empty().then_some(value)
}
