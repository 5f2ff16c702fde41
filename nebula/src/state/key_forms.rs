//! Matches keys that are equal for this program but have different encodings ("forms").
//!
//! A key is stored as its writer encoded it, with field names. Another release of the program may
//! have an extra field, or a different field order. So for each object, this node tracks the stored
//! keys that it would encode differently. Most objects have none.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use nebula_codec::Format;
use nebula_codec::wire::Wire;

use super::encoded::Encoded;
use crate::contract::codec;

/// How many times a key is re-encoded to check that its encoding is deterministic.
const DETERMINISM_CHECKS: usize = 32;

/// The decoding functions for this program's key type of an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryDecoder {
    pub(super) type_id: TypeId,
    /// Whether equal keys are always encoded in the same way.
    pub(super) has_single_encoding: bool,
    /// Re-encodes a stored key as this program would. `None` if it cannot be decoded.
    pub(super) local_encoding: fn(key: &Encoded, name: &str) -> Option<Encoded>,
    /// Whether a key's encoding is deterministic. Otherwise lookups would miss it.
    pub(super) is_deterministic: fn(key: &Encoded) -> bool,
}

impl EntryDecoder {
    pub(super) fn for_keys<K: Wire>() -> Self {
        Self {
            type_id: TypeId::of::<K>(),
            has_single_encoding: has_single_encoding::<K>(),
            local_encoding: |key, name| Encoded::key(&key.decode::<K>(name).ok()?).ok(),
            is_deterministic: |key| {
                let reencode = || Encoded::key(&codec::decode::<K>(key, Format::Cbor).ok()?).ok();
                (0..DETERMINISM_CHECKS).all(|_| reencode().is_none_or(|bytes| bytes == *key))
            },
        }
    }

    /// This program's encoding of a stored key, if it differs from the stored one.
    pub(super) fn reencode_if_different(&self, key: &Encoded, name: &str) -> Option<Encoded> {
        let local_encoding =
            if self.has_single_encoding { None } else { (self.local_encoding)(key, name) };
        local_encoding.filter(|local| local != key)
    }
}

/// Whether `K` is a string or integer type, whose values are encoded identically by all compatible
/// types.
fn has_single_encoding<K: 'static>() -> bool {
    let strings = [TypeId::of::<String>(), TypeId::of::<Box<str>>(), TypeId::of::<char>()];
    let unsigned =
        [TypeId::of::<u8>(), TypeId::of::<u16>(), TypeId::of::<u32>(), TypeId::of::<u64>()];
    let signed =
        [TypeId::of::<i8>(), TypeId::of::<i16>(), TypeId::of::<i32>(), TypeId::of::<i64>()];
    let key = TypeId::of::<K>();
    strings.contains(&key) || unsigned.contains(&key) || signed.contains(&key)
}

/// The keys of an object, as decoded with this program's types.
#[derive(Debug, Default)]
pub(super) struct KeyEncodings {
    /// The watcher that reports changed keys.
    pub(super) watcher: Option<u64>,
    /// This program's encoding of each stored key that is encoded differently.
    local_encodings: BTreeMap<Encoded, Encoded>,
    /// The reverse index of `local_encodings`.
    foreign_encodings: BTreeMap<Encoded, BTreeSet<Encoded>>,
    /// The number of keys whose encoding was found to be deterministic.
    pub(super) checked_keys: usize,
}

impl KeyEncodings {
    /// Records a change to a key.
    pub(super) fn update(
        &mut self,
        key: Encoded,
        is_stored: bool,
        decoder: &EntryDecoder,
        name: &str,
    ) {
        if let Some(local) = self.local_encodings.remove(&key)
            && let Some(foreign_forms) = self.foreign_encodings.get_mut(&local)
        {
            foreign_forms.remove(&key);
            if foreign_forms.is_empty() {
                self.foreign_encodings.remove(&local);
            }
        }
        if is_stored && let Some(local) = decoder.reencode_if_different(&key, name) {
            self.foreign_encodings.entry(local.clone()).or_default().insert(key.clone());
            self.local_encodings.insert(key, local);
        }
    }

    /// Whether each key is stored under only one encoding.
    pub(super) fn are_unique(&self) -> bool {
        self.local_encodings.is_empty()
    }

    /// All forms under which this key may be stored. `key` may itself be a stored form.
    pub(super) fn equivalents<'k>(&'k self, key: &'k Encoded) -> impl Iterator<Item = &'k Encoded> {
        let local = self.local_encodings.get(key).unwrap_or(key);
        once(local).chain(self.foreign_encodings.get(local).into_iter().flatten())
    }

    /// Whether `key` is the first stored form among its equal forms. Used to list
    /// each key only once.
    pub(super) fn is_first(&self, key: &Encoded, is_stored: impl Fn(&Encoded) -> bool) -> bool {
        self.equivalents(key).find(|key| is_stored(key)) == Some(key)
    }

    /// The number of distinct keys. `stored` is the number of stored keys.
    pub(super) fn count(&self, stored: usize, is_stored: impl Fn(&Encoded) -> bool) -> usize {
        let duplicates = self
            .foreign_encodings
            .iter()
            .map(|(local, foreign_forms)| foreign_forms.len() + usize::from(is_stored(local)) - 1);
        stored - duplicates.sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use serde::{Deserialize, Serialize};

    use super::*;

    #[derive(Deserialize, Serialize)]
    struct User {
        #[serde(default)]
        tenant: u8,
        name: String,
    }

    #[derive(Deserialize, Serialize)]
    struct WithoutTenant {
        name: String,
    }

    #[derive(Deserialize, Serialize)]
    struct InOtherOrder {
        name: String,
        tenant: u8,
    }

    fn key(user: &impl Wire) -> Encoded {
        Encoded::key(user).unwrap()
    }

    #[test]
    fn equal_keys_are_counted_and_listed_once() {
        let (decoder, name) = (EntryDecoder::for_keys::<User>(), || "ada".to_owned());
        let forms = [
            key(&User { tenant: 0, name: name() }),
            key(&WithoutTenant { name: name() }),
            key(&InOtherOrder { name: name(), tenant: 0 }),
        ];
        for subset in 0..8_usize {
            let stored = forms.iter().enumerate().filter(|(at, _)| subset >> at & 1 == 1);
            let stored = BTreeSet::from_iter(stored.map(|(_, form)| form));
            let mut keys = KeyEncodings::default();
            stored.iter().for_each(|form| keys.update((*form).clone(), true, &decoder, "users"));

            let (is_stored, expected) =
                (|key: &Encoded| stored.contains(key), usize::from(subset != 0));
            assert_eq!(stored.iter().filter(|key| keys.is_first(key, is_stored)).count(), expected);
            assert_eq!(keys.count(stored.len(), is_stored), expected);
        }
    }
}
