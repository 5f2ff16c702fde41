use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::wire_keys::StreamLimit;

/// Generates valid headers, some with a field.
pub(crate) fn headers() -> impl Strategy<Value = Headers> {
    let pairs = prop::collection::btree_map("[a-z0-9._-]{1,20}", ".{0,40}", 0..8);
    (pairs, any::<Option<u32>>()).prop_map(|(pairs, limit)| {
        let mut headers = Headers::new();
        if let Some(limit) = limit {
            headers.set_field(&StreamLimit(limit));
        }
        pairs.iter().for_each(|(key, value)| headers.insert(key, value).unwrap());
        headers
    })
}

#[derive(Clone, Debug)]
enum Step {
    Insert(String, String),
    Remove(String),
}

fn step() -> impl Strategy<Value = Step> {
    // Some values are so long that they do not all fit.
    prop_oneof![
        ("[a-c]{1,2}", "(.{0,3}|[x-z]{900,1030}|x{5000,8300})")
            .prop_map(|(k, v)| Step::Insert(k, v)),
        "[a-c]{0,2}|[A-C]".prop_map(|key| Step::Insert(key, String::new())),
        "[a-c]{1,2}".prop_map(Step::Remove),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    #[ignore = "slow"]
    fn headers_behave_like_a_map_within_their_limits(
        steps in prop::collection::vec(step(), 0..40),
    ) {
        let (mut headers, mut known) = (Headers::new(), BTreeMap::new());
        for step in steps {
            let before = headers.clone();
            match step {
                Step::Insert(key, value) => match headers.insert(&key, &value) {
                    Ok(()) => drop(known.insert(key, value)),
                    Err(_) => prop_assert_eq!(&headers, &before),
                },
                Step::Remove(key) => {
                    prop_assert_eq!(headers.remove(&key), known.remove(&key).is_some());
                }
            }
            let expected: Vec<_> = known.iter().map(|(k, v)| (&**k, &**v)).collect();
            prop_assert_eq!(headers.iter().collect::<Vec<_>>(), expected);
            prop_assert_eq!((headers.len(), headers.is_empty()), (known.len(), known.is_empty()));
            for (key, value) in &known {
                prop_assert_eq!(headers.get(key), Some(&**value));
            }
            let block = headers.to_block();
            prop_assert!(block.len() <= MAX_HEADERS_BYTES);
            if !known.is_empty() {
                prop_assert_eq!(Headers::read(&block), Some(headers.clone()));
            }
        }
    }

    #[test]
    fn headers_that_were_read_are_written_unchanged(
        bytes in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        if let Some(headers) = Headers::read(&bytes) {
            prop_assert_eq!(headers.to_block(), bytes);
        }
    }

    #[test]
    fn corrupt_header_block_is_rejected_or_read_as_other_valid_headers(
        headers in headers(), at: prop::sample::Index, byte: u8,
    ) {
        prop_assume!(!headers.is_empty());
        let mut block = headers.to_block();
        let at = at.index(block.len());
        prop_assume!(block[at] != byte);
        block[at] = byte;
        if let Some(other) = Headers::read(&block) {
            prop_assert_eq!(other.to_block(), block);
            prop_assert!(other.iter().all(|(key, value)| check(key, value).is_ok()));
        }
    }
}

#[test]
fn header_limits_apply_when_inserting_and_when_reading() {
    let block = |pairs: &[(&str, &str)]| {
        let mut block = String::new();
        pairs.iter().for_each(|(key, value)| put(&mut block, key, value));
        block.into_bytes()
    };
    let mut headers = Headers::new();
    for key in ["", "A", "a b", "ä", "a\0", &"k".repeat(65)] {
        assert_eq!(headers.insert(key, ""), Err(HeaderError::Key), "{key}");
        assert_eq!(Headers::read(&block(&[(key, "")])), None, "{key}");
    }
    let value = "v".repeat(8193);
    assert_eq!(headers.insert("a", &value), Err(HeaderError::Value { bytes: 8193 }));
    assert_eq!(Headers::read(&block(&[("a", &value)])), None);
    assert!(headers.is_empty());
    headers.insert(&"k".repeat(64), &value[1..]).unwrap();
    assert!(Headers::read(&headers.to_block()).is_some());

    let keys: Vec<_> = (10..43).map(|n| n.to_string()).collect();
    let mut headers = Headers::new();
    keys[..32].iter().for_each(|key| headers.insert(key, "").unwrap());
    assert_eq!(headers.insert(&keys[32], ""), Err(HeaderError::TooMany));
    headers.insert(&keys[0], "another value").unwrap();
    let pairs: Vec<_> = keys.iter().map(|key| (&**key, "")).collect();
    assert!(Headers::read(&block(&pairs[..32])).is_some());
    assert_eq!(Headers::read(&block(&pairs)), None);

    let mut headers = Headers::new();
    for (key, room) in [("a", 8188), ("b", 8187)] {
        headers.insert(key, &value[..room]).unwrap();
    }
    assert_eq!(headers.block_len(), MAX_HEADERS_BYTES - 1);
    assert_eq!(headers.insert("b", &value[..8189]), Err(HeaderError::TooLarge { bytes: 16385 }));
    headers.insert("b", &value[..8188]).unwrap();
    assert!(Headers::read(&headers.to_block()).is_some());
    let over = ["a", "b"].map(|key| (key, &value[..8189]));
    assert_eq!(Headers::read(&block(&over)), None);
}

#[test]
fn optional_header_is_omitted_if_it_is_long_or_does_not_fit() {
    let mut headers = Headers::new();
    assert!(!headers.insert_optional("a", &"v".repeat(1025)));
    assert!(headers.insert_optional("a", &"v".repeat(1024)));

    headers.insert("b", &"v".repeat(7500)).unwrap();
    headers.insert("c", &"v".repeat(7500)).unwrap();
    let before = headers.clone();
    assert!(!headers.insert_optional("d", &"v".repeat(1024)));
    assert_eq!(headers, before);
}

#[test]
fn longest_value_has_the_bytes_of_its_sample() {
    let sample = [&[5, 0, 64][..], b"token", &[b'x'; 8192]].concat();
    let mut headers = Headers::new();
    headers.insert("token", &"x".repeat(8192)).unwrap();
    assert_eq!(headers.to_block(), sample);
    assert_eq!(Headers::read(&sample), Some(headers));
}

#[test]
fn header_block_with_duplicate_or_unsorted_keys_or_a_truncated_entry_is_rejected() {
    let block = |pairs: &[(&str, &str)]| {
        let mut block = String::new();
        pairs.iter().for_each(|(key, value)| put(&mut block, key, value));
        block.into_bytes()
    };
    assert!(Headers::read(&block(&[("a", "1"), ("b", "2")])).is_some());
    for wrong in [&[("b", "1"), ("a", "2")], &[("a", "1"), ("a", "1")]] {
        assert_eq!(Headers::read(&block(wrong)), None);
    }
    let whole = block(&[("a", "1"), ("b", "ä")]);
    for length in 0..whole.len() {
        let read = Headers::read(&whole[..length]);
        assert_eq!(read.is_some(), length == 5, "{length} bytes");
    }
    assert_eq!(Headers::read(&[whole, vec![0]].concat()), None);
    // A length that ends within a character.
    assert_eq!(Headers::read(&[&[1, 1, 0, b'a'], "ä".as_bytes()].concat()), None);
    assert_eq!(size_of::<Headers>(), size_of::<usize>());
}
