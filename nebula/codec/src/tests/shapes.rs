//! Tests type shapes, and values that omit fields.

use std::assert_matches;

use super::*;

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
struct SkippedOption {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    from: Option<u32>,
    to: Option<u32>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum SkippedVariant {
    Keep,
    #[serde(skip)]
    #[expect(dead_code)]
    Cached,
    Delete,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct WriteSkippedField {
    #[serde(skip_serializing, default)]
    old: u32,
    new: u32,
}

#[test]
fn value_that_skips_a_field_can_only_be_encoded_with_names() {
    let (all, some) =
        (SkippedOption { from: Some(1), to: None }, SkippedOption { from: None, to: Some(5) });
    assert_eq!(read::<SkippedOption>(&written(&all, Format::Postcard)), Ok((all, &[][..])));
    let mut out = Vec::new();
    let error = write(&some, Format::Postcard, &mut out).unwrap_err();
    assert_matches!(&error, WriteError::NeedsNames(why) if why.contains("`from`"), "{error}");
    assert_eq!(changed::<_, SkippedOption>(&some), Ok(some));
}

#[test]
fn shape_is_found_only_if_values_are_read_as_they_are_written() {
    assert!(shape_of::<SkippedOption>().is_ok(), "the type reports skipped fields when encoded");
    for refused in [
        shape_of::<SkippedVariant>(),
        shape_of::<WriteSkippedField>(),
        shape_of::<Vec<WriteSkippedField>>(),
    ] {
        assert_matches!(refused, Err(ShapeError::Asymmetric(_)));
    }
    assert!(shape_of::<Kind>().is_ok());
    assert!(shape_of::<Everything>().is_ok());
    let sent = [SkippedVariant::Keep, SkippedVariant::Delete];
    assert_eq!(changed::<_, [SkippedVariant; 2]>(&sent), Ok(sent));
    assert_eq!(
        changed::<_, WriteSkippedField>(&WriteSkippedField { old: 9, new: 1 }),
        Ok(WriteSkippedField { old: 0, new: 1 })
    );
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct TupleWithSkippedField(
    u32,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<u32>,
);

#[derive(Debug, Deserialize, PartialEq, Serialize)]
enum ContainsTuple {
    Plain,
    Inside(u8, Option<TupleWithSkippedField>),
}

#[test]
fn shape_is_not_found_when_a_tuple_skips_a_field_silently() {
    for refused in [
        shape_of::<TupleWithSkippedField>(),
        shape_of::<Vec<TupleWithSkippedField>>(),
        shape_of::<ContainsTuple>(),
    ] {
        assert_matches!(refused, Err(ShapeError::Asymmetric(_)));
    }
}

/// Serializes as many fields as it deserializes, but different ones.
#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct OneFieldEachWay {
    #[serde(skip_deserializing)]
    id: String,
    name: String,
    #[serde(skip_serializing, default)]
    password: String,
}

/// Serializes and deserializes its fields in different orders.
#[derive(Debug, Deserialize, PartialEq)]
struct WrittenBackwards {
    net: u64,
    gross: u64,
}

impl Serialize for WrittenBackwards {
    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        use serde::ser::SerializeStruct;
        let mut to = to.serialize_struct("WrittenBackwards", 2)?;
        to.serialize_field("gross", &self.gross)?;
        to.serialize_field("net", &self.net)?;
        to.end()
    }
}

#[test]
fn shape_is_not_found_when_other_fields_are_written_than_read() {
    for refused in [
        shape_of::<OneFieldEachWay>(),
        shape_of::<Vec<OneFieldEachWay>>(),
        shape_of::<WrittenBackwards>(),
        shape_of::<Option<WrittenBackwards>>(),
    ] {
        assert_matches!(refused, Err(ShapeError::Asymmetric(_)));
    }
    let price = WrittenBackwards { net: 1, gross: 2 };
    assert_eq!(changed::<_, WrittenBackwards>(&price), Ok(price));
}
