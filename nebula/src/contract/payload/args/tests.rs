use nebula_codec::wire::{decode_result, encode, encode_json, encode_result};
use proptest::prelude::*;

use super::*;

type OwnArgs = (u64, Option<String>, Option<u8>);

const METHOD: MethodInfo = MethodInfo::new("Users", "find", "(u64,Option<String>,Option<u8>)->u8")
    .called_with(&["id", "filter", "limit"])
    .shorter(&["(u64,Option<String>)->u8", "(u64)->u8"]);

fn read<A: Args>(args: A, names: &[&str]) -> Result<OwnArgs, String> {
    let mut out = Vec::new();
    args.encode(Format::Cbor, names, &mut out).unwrap();
    let args = Args::decode(&fit_args(&METHOD, out.into()), Format::Cbor, METHOD.arguments());
    args.map_err(|error| error.to_string())
}

#[test]
fn trailing_arguments_are_none_when_the_caller_has_a_shorter_signature() {
    assert_eq!(read((7_u64,), &["id"]), Ok((7, None, None)));
    assert_eq!(read((7_u64,), &["number"]), Ok((7, None, None)));
    let two = (7_u64, Some("a".to_owned()));
    assert_eq!(read(two, &["id", "filter"]), Ok((7, Some("a".to_owned()), None)));
    assert_eq!(read((), &[]).unwrap_err(), "expected 3 arguments, got 0");
}

#[test]
fn unknown_argument_is_rejected_with_its_truncated_name_in_the_error() {
    let order = "\u{7}".repeat(1000);
    let args = (7_u64, None::<String>, None::<u8>, Some(true));
    let refused = read(args, &["id", "filter", "limit", &order]).unwrap_err();
    assert!(refused.contains("unknown argument `\\u{7}"), "{refused}");
    assert!(refused.len() < 500, "{}", refused.len());
}

#[test]
fn surplus_arguments_are_ignored_only_if_they_are_trailing_and_none() {
    let args = (7_u64, None::<String>, None::<u8>, None::<u8>);
    assert_eq!(read(args.clone(), &["id", "filter", "limit", "page"]), Ok((7, None, None)));

    let error = read(args, &["tenant", "id", "filter", "limit"]).unwrap_err();
    assert_eq!(error, "unknown argument `tenant`");
}

proptest! {
    #[test]
    fn arguments_round_trip_in_postcard(id: u64, name: String, list: Vec<Option<i32>>) {
        let args = (id, name, list);
        let mut out = vec![9];
        Args::encode(&args, Format::Postcard, &[], &mut out).unwrap();
        prop_assert_eq!(<(u64, String, Vec<Option<i32>>)>::decode(&out[1..], Format::Postcard, &[]), Ok(args));
    }

    #[test]
    fn decode_of_arguments_never_panics_on_random_bytes(bytes: Vec<u8>) {
        let _ = <(u64, String, Vec<Option<Vec<String>>>)>::decode(&bytes, Format::Postcard, &[]);
    }
}

proptest! {
    /// Byte strings that are copied in bulk have the same encoding as in postcard.
    #[test]
    fn byte_strings_are_encoded_like_postcard(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let args = (bytes.clone(), 7_u32, Bytes::from(bytes.clone()), bytes.clone().into_boxed_slice());
        let mut out = Vec::new();
        Args::encode(&args, Format::Postcard, &[], &mut out).unwrap();
        let expected = (bytes.clone(), 7_u32, bytes.clone(), bytes.clone());
        prop_assert_eq!(&out, &postcard::to_vec(&expected).unwrap());
        prop_assert_eq!(<(Vec<u8>, u32, Bytes, Box<[u8]>)>::decode(&out, Format::Postcard, &[]), Ok(args));
        for cut in 0..out.len().min(20) {
            prop_assert!(<(Vec<u8>, u32, Bytes, Box<[u8]>)>::decode(&out[..out.len() - 1 - cut], Format::Postcard, &[]).is_err());
        }
        for reply in [Ok(bytes.clone()), Err(5_u16)] {
            let mut out = Vec::new();
            encode_result(&reply, Format::Postcard, &mut out).unwrap();
            prop_assert_eq!(&out, &postcard::to_vec(&reply).unwrap());
            prop_assert_eq!(decode_result::<Vec<u8>, u16>(&out, Format::Postcard), Ok(reply));
        }
    }

    #[test]
    fn decode_of_byte_strings_matches_postcard_on_random_bytes(bytes: Vec<u8>) {
        let _ = <(Vec<u8>, Bytes)>::decode(&bytes, Format::Postcard, &[]);
        let expected = postcard::take_from_bytes::<Result<Vec<u8>, u16>>(&bytes);
        let expected = expected.ok().filter(|(_, rest)| rest.is_empty());
        let expected = expected.map(|(reply, _)| reply);
        prop_assert_eq!(decode_result::<Vec<u8>, u16>(&bytes, Format::Postcard).ok(), expected);
    }
}

