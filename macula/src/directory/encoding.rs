//! Wire encoding of directory metadata and lists. A length declared by a peer is checked against a
//! limit before allocating.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::marker::PhantomData;

use nebula_util::collect::CollectMap as _;
use serde::de::{Error as _, MapAccess, SeqAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::record::{MAX_METADATA, MAX_TAGS};

/// Operator-defined key-value pairs that describe a service, such as `zone` = `eu-1`.
///
/// All strings share one allocation. As a tree of many small strings, a peer's record could take
/// many times its encoded size in memory.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Metadata {
    /// Alternating keys and values, sorted by key.
    text: Box<str>,
    /// The end offset of each string.
    end_offsets: Box<[u32]>,
}

impl Metadata {
    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// Iterates over the pairs, sorted by key.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let (pairs, _) = self.end_offsets.as_chunks::<2>();
        let mut start = 0;
        pairs.iter().filter_map(move |[key_end, end]| {
            let key_end = *key_end as usize;
            let end = *end as usize;
            let pair = self.text.get(start..key_end).zip(self.text.get(key_end..end));
            start = end;
            pair
        })
    }

    /// Returns the number of pairs.
    pub fn len(&self) -> usize {
        self.end_offsets.len() / 2
    }

    /// Returns whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.end_offsets.is_empty()
    }
}

/// Builds `Metadata` from strings.
#[derive(Default)]
struct MetadataBuilder {
    text: String,
    end_offsets: Vec<u32>,
}

impl MetadataBuilder {
    fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.end_offsets.push(u32::try_from(self.text.len()).unwrap_or(u32::MAX));
    }

    fn build(self) -> Metadata {
        Metadata { text: self.text.into(), end_offsets: self.end_offsets.into() }
    }
}

/// For duplicate keys, the last pair wins.
impl<K: AsRef<str>, V: AsRef<str>> FromIterator<(K, V)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let pairs: Vec<(K, V)> = pairs.into_iter().collect();
        let by_key: BTreeMap<&str, &str> =
            pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref())).collect_map();
        let mut builder = MetadataBuilder::default();
        for (key, value) in by_key {
            builder.push(key);
            builder.push(value);
        }
        builder.build()
    }
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Some formats need the length first.
        let mut map = serializer.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(MetadataVisitor)
    }
}

struct MetadataVisitor;

impl<'de> Visitor<'de> for MetadataVisitor {
    type Value = Metadata;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX_METADATA} pairs with unique, sorted keys")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Metadata, A::Error> {
        let declared_len = map.size_hint().unwrap_or(0);
        if declared_len > MAX_METADATA {
            return Err(A::Error::invalid_length(declared_len, &self));
        }
        let mut builder = MetadataBuilder {
            end_offsets: Vec::with_capacity(2 * declared_len),
            ..MetadataBuilder::default()
        };
        let mut last: Option<String> = None;
        while let Some((key, value)) = map.next_entry::<String, String>()? {
            if builder.end_offsets.len() == 2 * MAX_METADATA || last.is_some_and(|last| last >= key)
            {
                return Err(A::Error::custom(
                    "invalid metadata: too many pairs, or duplicate or unsorted keys",
                ));
            }
            builder.push(&key);
            builder.push(&value);
            last = Some(key);
        }
        Ok(builder.build())
    }
}

/// An error encoding or decoding a list. No state has changed.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub(crate) enum ListCodecError {
    /// The list has more entries than its limit.
    #[error("list has {count} entries, exceeding the limit of {max_entries}; split it")]
    TooMany { count: usize, max_entries: usize },
    /// The bytes are not exactly one list of this kind.
    #[error("cannot decode list: malformed data")]
    Malformed,
}

/// Encodes at most `max_entries` entries.
pub(crate) fn encode_list<T: Serialize>(
    list: &[T],
    max_entries: usize,
) -> Result<Vec<u8>, ListCodecError> {
    if list.len() > max_entries {
        return Err(ListCodecError::TooMany { count: list.len(), max_entries });
    }
    postcard::to_vec(list).map_err(|_| ListCodecError::Malformed)
}

/// Decodes at most `max_entries` entries that take at least `min_bytes` each.
pub(crate) fn decode_list<'a, T: Deserialize<'a>>(
    bytes: &'a [u8],
    min_bytes: usize,
    max_entries: usize,
) -> Result<Vec<T>, ListCodecError> {
    let (count, mut rest) =
        postcard::take_from_bytes::<usize>(bytes).map_err(|_| ListCodecError::Malformed)?;
    if count > max_entries {
        return Err(ListCodecError::TooMany { count, max_entries });
    }
    if count.saturating_mul(min_bytes) > rest.len() {
        return Err(ListCodecError::Malformed);
    }
    let mut list = Vec::with_capacity(count);
    for _ in 0..count {
        let (entry, remainder) =
            postcard::take_from_bytes(rest).map_err(|_| ListCodecError::Malformed)?;
        list.push(entry);
        rest = remainder;
    }
    if rest.is_empty() { Ok(list) } else { Err(ListCodecError::Malformed) }
}

/// Decodes a list whose declared length is at most `MAX`, preallocating that many entries. A
/// truncated list aborts decoding, so at most one preallocation of each kind (256 services and 256
/// methods: 44 KiB) is wasted.
pub(crate) fn deserialize_bounded<
    'de,
    D: Deserializer<'de>,
    T: Deserialize<'de>,
    const MAX: usize,
