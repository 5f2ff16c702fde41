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
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        ValueWithType(current::<N>(), &self.0).serialize(serializer)
    }
}

impl<'de, const N: usize> Deserialize<'de> for ReleaseValue<N> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        current::<N>().deserialize(deserializer).map(Self)
    }
}

struct ValueWithType<'v>(&'static RandomType, &'v RandomValue);

impl Serialize for ValueWithType<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match (&self.0.1, self.1) {
            (RandomTypeKind::U8, RandomValue::Number(number)) => {
                serializer.serialize_u8(*number as u8)
            }
            (_, RandomValue::Number(number)) => serializer.serialize_u64(*number),
            (_, RandomValue::Text(text)) => serializer.serialize_str(text),
            (_, RandomValue::Option(None)) => serializer.serialize_none(),
            (RandomTypeKind::Option(inner), RandomValue::Option(Some(value))) => {
                serializer.serialize_some(&ValueWithType(inner, value))
            }
            (RandomTypeKind::List(inner), RandomValue::List(list)) => {
                serializer.collect_seq(list.iter().map(|value| ValueWithType(inner, value)))
            }
            (RandomTypeKind::Struct(names, fields), RandomValue::Struct(values)) => {
                let mut serializer = serializer.serialize_struct("Struct", names.len())?;
                for ((name, (field, _)), value) in names.iter().zip(fields).zip(values) {
                    serializer.serialize_field(name, &ValueWithType(field, value))?;
                }
                serializer.end()
            }
            (RandomTypeKind::Enum(names, contents), RandomValue::Variant(index, value)) => {
                match (&contents[*index], value) {
                    (Some(content), Some(value)) => serializer.serialize_newtype_variant(
                        "Enum",
                        *index as u32,
                        names[*index],
                        &ValueWithType(content, value),
                    ),
                    _ => serializer.serialize_unit_variant("Enum", *index as u32, names[*index]),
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

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<RandomValue, D::Error> {
        macro_rules! by_number {
            ($($number:literal)*) => {
                match self.0 % 32 {
                    $($number => RandomTypeVisitor::<$number>(self).read(deserializer),)*
                    _ => unreachable!(),
                }
            };
        }
        by_number!(0 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16 17 18 19 20 21 22 23 24 25 26 27 28 29 30 31)
    }
}

impl<const NUMBER: usize> RandomTypeVisitor<NUMBER> {
    fn read<'de, D: Deserializer<'de>>(self, deserializer: D) -> Result<RandomValue, D::Error> {
        match &self.0.1 {
            RandomTypeKind::U8 => {
                u8::deserialize(deserializer).map(|number| RandomValue::Number(number.into()))
            }
            RandomTypeKind::Number => u64::deserialize(deserializer).map(RandomValue::Number),
            RandomTypeKind::Text => String::deserialize(deserializer).map(RandomValue::Text),
            RandomTypeKind::Option(_) => deserializer.deserialize_option(self),
            RandomTypeKind::List(_) => deserializer.deserialize_seq(self),
            RandomTypeKind::Struct(names, _) => {
                deserializer.deserialize_struct("Struct", names, self)
            }
            RandomTypeKind::Enum(names, _) => deserializer.deserialize_enum("Enum", names, self),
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

    fn visit_some<D: Deserializer<'de>>(self, deserializer: D) -> Result<RandomValue, D::Error> {
        let RandomTypeKind::Option(inner) = &self.0.1 else {
            return Err(D::Error::custom("unexpected option"));
        };
        Ok(RandomValue::Option(Some(Box::new(inner.deserialize(deserializer)?))))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<RandomValue, A::Error> {
        match &self.0.1 {
            RandomTypeKind::List(inner) => {
                let mut list = Vec::new();
                while let Some(value) = seq.next_element_seed(&**inner)? {
                    list.push(value);
                }
                Ok(RandomValue::List(list))
            }
            RandomTypeKind::Struct(names, fields) => {
                let mut field = |(field, _): &'static (RandomType, bool)| {
                    seq.next_element_seed(field)?
                        .ok_or_else(|| A::Error::invalid_length(names.len(), &"more fields"))
                };
                Ok(RandomValue::Struct(fields.iter().map(&mut field).collect::<Result<_, _>>()?))
            }
            _ => Err(A::Error::custom("unexpected list")),
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<RandomValue, A::Error> {
        let RandomTypeKind::Struct(names, fields) = &self.0.1 else {
            return Err(A::Error::custom("unexpected map"));
        };
        let mut values = vec![None; names.len()];
        while let Some(index) = map.next_key_seed(NameIndexVisitor(names))? {
            match index {
                Some(index) => values[index] = Some(map.next_value_seed(&fields[index].0)?),
                None => drop(map.next_value::<IgnoredAny>()?),
            }
        }
        let field = |(index, value): (usize, Option<RandomValue>)| match (value, &fields[index]) {
            (Some(value), _) => Ok(value),
            (None, (RandomType(_, RandomTypeKind::Option(_)), _)) => Ok(RandomValue::Option(None)),
            (None, (_, true)) => Ok(RandomValue::Number(0)),
            (None, _) => Err(A::Error::missing_field(names[index])),
        };
        Ok(RandomValue::Struct(
            values.into_iter().enumerate().map(field).collect::<Result<_, _>>()?,
        ))
    }

    fn visit_enum<A: EnumAccess<'de>>(self, access: A) -> Result<RandomValue, A::Error> {
        let RandomTypeKind::Enum(names, contents) = &self.0.1 else {
            return Err(A::Error::custom("unexpected enum"));
        };
        let (index, content) = access.variant_seed(NameIndexVisitor(names))?;
        let index = index.ok_or_else(|| A::Error::custom("unknown variant"))?;
        Ok(RandomValue::Variant(
            index,
            match &contents[index] {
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

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Option<usize>, D::Error> {
        deserializer.deserialize_identifier(self)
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
