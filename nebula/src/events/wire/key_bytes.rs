//! The canonical encoding by which a node compares event keys.
//!
//! Guarantee: two keys of one type have equal bytes if and only if they are equal. Nodes with the
//! same key type compare these bytes. A node with a different type decodes the event and re-encodes
//! its key.

use std::cmp::Ordering;

use bytes::Bytes;
use nebula_codec::Format;
use nebula_codec::keys::{clear_negative_zeros, has_list};
use nebula_codec::wire::Wire;

use crate::contract::codec;
use crate::contract::codec::CodecError;

/// The maximum length of an encoded key, in bytes.
pub(crate) const MAX_KEY_BYTES: usize = 1024;

/// How many times a key is re-encoded to check that its order is deterministic. For a two-element
/// set, each attempt detects an unstable order with probability 1/2.
const DETERMINISM_CHECKS: usize = 64;

/// An event key. Strings sort by their content and not by their length, so a prefix is a range.
#[derive(Clone, Debug, Eq, PartialEq)]
pub(crate) struct SortedKey(pub(crate) Bytes);

impl SortedKey {
    /// What follows the length of a string key. The length is a varint, which ends with the first
    /// byte below 0x80.
    pub(crate) fn content(&self) -> &[u8] {
        self.0.splitn(2, |byte| *byte < 0x80).nth(1).unwrap_or_default()
    }
}

impl Ord for SortedKey {
    fn cmp(&self, other: &Self) -> Ordering {
        self.content().cmp(other.content()).then_with(|| self.0.cmp(&other.0))
    }
}

impl PartialOrd for SortedKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The bytes of a key.
pub(crate) fn key_bytes<K: Wire>(key: &K) -> Result<Vec<u8>, CodecError> {
    let mut bytes = Vec::new();
    encode_key(key, &mut bytes).map(|()| bytes)
}

/// Appends the key in postcard, with each `-0.0` normalized to `0.0`.
pub(crate) fn encode_key<K: Wire>(key: &K, out: &mut Vec<u8>) -> Result<(), CodecError> {
    let start = out.len();
    // No frame can hold a longer key, so the rest is discarded. The truncated key needs no
    // normalization, because it is rejected as too long and matches no other key.
    let omitted_bytes = codec::encode_at_most(key, Format::Postcard, u16::MAX.into(), out)?;
    if omitted_bytes > 0 {
        return Ok(());
    }

    // The trailing bytes of `-0.0` in postcard. Other values may cause false positives.
    let may_have_negative_zero =
        |bytes: &[u8]| bytes.windows(4).any(|bytes| bytes == [0, 0, 0, 0x80]);
    if out.get(start..).is_some_and(may_have_negative_zero) {
        // Postcard does not mark floats, so the signs are cleared in CBOR, which does.
        let mut cbor = encode_with_field_names(key)?;
        if clear_negative_zeros(&mut cbor) {
            out.truncate(start);
            let key: K = codec::decode(&cbor, Format::Cbor)?;
            codec::encode_into(&key, Format::Postcard, out)?;
        }
    }
    Ok(())
}

/// Whether a key's encoding is deterministic. False for a `HashSet` with several elements.
pub(crate) fn has_deterministic_encoding<K: Wire>(key: &K) -> bool {
    let Ok(first) = encode_with_field_names(key) else { return true };
    if !has_list(&first, 1) {
        return true;
    }

    // Each decoded hash table gets a new random state, and thereby possibly another order.
    let is_same = |_| match codec::decode::<K>(&first, Format::Cbor) {
        Ok(key) => encode_with_field_names(&key).is_ok_and(|reencoded| reencoded == first),
        Err(_) => true,
    };
    (0..DETERMINISM_CHECKS).all(is_same)
}

fn encode_with_field_names<K: Wire>(key: &K) -> Result<Vec<u8>, CodecError> {
    let mut cbor = Vec::new();
    codec::encode_into(key, Format::Cbor, &mut cbor).map(|()| cbor)
}

#[cfg(test)]
#[expect(clippy::disallowed_types, reason = "user keys may contain these types")]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

    use serde::{Deserialize, Serialize};

    use super::*;

    fn bytes<K: Wire>(key: &K) -> Vec<u8> {
        let mut out = vec![7];
        encode_key(key, &mut out).unwrap();
        assert_eq!(out.remove(0), 7);
        out
    }

    #[derive(Clone, Deserialize, Serialize)]
    struct Place {
        name: String,
        at: Vec<(f32, Option<f64>)>,
    }

    #[test]
    fn equal_keys_have_equal_bytes_when_a_zero_has_a_sign() {
        assert_eq!(bytes(&-0.0_f64), bytes(&0.0_f64));
        assert_eq!(bytes(&-0.0_f32), bytes(&0.0_f32));
        let place =
            |x, y| Place { name: "\0\0\0\u{80}".into(), at: vec![(x, Some(y)), (1.5, None)] };
        assert_eq!(bytes(&place(-0.0, -0.0)), bytes(&place(0.0, 0.0)));
        assert_ne!(bytes(&place(-0.0, -1.0)), bytes(&place(0.0, 1.0)));
        assert_ne!(bytes(&f64::MIN_POSITIVE), bytes(&-f64::MIN_POSITIVE));
    }

    #[test]
    fn other_keys_keep_their_bytes_when_they_look_like_a_zero_with_a_sign() {
        for key in [[0, 0, 0, 0x80], [0xfb, 0x80, 0, 0], [0xfa, 0, 0, 0x80]] {
            assert_eq!(bytes(&key), key);
            let long = (key, "\0\0\0\u{80}\u{fb}\u{80}".repeat(99), key.to_vec(), u64::MAX);
            assert_eq!(bytes(&long), codec::encode(&long, Format::Postcard).unwrap());
        }
        assert_eq!(bytes(&0x8000_0000_u32), [0x80, 0x80, 0x80, 0x80, 8]);
    }

    #[test]
    fn order_is_fixed_unless_a_key_has_a_hash_table_with_several_entries() {
        assert!(
            has_deterministic_encoding(&"lobby".to_owned()) && has_deterministic_encoding(&7_u32)
        );
        assert!(
            has_deterministic_encoding(&vec![3, 1, 2])
                && has_deterministic_encoding(&(1, "x".to_owned()))
        );
        assert!(has_deterministic_encoding(&BTreeSet::from([1, 2])));
        assert!(has_deterministic_encoding(&BTreeMap::from([(1, 2), (2, 3)])));
        assert!(has_deterministic_encoding(&HashSet::from([1])));
        assert!(!has_deterministic_encoding(&HashSet::from([1, 2])));
        assert!(!has_deterministic_encoding(&Some((
            1,
            HashMap::from([(1, "a".to_owned()), (2, "b".into())])
        ))));
    }
}