#[cfg(feature = "json")]
proptest! {
    #[test]
    fn arguments_are_decoded_from_a_json_array(id: u64, name: String, list: Vec<Option<i32>>) {
        let args = (id, name, list);
        let bytes = serde_json::to_vec(&args).unwrap();
        prop_assert_eq!(<(u64, String, Vec<Option<i32>>)>::decode_json(&bytes, &[]), Ok(args));
    }

    #[test]
    fn decode_json_never_panics_on_random_text(text in "[\\[\\]{}\",:0-9a-z -]{0,40}") {
        let _ = <(u64, String, Vec<Option<Vec<String>>>)>::decode_json(text.as_bytes(), &[]);
        let _ = <()>::decode_json(text.as_bytes(), &[]);
    }
}

#[cfg(feature = "json")]
#[test]
fn decode_json_requires_an_array_with_the_arguments_of_the_method() {
    assert_eq!(<()>::decode_json(b" [ ] ", &[]), Ok(()));
    assert_eq!(<(u8,)>::decode_json(b"[7]", &[]), Ok((7,)));
    for wrong in ["", "null", "[1]", "[] 1"] {
        assert!(<()>::decode_json(wrong.as_bytes(), &[]).is_err(), "{wrong}");
    }
    for wrong in ["7", "[]", "[7,8]", "[256]", "[null]", "{\"a\":7}", "[7] x"] {
        assert!(<(u8,)>::decode_json(wrong.as_bytes(), &[]).is_err(), "{wrong}");
    }
    let error = |text: &str| <(u8, u8)>::decode_json(text.as_bytes(), &[]).unwrap_err();
    assert_eq!(error("[]"), "missing argument `1`");
    assert_eq!(error("[7,8,[]]"), "expected 2 arguments, got 3");
    assert_eq!(error("[7,null]"), "argument `2`: invalid type: null, expected u8");
    assert_eq!(<(u8,)>::decode_json(b"[7,8]", &[]).unwrap_err(), "expected 1 argument, got 2");
    assert_eq!(<()>::decode_json(b"[7]", &[]).unwrap_err(), "expected 0 arguments, got 1");
    let deep = "[".repeat(100_000);
    assert!(<(Vec<u8>,)>::decode_json(deep.as_bytes(), &[]).is_err());
    let mut out = vec![1];
    let keys = std::collections::BTreeMap::from([((1, 2), 3)]);
    assert!(encode_json(&keys, &mut out).is_err());
    assert_eq!(out, [1]);
}

#[test]
fn decode_rejects_trailing_bytes() {
    assert_eq!(<()>::decode(&[], Format::Postcard, &[]), Ok(()));
    assert!(<()>::decode(&[0], Format::Postcard, &[]).is_err());
    assert!(
        <(u8,)>::decode(&[1, 2], Format::Postcard, &[])
            .unwrap_err()
            .to_string()
            .contains("1 trailing bytes")
    );
}

#[test]
fn named_arguments_match_by_name_then_by_position_and_are_rejected_when_ambiguous() {
    let mut out = Vec::new();
    (1_u64, 2_u64).encode(Format::Cbor, &["from", "to"], &mut out).unwrap();
    let read = |names: &[&str]| <(u64, u64)>::decode(&out, Format::Cbor, names);
    assert_eq!(read(&["from", "to"]), Ok((1, 2)));
    assert_eq!(read(&["to", "from"]), Ok((2, 1)), "reordered arguments");
    assert_eq!(read(&["first", "second"]), Ok((1, 2)), "renamed arguments");
    assert_eq!(read(&["from", "second"]), Ok((1, 2)));
    assert_eq!(read(&[]), Ok((1, 2)), "unknown argument names");
    let unclear = read(&["to", "amount"]).unwrap_err().to_string();
    assert!(unclear.contains("expected arguments `to`, `amount`, got `from`, `to`"), "{unclear}");
    let more = <(u64, u64, u64)>::decode(&out, Format::Cbor, &["from", "to", "amount"]);
    let more = more.unwrap_err().to_string();
    assert!(more.contains("expected 3 arguments, got 2"), "{more}");
}

#[test]
fn decode_rejects_a_huge_list_of_zero_size_elements() {
    let mut bytes = Vec::new();
    encode(&(1_u64 << 32), Format::Postcard, &mut bytes).unwrap();
    assert!(<(Vec<()>,)>::decode(&bytes, Format::Postcard, &[]).is_err());
    assert_eq!(<(Vec<()>,)>::decode(&[3], Format::Postcard, &[]), Ok((vec![(); 3],)));
}
