//! The fast paths must not change any bytes, values or limits.

use std::assert_matches;
use std::collections::VecDeque;
use std::fmt::{self, Debug};

use bytes::Bytes;
use nebula_util::fnv::{FNV_OFFSET, fnv1a};
use proptest::collection::vec;
use serde::de::{Deserializer, SeqAccess, Visitor};
use serde::ser::{SerializeSeq as _, Serializer};

use super::*;

const FORMATS: [Format; 2] = [Format::Postcard, Format::Cbor];

#[derive(Deserialize, Serialize)]
enum Sample {
    Unsigned(u8, u16, u32, u64, u128),
    Signed(i8, i16, i32, i64, i128),
    Floats { single: f32, double: f64 },
    Flag(Option<Option<bool>>),
    Text(String),
    ByteString(Bytes),
    ByteList(Vec<u8>),
    ByteArray([u8; 8]),
    Singles(Vec<f32>),
    Doubles(Box<[f64]>),
    NotPacked(Vec<i8>, Vec<u32>, VecDeque<u8>),
}

/// Derives a value from a random number. Every length of a varint is likely.
fn sample(random: u64) -> Sample {
    let n = random >> (random % 64);
    let i = random as i64 >> (random % 64);
    let numbers = || (0..(random >> 8) % 150).map(|at| random.wrapping_mul(at) >> (at % 2));
    let bytes = || numbers().map(|n| n as u8);
    match (random >> 20) % 11 {
        0 => Sample::Unsigned(n as u8, n as u16, n as u32, n, u128::from(n).pow(2)),
        1 => Sample::Signed(i as i8, i as i16, i as i32, i, i128::from(i) << 32),
        2 => Sample::Floats { single: f32::from_bits(i as u32), double: f64::from_bits(random) },
        3 => Sample::Flag([None, Some(None), Some(Some(i < 0))][(n % 3) as usize]),
        4 => Sample::Text(bytes().map(char::from).collect()),
        5 => Sample::ByteString(bytes().collect()),
        6 => Sample::ByteList(bytes().collect()),
        7 => Sample::ByteArray(random.to_le_bytes()),
        8 => Sample::Singles(numbers().map(|n| f32::from_bits(n as u32)).collect()),
        9 => Sample::Doubles(numbers().map(f64::from_bits).collect()),
        _ => Sample::NotPacked(
            vec![i as i8; 3],
            numbers().map(|n| n as u32).collect(),
            bytes().collect(),
        ),
    }
}

/// Compares values by their encoding, because a NaN does not equal itself.
fn assert_read_like_postcard<T: Wire>(bytes: &[u8]) {
    let encode = |(value, rest): (T, &[u8])| (postcard::to_vec(&value).unwrap(), rest.len());
    let expected = postcard::take_from_bytes(bytes).ok().map(encode);
    assert_eq!(read(bytes).ok().map(encode), expected, "{bytes:x?}");
}

proptest! {
    #[test]
    fn bytes_are_identical_to_those_of_the_postcard_crate(random in vec(any::<u64>(), 0..30)) {
        let samples = Vec::from_iter(random.into_iter().map(sample));
        let expected = postcard::to_vec(&samples).unwrap();
        prop_assert_eq!(&written(&samples, Format::Postcard), &expected);
        for format in FORMATS {
            let (again, _) = take::<Vec<Sample>>(&written(&samples, format), format).unwrap();
            prop_assert_eq!(&postcard::to_vec(&again).unwrap(), &expected);
        }
    }

    #[test]
    fn damaged_value_is_decoded_as_in_the_postcard_crate(random: [u64; 2], at: usize, byte: u8) {
        let mut bytes = written(&random.map(sample), Format::Postcard);
        let at = at % bytes.len();
        assert_read_like_postcard::<[Sample; 2]>(&bytes[..at]);
        bytes[at] = byte;
        assert_read_like_postcard::<[Sample; 2]>(&bytes);
    }
}

