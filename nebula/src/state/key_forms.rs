//! Matches keys that are equal for this program but have different encodings ("forms").
//!
//! A key is stored as its writer encoded it, with field names. Another release of the program may
//! have an extra field, or a different field order. So for each object, this node tracks the stored
//! keys that it would encode differently or cannot decode. Most objects have none.

use std::any::TypeId;
use std::collections::{BTreeMap, BTreeSet};
use std::iter::once;

use nebula_codec::Format;
use nebula_codec::wire::Wire;

use super::encoded::Encoded;
use crate::contract::codec;

/// How many times a key is re-encoded to check that its encoding is deterministic.
const DETERMINISM_CHECKS: usize = 32;

/// The decoding functions for this program's key and value types of an object.
#[derive(Clone, Copy, Debug)]
pub(super) struct EntryDecoder {
    pub(super) type_id: TypeId,
    /// Whether equal keys are always encoded in the same way.
    pub(super) has_single_encoding: bool,
    /// Re-encodes a stored key as this program would. `None` if it cannot be decoded.
    pub(super) local_encoding: fn(key: &Encoded, name: &str) -> Option<Encoded>,
    /// Whether this program can decode a value.
    pub(super) can_decode: fn(value: &Encoded, name: &str) -> bool,
    /// Whether a key's encoding is deterministic. Otherwise lookups would miss it.
    pub(super) is_deterministic: fn(key: &Encoded) -> bool,
}

impl EntryDecoder {
    /// Creates the decoders for key-value entries.
    pub(super) fn for_entries<K: Wire, V: Wire>() -> Self {
        Self {
            type_id: TypeId::of::<(K, V)>(),
            can_decode: |value, name| value.decode::<V>(name).is_some(),
            ..Self::for_keys::<K>()
        }
    }

    /// Creates the decoders for keys that have no values.
    pub(super) fn for_keys<K: Wire>() -> Self {
        Self {
            type_id: TypeId::of::<K>(),
            has_single_encoding: has_single_encoding::<K>(),
            local_encoding: |key, name| Encoded::key(&key.decode::<K>(name)?).ok(),
            can_decode: |_, _| true,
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
    /// Stored keys for which this program cannot decode the key or the values.
    undecodable: BTreeSet<Encoded>,
    /// The number of keys whose encoding was found to be deterministic.
    pub(super) checked_keys: usize,
}

impl KeyEncodings {
    /// Records a change to a stored key. `values` are its current values.
    pub(super) fn update(
        &mut self,
        key: Encoded,
        values: &[Encoded],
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
        self.undecodable.remove(&key);
        if values.is_empty() {
            return;
        }
        let is_decodable = values.iter().any(|value| (decoder.can_decode)(value, name));
        match (decoder.local_encoding)(&key, name).filter(|_| is_decodable) {
            None => drop(self.undecodable.insert(key)),
            Some(local) if local != key => {
                self.foreign_encodings.entry(local.clone()).or_default().insert(key.clone());
                self.local_encodings.insert(key, local);
            }
            Some(_) => {}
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

    /// The forms of this key that this program can decode.
    pub(super) fn decodable<'k>(&'k self, key: &'k Encoded) -> impl Iterator<Item = &'k Encoded> {
        self.equivalents(key).filter(move |key| !self.undecodable.contains(*key))
    }

    /// Whether `key` is the first stored and decodable form among its equal forms. Used to list
    /// each key only once.
    pub(super) fn is_first(&self, key: &Encoded, is_stored: impl Fn(&Encoded) -> bool) -> bool {
        self.decodable(key).find(|key| is_stored(key)) == Some(key)
    }

    /// The number of distinct decodable keys. `stored` is the number of stored keys.
    pub(super) fn count(&self, stored: usize, is_stored: impl Fn(&Encoded) -> bool) -> usize {
        let duplicates = self.foreign_encodings.iter().map(|(local, foreign_forms)| {
            let is_local_stored = is_stored(local) && !self.undecodable.contains(local);
            foreign_forms.len() + usize::from(is_local_stored) - 1
        });
        stored - self.undecodable.len() - duplicates.sum::<usize>()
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
    fn readable_key_is_counted_and_listed_though_an_equal_one_cannot_be_read() {
        let (decoder, name) = (EntryDecoder::for_entries::<User, u8>(), || "ada".to_owned());
        let forms = [
            key(&User { tenant: 0, name: name() }),
            key(&WithoutTenant { name: name() }),
            key(&InOtherOrder { name: name(), tenant: 0 }),
        ];
        let (number, text) =
            (Encoded::value(&1_u8).unwrap(), Encoded::value(&"one".to_owned()).unwrap());
        for decodable in 0..8_usize {
            for stored in 0..8_usize {
                let (mut keys, is_in) =
                    (KeyEncodings::default(), |set: usize, at: usize| set >> at & 1 == 1);
                for (at, form) in forms.iter().enumerate().filter(|(at, _)| is_in(stored, *at)) {
                    let value = if is_in(decodable, at) { &number } else { &text };
                    keys.update(form.clone(), std::slice::from_ref(value), &decoder, "users");
                }
                let is_stored = |key: &Encoded| {
                    forms.iter().enumerate().any(|(at, form)| form == key && is_in(stored, at))
                };
                let expected = usize::from(decodable & stored != 0);
                let listed =
                    forms.iter().filter(|key| is_stored(key) && keys.is_first(key, is_stored));
                assert_eq!(listed.count(), expected, "{decodable:b} of {stored:b}");
                let stored_forms: BTreeSet<_> = forms.iter().filter(|key| is_stored(key)).collect();
                assert_eq!(keys.count(stored_forms.len(), is_stored), expected);
            }
        }
    }
}
