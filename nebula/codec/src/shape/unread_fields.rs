//! Finds a field that a type writes but never reads.
//!
//! With `skip_deserializing` on one field and `skip_serializing` on another, writer and reader can
//! agree on the kind at each position but not on its name. The value would arrive in the other field.
//!
//! Names also differ with `rename(serialize = .., deserialize = ..)`, which works only by position.
//! The two cases differ in their samples: a field that is never read always has its default.

use std::collections::BTreeMap;

use crate::cbor::CborToken;
use crate::read::notes::{VisitorName, trace_unknown};
use crate::read::split::{entries, items, split_head};

/// The fields that a type has written under a name that it does not read, each with its value
/// unless that has varied.
#[derive(Default)]
pub(crate) struct UnknownFields(BTreeMap<(VisitorName, Vec<u8>), Option<Vec<u8>>>);

impl UnknownFields {
    /// Adds a sample in CBOR, which `read` decodes.
    pub(crate) fn add(&mut self, sample: &[u8], read: fn(&[u8])) {
        let unknown = trace_unknown(|| read(sample));
        if !unknown.is_empty() {
            self.add_fields(sample, &|value| {
                *unknown.get(&(sample.len() - sample.element_offset(value.first()?)?))?
            });
        }
    }

    fn add_fields(&mut self, value: &[u8], unknown_to: &dyn Fn(&[u8]) -> Option<VisitorName>) {
        match split_head(value) {
            Some((CborToken::Array(_), list)) => {
                items(list).for_each(|item| self.add_fields(item, unknown_to))
            }
            Some((CborToken::Map(_), map)) => {
                for (key, value) in entries(map) {
                    if let Some(owner) = unknown_to(value) {
                        let constant =
                            self.0.entry((owner, key.to_vec())).or_insert(Some(value.to_vec()));
                        constant.take_if(|constant| constant != value);
                    } else {
                        self.add_fields(key, unknown_to);
                        self.add_fields(value, unknown_to);
                    }
                }
            }
            _ => {}
        }
    }

    pub(crate) fn has_unread_field(&self) -> bool {
        self.0.values().any(Option::is_some)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde::{Deserialize, Serialize};

    use crate::shape::{ShapeError, shape_of};

    #[derive(Deserialize, Serialize)]
    struct Account {
        name: String,
        #[serde(skip_serializing)]
        _new_password: Option<String>,
        #[serde(skip_deserializing)]
        avatar_url: Option<String>,
    }

    #[derive(Deserialize, Serialize)]
    enum Role {
        Member,
        #[serde(skip_deserializing)]
        _Guest,
        #[serde(skip_serializing)]
        Admin,
    }

    #[derive(Deserialize, Serialize)]
    #[serde(rename_all(serialize = "camelCase", deserialize = "snake_case"))]
    struct Renamed {
        user_name: String,
        last_seen: Option<u64>,
    }

    #[test]
    fn crossed_fields_and_variants_need_names() {
        for shape in [shape_of::<Account>(), shape_of::<Vec<Option<Account>>>(), shape_of::<Role>()]
        {
            assert_matches!(shape, Err(ShapeError::Asymmetric(_)));
        }
    }

    #[test]
    fn crossed_fields_are_found_beside_a_struct_that_reads_the_same_names() {
        #[derive(Deserialize, Serialize)]
        struct Profile {
            name: String,
            avatar_url: Option<String>,
        }
        assert_matches!(shape_of::<(Profile, Account)>(), Err(ShapeError::Asymmetric(_)));
    }

    #[test]
    fn crossed_fields_are_found_in_a_map_key_and_despite_deny_unknown_fields() {
        #[derive(Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
        #[serde(deny_unknown_fields)]
        struct Closed {
            #[serde(skip_serializing)]
            read: Option<u8>,
            #[serde(skip_deserializing)]
            written: Option<u8>,
        }
        let shape = shape_of::<std::collections::BTreeMap<Closed, u8>>();
        assert_matches!(shape, Err(ShapeError::Asymmetric(_)));
    }

    #[test]
    fn crossed_fields_with_one_name_and_different_defaults_are_found() {
        #[derive(Deserialize, Serialize)]
        struct Crossed<T: Default> {
            #[serde(default, skip_serializing)]
            _read: T,
            #[serde(skip_deserializing)]
            written: T,
        }
        let shape = shape_of::<(Crossed<u8>, Crossed<String>)>();
        assert_matches!(shape, Err(ShapeError::Asymmetric(_)));
    }

    #[test]
    fn fields_with_a_name_for_each_direction_stay_positional() {
        shape_of::<Renamed>().unwrap();
    }
}