#[test]
fn bytes_of_random_samples_keep_their_hashes() {
    let random = (0..2000_u64).map(|seed| seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let samples = Vec::from_iter(random.map(sample));
    let hashes = FORMATS.map(|format| fnv1a(FNV_OFFSET, &written(&samples, format)));
    assert_eq!(hashes, [16_528_696_311_633_848_440, 11_450_923_016_219_920_237]);
}

#[test]
fn varints_match_the_postcard_crate_at_every_boundary() {
    for number in (0..64).flat_map(|bit| [1 << bit, u64::MAX >> bit]) {
        assert_eq!(written(&number, Format::Postcard), postcard::to_vec(&number).unwrap());
    }
    for prefix in (0..11).flat_map(|length| [vec![0x80; length], vec![0xff; length]]) {
        for (last, padding) in (0..=255).flat_map(|last| [(last, 0), (last, 10)]) {
            let bytes = [&prefix[..], &[last], &vec![0; padding]].concat();
            assert_read_like_postcard::<u16>(&bytes);
            assert_read_like_postcard::<i32>(&bytes);
            assert_read_like_postcard::<u64>(&bytes);
            assert_read_like_postcard::<i128>(&bytes);
        }
    }
}

#[test]
fn values_are_written_at_every_offset_of_the_write_buffer() {
    for offset in 0..1100 {
        let scalars = (u64::MAX, -300_i32, 7_u8, -7_i8, 1.5_f32, 2.5_f64, Some(true), None::<u8>);
        let value = (vec![true; offset], scalars, "some text".to_owned(), Kind::Unit, vec![1_u8]);
        assert_eq!(written(&value, Format::Postcard), postcard::to_vec(&value).unwrap());
    }
}

#[test]
fn custom_visitor_of_a_byte_list_is_not_bypassed() {
    struct Halve;
    impl<'de> Visitor<'de> for Halve {
        type Value = Vec<u8>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("one number")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Vec<u8>, A::Error> {
            Ok(Vec::from_iter(list.next_element::<u16>()?.map(|number| (number / 2) as u8)))
        }
    }
    fn halve<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
        from.deserialize_seq(Halve)
    }
    #[derive(Deserialize, Serialize)]
    struct Halved(#[serde(deserialize_with = "halve")] Vec<u8>);

    let (Halved(bytes), _) = read(&written(&vec![400_u16], Format::Postcard)).unwrap();
    assert_eq!(bytes, [200]);
}

#[derive(Deserialize, Serialize)]
enum Deep<T> {
    Leaf(T),
    Next(Box<Deep<T>>),
}

fn at_depth<T>(depth: usize, value: T) -> Deep<T> {
    (1..depth).fold(Deep::Leaf(value), |inner, _| Deep::Next(Box::new(inner)))
}

/// Returns the greatest depth at which the value can be written.
fn write_limit<T: Serialize>(value: T, format: Format) -> Option<usize> {
    let result = |depth| write(&at_depth(depth, &value), format, &mut Vec::new());
    (1..MAX_DEPTH + 5).rfind(|depth| result(*depth) != Err(WriteError::TooDeep))
}

#[test]
fn depth_limits_are_the_same_for_every_kind_of_list() {
    fn check<T: Wire + Debug>(value: T, limit: usize) {
        assert_eq!(FORMATS.map(|format| write_limit(&value, format)), [Some(limit); 2]);
        let bytes = |depth| postcard::to_vec(&at_depth(depth, &value)).unwrap();
        assert!(read::<Deep<T>>(&bytes(MAX_DEPTH)).is_ok(), "{value:?}");
        assert!(read::<Deep<T>>(&bytes(MAX_DEPTH + 1)).is_err(), "{value:?}");
    }
    check(vec![1_u8], MAX_DEPTH - 1);
    check(vec![1.0_f32], MAX_DEPTH - 1);
    check(vec![1_u32], MAX_DEPTH - 1);
    check([1_u8; 2], MAX_DEPTH - 1);
    check(Line { net: 1, gross: 2 }, MAX_DEPTH - 1);
    check(BTreeMap::from([(1, 2)]), MAX_DEPTH - 1);
    check(Vec::<u8>::new(), MAX_DEPTH);
    assert_eq!(write_limit(List { declared: None, actual: 1 }, Format::Cbor), Some(MAX_DEPTH - 1));
    assert_eq!(write_limit(List { declared: None, actual: 0 }, Format::Cbor), Some(MAX_DEPTH));
}

struct List {
    declared: Option<usize>,
    actual: usize,
}

impl Serialize for List {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut list = to.serialize_seq(self.declared)?;
        (0..self.actual).try_for_each(|number| list.serialize_element(&number))?;
        list.end()
    }
}

#[test]
fn list_is_rejected_when_it_differs_from_its_declared_length() {
    for format in FORMATS {
        for actual in [1, 3] {
            let result = write(&List { declared: Some(2), actual }, format, &mut Vec::new());
            assert_matches!(result, Err(WriteError::Custom(_)));
        }
    }
}
