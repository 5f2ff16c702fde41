#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::expect_used, clippy::indexing_slicing, clippy::unwrap_used)]

use std::fmt;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::ser::SerializeMap;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::record::MAX_METADATA;
use crate::sorted::SortedMap;

/// Information about a service from its operator, as pairs of key and value: `zone`, `eu-1`.
///
/// All texts are in one allocation. Otherwise, as a tree of many small texts, a record of a peer
/// could take many times its encoded size in memory.
#[derive(Clone, Default, Eq, PartialEq)]
pub struct Metadata {
    /// Keys and values alternate, in the order of the keys.
    text: Box<str>,
    /// The end of each text.
    ends: Box<[u32]>,
}

impl Metadata {
    /// Returns the value of a key.
    pub fn get(&self, key: &str) -> Option<&str> {
        self.iter().find(|(known, _)| *known == key).map(|(_, value)| value)
    }

    /// Returns all keys and values, in the order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        let (pairs, _) = self.ends.as_chunks::<2>();
        let mut from = 0;
        pairs.iter().filter_map(move |[middle, end]| {
            let (middle, end) = (*middle as usize, *end as usize);
            let pair = self.text.get(from..middle).zip(self.text.get(middle..end));
            from = end;
            pair
        })
    }

    /// Returns the number of pairs.
    pub fn len(&self) -> usize {
        self.ends.len() / 2
    }

    /// Returns whether there are no pairs.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }
}

/// Builds the metadata from texts.
#[derive(Default)]
struct MetadataBuilder {
    text: String,
    ends: Vec<u32>,
}

impl MetadataBuilder {
    fn push(&mut self, text: &str) {
        self.text.push_str(text);
        self.ends.push(u32::try_from(self.text.len()).unwrap_or(u32::MAX));
    }

    fn done(self) -> Metadata {
        Metadata { text: self.text.into(), ends: self.ends.into() }
    }
}

/// If a key occurs several times, the last pair is used.
impl<K: AsRef<str>, V: AsRef<str>> FromIterator<(K, V)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> Self {
        let pairs: Vec<(K, V)> = pairs.into_iter().collect();
        let by_key: SortedMap<&str, &str> =
            pairs.iter().map(|(key, value)| (key.as_ref(), value.as_ref())).collect();
        let mut making = MetadataBuilder::default();
        for (key, value) in by_key {
            making.push(key);
            making.push(value);
        }
        making.done()
    }
}

impl fmt::Debug for Metadata {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl Serialize for Metadata {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        // Some formats need the length first.
        let mut map = to.serialize_map(Some(self.len()))?;
        self.iter().try_for_each(|(key, value)| map.serialize_entry(key, value))?;
        map.end()
    }
}

impl<'de> Deserialize<'de> for Metadata {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_map(MetadataVisitor)
    }
}

struct MetadataVisitor;

impl<'de> Visitor<'de> for MetadataVisitor {
    type Value = Metadata;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "at most {MAX_METADATA} pairs, in the order of their keys, each once")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut from: A) -> Result<Metadata, A::Error> {
        let announced = from.size_hint().unwrap_or(0);
        if announced > MAX_METADATA {
            return Err(A::Error::invalid_length(announced, &self));
        }
        let mut making = MetadataBuilder {
            ends: Vec::with_capacity(2 * announced),
            ..MetadataBuilder::default()
        };
        let mut last: Option<String> = None;
        while let Some((key, value)) = from.next_entry::<String, String>()? {
            if making.ends.len() == 2 * MAX_METADATA || last.is_some_and(|last| last >= key) {
                return Err(A::Error::custom(
                    "pairs that are too many, or not in the order of their keys",
                ));
            }
            making.push(&key);
            making.push(&value);
            last = Some(key);
        }
        Ok(making.done())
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
            let bytes = postcard::to_stdvec(&metadata).unwrap();
            prop_assert_eq!(&bytes, &postcard::to_stdvec(&pairs).unwrap());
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
    fn duplicate_metadata_keys_keep_the_last_value_and_are_refused_when_decoding() {
        let metadata: Metadata = [("b", "1"), ("a", "2"), ("b", "3")].into_iter().collect();
        assert_eq!(metadata.iter().collect::<Vec<_>>(), [("a", "2"), ("b", "3")]);
        let decode = |pairs: &[(&str, &str)]| {
            postcard::from_bytes::<Metadata>(&postcard::to_stdvec(pairs).unwrap())
        };
        assert_eq!(decode(&[("a", "2"), ("b", "3")]), Ok(metadata));
        assert!(decode(&[("b", "1"), ("b", "3")]).is_err());
        assert!(decode(&[("b", "1"), ("a", "3")]).is_err());
        let keys: Vec<_> = (10..27).map(|n| n.to_string()).collect();
        let pairs: Vec<_> = keys.iter().map(|key| (key.as_str(), "")).collect();
        assert!(decode(&pairs[..16]).is_ok());
        assert!(decode(&pairs).is_err());
    }
}
