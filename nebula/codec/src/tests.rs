mod changed_types;
mod fast_paths;
mod generated;
mod shapes;

use std::collections::BTreeMap;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};

use super::*;
use crate::read::take;
use crate::shape::{ShapeError, shape_of};
use crate::wire::Wire;
use crate::write::{WriteError, write};

/// Decodes a postcard-encoded value.
fn read<T: Wire>(bytes: &[u8]) -> Result<(T, &[u8]), read::ReadError> {
    take(bytes, Format::Postcard)
}

fn written<T: Wire>(value: &T, format: Format) -> Vec<u8> {
    let mut out = Vec::new();
    write(value, format, &mut out).unwrap();
    out
}

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
enum Kind {
    Unit,
    New(Box<Kind>),
    Tuple(u8, Vec<Kind>),
    Struct { name: String, more: Option<BTreeMap<i32, Vec<(char, f32)>>> },
}

#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
struct Wrapped(u128);

#[derive(Clone, Debug, Deserialize, PartialEq, Serialize)]
struct UnitStruct;

/// Encodes to zero bytes, but takes up memory.
#[derive(Clone, Debug, Default, Deserialize, PartialEq, Serialize)]
struct WithoutFields {
    #[serde(skip)]
    _cache: [u64; 4],
}

type Everything = (Kind, [Wrapped; 2], Vec<Option<(bool, i64)>>, (), UnitStruct, Vec<Vec<u8>>);

fn kind() -> impl Strategy<Value = Kind> {
    let leaf = prop_oneof![
        Just(Kind::Unit),
        (any::<String>(), any::<Option<BTreeMap<i32, Vec<(char, u8)>>>>()).prop_map(
            |(name, more)| {
                let list = |list: Vec<(char, u8)>| {
                    list.into_iter().map(|(c, n)| (c, f32::from(n))).collect()
                };
                let more = more.map(|map| map.into_iter().map(|(k, v)| (k, list(v))).collect());
                Kind::Struct { name, more }
            }
        ),
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            inner.clone().prop_map(|kind| Kind::New(Box::new(kind))),
            (any::<u8>(), prop::collection::vec(inner, 0..4)).prop_map(|(n, v)| Kind::Tuple(n, v)),
        ]
    })
}

proptest! {
    #[test]
    fn value_is_read_as_it_was_written_in_both_formats(
        kind in kind(),
        wrapped: [u128; 2],
        list: Vec<Option<(bool, i64)>>,
        bytes: Vec<Vec<u8>>,
    ) {
        let all: Everything = (kind, wrapped.map(Wrapped), list, (), UnitStruct, bytes);
        let mut expected = postcard::to_vec(&all).unwrap();
        prop_assert_eq!(&written(&all, Format::Postcard), &expected);
        expected.push(9);
        prop_assert_eq!(read::<Everything>(&expected), Ok((all.clone(), &[9][..])));
        let mut named = written(&all, Format::Cbor);
        named.push(9);
        prop_assert_eq!(take::<Everything>(&named, Format::Cbor), Ok((all, &[9][..])));
    }

    #[test]
    fn random_bytes_are_decoded_as_in_the_postcard_crate(bytes: Vec<u8>) {
        let expected = postcard::take_from_bytes::<Everything>(&bytes).ok();
        prop_assert_eq!(read::<Everything>(&bytes).ok(), expected);
        let _ = take::<Everything>(&bytes, Format::Cbor);
    }
}

/// Encodes the length of a list without its elements.
fn length_prefix(elements: u64) -> Vec<u8> {
    postcard::to_vec(&elements).unwrap()
}

#[test]
fn list_is_rejected_when_its_declared_length_far_exceeds_its_bytes() {
    for elements in [1_u64 << 32, 1 << 40, u64::MAX] {
        let bytes = length_prefix(elements);
        assert!(read::<Vec<()>>(&bytes).is_err());
        assert!(read::<(Vec<UnitStruct>,)>(&bytes).is_err());
        assert!(read::<Vec<WithoutFields>>(&bytes).is_err());
        assert!(read::<BTreeMap<(), ()>>(&bytes).is_err());
        assert!(read::<Option<Vec<((), [(); 3])>>>(&[&[1][..], &bytes].concat()).is_err());
        assert!(read::<Vec<u8>>(&bytes).is_err());
    }
}

#[test]
fn nested_lists_of_zero_size_elements_share_one_limit() {
    // Taken alone, each list's declared length fits in the remaining input.
    let list = length_prefix(4000);
    let lists = 20_000;
    let bytes = [length_prefix(lists), list.repeat(lists as usize)].concat();
    assert!(read::<Vec<Vec<()>>>(&bytes).is_err());
    let inner = [length_prefix(lists), list.repeat(lists as usize)].concat();
    assert!(read::<Vec<BTreeMap<(), ()>>>(&inner).is_err());
}