>(
    deserializer: D,
) -> Result<Vec<T>, D::Error> {
    deserializer.deserialize_seq(BoundedListVisitor::<T, MAX>(PhantomData))
}

pub(crate) fn deserialize_tags<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<BTreeSet<String>, D::Error> {
    Ok(deserialize_bounded::<D, String, MAX_TAGS>(deserializer)?.into_iter().collect())
}

struct BoundedListVisitor<T, const MAX: usize>(PhantomData<T>);

impl<'de, T: Deserialize<'de>, const MAX: usize> Visitor<'de> for BoundedListVisitor<T, MAX> {
    type Value = Vec<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX} entries")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Vec<T>, A::Error> {
        let declared_len = seq.size_hint().unwrap_or(0);
        if declared_len > MAX {
            return Err(A::Error::invalid_length(declared_len, &self));
        }
        let mut list = Vec::with_capacity(declared_len);
        while let Some(entry) = seq.next_element()? {
            if list.len() == MAX {
                return Err(A::Error::invalid_length(MAX + 1, &self));
            }
            list.push(entry);
        }
        Ok(list)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    fn pairs() -> impl Strategy<Value = BTreeMap<String, String>> {
        prop::collection::btree_map(".{0,5}", ".{0,9}", 0..MAX_METADATA)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(256))]

        #[test]
        fn metadata_equals_its_source_map(pairs in pairs(), other in ".{0,5}") {
            let metadata: Metadata = pairs.iter().collect();
            let expected: Vec<_> = pairs.iter().map(|(k, v)| (&**k, &**v)).collect();
            prop_assert_eq!(metadata.iter().collect::<Vec<_>>(), expected);
            prop_assert_eq!((metadata.len(), metadata.is_empty()), (pairs.len(), pairs.is_empty()));
            for key in pairs.keys().chain([&other]) {
                prop_assert_eq!(metadata.get(key), pairs.get(key).map(String::as_str));
            }
            let bytes = postcard::to_vec(&metadata).unwrap();
            prop_assert_eq!(&bytes, &postcard::to_vec(&pairs).unwrap());
            prop_assert_eq!(postcard::from_bytes(&bytes), Ok(metadata));
        }

        #[test]
        fn metadata_decoding_never_panics(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(metadata) = postcard::from_bytes::<Metadata>(&bytes) {
                prop_assert!(metadata.len() <= MAX_METADATA);
                prop_assert!(metadata.iter().count() == metadata.len());
            }
        }
    }

    #[test]
    fn duplicate_metadata_keys_keep_the_last_value_and_are_rejected_when_decoding() {
        let metadata: Metadata = [("b", "1"), ("a", "2"), ("b", "3")].into_iter().collect();
        assert_eq!(metadata.iter().collect::<Vec<_>>(), [("a", "2"), ("b", "3")]);
        let decode = |pairs: &[(&str, &str)]| {
            postcard::from_bytes::<Metadata>(&postcard::to_vec(pairs).unwrap())
        };
        assert_eq!(decode(&[("a", "2"), ("b", "3")]), Ok(metadata));
        assert!(decode(&[("b", "1"), ("b", "3")]).is_err());
        assert!(decode(&[("b", "1"), ("a", "3")]).is_err());
        let keys: Vec<_> = (10..27).map(|n| n.to_string()).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (key.as_str(), "")).collect();
        assert!(decode(&pairs[..16]).is_ok());
        assert!(decode(&pairs).is_err());
    }

    #[test]
    fn lists_round_trip_within_their_limit() {
        let list = vec![1_u32, 300, 70_000];
        let bytes = encode_list(&list, 3).unwrap();
        assert_eq!(decode_list(&bytes, 1, 3), Ok(list.clone()));
        assert_eq!(
            encode_list(&list, 2),
            Err(ListCodecError::TooMany { count: 3, max_entries: 2 })
        );
        let refused: Result<Vec<u32>, _> = decode_list(&bytes, 1, 2);
        assert_eq!(refused, Err(ListCodecError::TooMany { count: 3, max_entries: 2 }));
    }

    #[test]
    fn lists_with_wrong_counts_or_trailing_bytes_are_rejected() {
        for bytes in [&[][..], &[2, 1], &[1, 1, 1], &[0xff; 12], &[1, 0x80]] {
            let refused: Result<Vec<u32>, _> = decode_list(bytes, 1, 100);
            assert_eq!(refused, Err(ListCodecError::Malformed), "{bytes:?}");
        }
    }

    #[test]
    fn oversized_list_is_rejected_before_any_entry_is_decoded() {
        let decode = |bytes: &[u8]| {
            let mut from = postcard::Deserializer::from_bytes(bytes);
            deserialize_bounded::<_, u64, 3>(&mut from)
        };
        assert_eq!(decode(&[3, 1, 2, 3]), Ok(vec![1, 2, 3]));
        assert!(decode(&[4, 1, 2, 3, 4]).is_err());
        assert!(decode(&[0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0x01]).is_err());
        assert!(decode(&[3, 1]).is_err());

        struct Undecoded;
        impl<'de> Deserialize<'de> for Undecoded {
            fn deserialize<D: Deserializer<'de>>(_: D) -> Result<Self, D::Error> {
                panic!("decoded an entry of an oversized list")
            }
        }
        let mut from = postcard::Deserializer::from_bytes(&[4, 1, 2, 3, 4]);
        assert!(deserialize_bounded::<_, Undecoded, 3>(&mut from).is_err());
    }
}