#[test]
fn list_of_zero_size_elements_is_read_only_up_to_its_limit() {
    for elements in [0, 1, 4096] {
        let bytes = length_prefix(elements);
        assert_eq!(read::<Vec<()>>(&bytes).map(|(list, _)| list.len() as u64), Ok(elements));
    }
    assert!(read::<Vec<()>>(&length_prefix(4099)).is_err());
}

/// Encodes a value in the self-describing format, and decodes it as another type.
fn changed<Old: Wire, New: Wire>(old: &Old) -> Result<New, String> {
    let bytes = written(old, Format::Cbor);
    let (new, rest) = take::<New>(&bytes, Format::Cbor).map_err(|error| error.to_string())?;
    assert!(rest.is_empty());
    Ok(new)
}

#[test]
fn nested_options_round_trip_in_cbor() {
    type Nested = Vec<Option<Option<Option<()>>>>;
    let all: Nested = vec![None, Some(None), Some(Some(None)), Some(Some(Some(())))];
    assert_eq!(changed::<_, Nested>(&all), Ok(all));
    assert_eq!(changed::<_, Option<Option<u8>>>(&Some(Some(3_u8))), Ok(Some(Some(3))));
}

#[test]
fn number_is_converted_exactly_or_rejected_when_its_type_changed() {
    assert_eq!(changed::<_, u64>(&7_u32), Ok(7));
    assert_eq!(changed::<_, u8>(&255_u64), Ok(255));
    assert!(changed::<_, u8>(&256_u64).is_err());
    assert!(changed::<_, u64>(&-1_i64).is_err());
    assert_eq!(changed::<_, i128>(&i64::MIN), Ok(i64::MIN.into()));
    assert_eq!(changed::<_, u128>(&u128::MAX), Ok(u128::MAX));
    assert_eq!(changed::<_, i128>(&i128::MIN), Ok(i128::MIN));
    assert_eq!(changed::<_, f64>(&1.5_f32), Ok(1.5));
    assert_eq!(changed::<_, f32>(&1.5_f64), Ok(1.5));
    assert_eq!(changed::<_, f32>(&0.1_f64), Ok(0.1));
    assert!(changed::<_, f32>(&1e39_f64).is_err());
    assert_eq!(changed::<_, f64>(&(1_u64 << 53)), Ok(9_007_199_254_740_992.0));
    assert!(changed::<_, f64>(&((1_u64 << 53) + 1)).is_err());
    assert!(changed::<_, f64>(&u64::MAX).is_err());
    assert!(changed::<_, f32>(&f64::NAN).unwrap().is_nan());
    assert!(changed::<_, u32>(&1.0_f64).is_err());
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Line {
    net: u32,
    gross: u32,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Order {
    lines: Vec<Line>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Price(u32, u32);

#[test]
fn decode_error_names_the_path_of_a_field_whose_type_changed() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct NewLine {
        net: String,
    }
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct NewOrder {
        lines: Vec<NewLine>,
    }
    let order = Order { lines: vec![Line { net: 1, gross: 2 }] };
    let error = changed::<_, NewOrder>(&order).unwrap_err();
    assert_eq!(error, "in `lines.net`: invalid type: integer `1`, expected a string");
    assert!(changed::<_, Price>(&order.lines[0]).is_err(), "a struct must not decode as a tuple");
    assert!(changed::<_, Line>(&Price(1, 2)).is_err(), "a tuple must not decode as a struct");
    assert!(changed::<_, (u32,)>(&(1_u32, 2_u32)).is_err(), "an element would be lost");
}

#[test]
fn decode_error_stays_short_when_names_and_strings_are_long() {
    let long = "x".repeat(1 << 20);
    let nested = (0..200).fold(BTreeMap::new(), |_, _| BTreeMap::from([(long.clone(), 1_u8)]));
    let error = changed::<_, BTreeMap<String, String>>(&nested).unwrap_err();
    assert!(error.len() < 1000, "{}", error.len());
    let error = changed::<_, Line>(&long).unwrap_err();
    assert!(error.len() < 1000, "{}", error.len());
}

#[test]
fn flattened_map_with_number_keys_round_trips_in_cbor() {
    #[derive(Debug, Deserialize, PartialEq, Serialize)]
    struct Flat {
        id: u32,
        #[serde(flatten)]
        more: BTreeMap<u32, String>,
    }
    let flat = || Flat { id: 1, more: BTreeMap::from([(7, "seven".to_owned())]) };
    assert_eq!(changed::<_, Flat>(&flat()), Ok(flat()));
}

/// A type that needs a large stack frame per level.
#[derive(Deserialize, Serialize)]
struct Large {
    numbers: [[u64; 16]; 8],
    inner: Option<Box<Large>>,
}

#[test]
fn deepest_allowed_value_is_decoded_without_a_stack_overflow() {
    let large = |inner| Large { numbers: [[7; 16]; 8], inner };
    // Each level consists of a struct and an option, and contains lists.
    let nested = |depth| (2..depth / 2).fold(large(None), |inner, _| large(Some(Box::new(inner))));
    for format in [Format::Postcard, Format::Cbor] {
        assert!(take::<Large>(&written(&nested(crate::SAFE_DEPTH), format), format).is_ok());

        // An optimized build has enough stack.
        let error = take::<Large>(&written(&nested(MAX_DEPTH), format), format).err();
        assert!(error.is_none_or(|error| error.to_string().contains("the size of its types")));
    }
}

#[test]
fn messages_can_be_nested_as_deeply_as_prost_allows() {
    #[derive(Deserialize, Serialize)]
    struct Filter {
        kind: Option<Kind>,
    }
    #[derive(Deserialize, Serialize)]
    enum Kind {
        Not(Box<Filter>),
    }
    let not = |inner| Filter { kind: Some(Kind::Not(Box::new(inner))) };
    let filter = (0..100).fold(Filter { kind: None }, |inner, _| not(inner));
    for format in [Format::Postcard, Format::Cbor] {
        assert!(take::<Filter>(&written(&filter, format), format).is_ok());
    }
}

#[test]
fn shape_depends_on_field_order_and_field_types_but_not_on_type_names() {
    mod other {
        #[derive(serde::Deserialize, serde::Serialize)]
        pub(super) struct Renamed {
            net: u32,
            gross: u32,
        }
        #[derive(serde::Deserialize, serde::Serialize)]
        pub(super) struct Reordered {
            gross: u32,
            net: u32,
        }
    }
    let line = shape_of::<Line>().unwrap();
    assert_eq!(shape_of::<other::Renamed>(), Ok(line));
    assert_ne!(shape_of::<other::Reordered>(), Ok(line));
    assert_ne!(shape_of::<Vec<Line>>(), shape_of::<Vec<other::Reordered>>());
    assert_ne!(shape_of::<Option<u32>>(), shape_of::<Option<u64>>());
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct Nested(Vec<Nested>);

fn nested(levels: usize) -> Nested {
    (0..levels).fold(Nested(Vec::new()), |inner, _| Nested(vec![inner]))
}

#[test]
fn value_is_rejected_when_nested_too_deeply() {
    // Each level consists of a struct and a list.
    let (deepest, deeper) = (nested(MAX_DEPTH / 2 - 1), nested(MAX_DEPTH / 2 + 1));
    for format in [Format::Postcard, Format::Cbor] {
        let bytes = written(&deepest, format);
        assert_eq!(take::<Nested>(&bytes, format), Ok((nested(MAX_DEPTH / 2 - 1), &[][..])));
        let error = write(&deeper, format, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("deeper than 320 levels"), "{error}");
    }
    for bytes in [vec![1; 1_000_000], [vec![0x81; 1_000_000], vec![0x80]].concat()] {
        for format in [Format::Postcard, Format::Cbor] {
            assert!(take::<Nested>(&bytes, format).is_err());
        }
    }
    let deep = [vec![0x81; 1_000_000], vec![0x80]].concat();
    assert!(take::<serde::de::IgnoredAny>(&deep, Format::Cbor).is_err());
}

#[test]
fn bignum_tag_is_rejected_when_no_byte_string_follows() {
    for tag in [cbor::BIGNUM, cbor::NEGATIVE_BIGNUM] {
        let tags = vec![tag; 1 << 20];
        assert!(take::<serde::de::IgnoredAny>(&tags, Format::Cbor).is_err());
        assert!(take::<u128>(&tags, Format::Cbor).is_err());
    }
}

/// Stored data and other nodes depend on these bytes and keys. Changing the bytes requires a new
/// variant of the field `Encoding`. Changing the keys makes identical types look different.
#[test]
fn cbor_bytes_and_shape_hashes_are_stable() {
    let order = Order { lines: vec![Line { net: 1, gross: 200 }] };
    let named = b"\xa1\x65lines\x81\xa2\x63net\x01\x65gross\x18\xc8";
    assert_eq!(written(&order, Format::Cbor), named);
    assert_eq!(shape_of::<Order>(), Ok(11_466_882_313_120_066_715));
    assert_eq!(shape_of::<Kind>(), Ok(5_884_931_305_724_749_749));
}
