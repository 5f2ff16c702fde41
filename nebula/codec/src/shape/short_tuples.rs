//! Produces the values in which the last field of a tuple has its default.
//!
//! serde does not announce that a tuple omits a field with `skip_serializing_if`, so only a round
//! trip reveals it. Random samples rarely equal a default, but a tuple that is read without its last
//! field gets exactly that.

use std::collections::BTreeSet;

use nebula_util::fnv::{FNV_OFFSET, fnv1a};

use crate::cbor::{self, CborToken};
use crate::read::split::{entries, items, split_head};

/// The maximum number of tuples that are shortened for one type.
const MAX_TUPLES: usize = 256;

/// The hashes of the paths of the tuples that were shortened.
#[derive(Default)]
pub(crate) struct ShortTuples(BTreeSet<u64>);

impl ShortTuples {
    /// Returns a copy of the CBOR `sample` for each new tuple, without the last field of that tuple.
    pub(crate) fn shorten(&mut self, sample: &[u8]) -> Vec<Vec<u8>> {
        let mut shortened = Vec::new();
        // The lists of a sample have at most one element.
        let is_tuple = |token| matches!(token, CborToken::Array(Some(2..)));
        if !cbor::tokens(sample).any(|(_, token)| is_tuple(token)) {
            return shortened;
        }
        let mut pending = vec![(FNV_OFFSET, sample)];
        while let Some((path, value)) = pending.pop().filter(|_| self.0.len() < MAX_TUPLES) {
            match split_head(value) {
                Some((head @ CborToken::Array(_), list)) => {
                    if is_tuple(head) && self.0.insert(path) {
                        shortened.extend(without_last_field(sample, value));
                    }
                    let paths = (0_usize..).map(|index| fnv1a(path, &index.to_le_bytes()));
                    pending.extend(paths.zip(items(list)));
                }
                Some((CborToken::Map(_), map)) => {
                    for (key, value) in entries(map) {
                        pending.extend([(path, key), (fnv1a(path, key), value)]);
                    }
                }
                _ => {}
            }
        }
        shortened
    }
}

fn without_last_field(sample: &[u8], tuple: &[u8]) -> Option<Vec<u8>> {
    let start = sample.element_offset(tuple.first()?)?;
    let mut fields = Vec::from_iter(items(split_head(tuple)?.1));
    fields.pop();
    let mut head = Vec::new();
    cbor::put_head(cbor::ARRAY, fields.len() as u64, &mut head);
    Some([&sample[..start], &head, &fields.concat(), &sample[start + tuple.len()..]].concat())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde::{Deserialize, Serialize};

    use crate::shape::{ShapeError, shape_of};

    #[derive(Deserialize, Serialize)]
    struct Omitting(String, #[serde(default = "port", skip_serializing_if = "is_port")] u16);

    #[derive(Deserialize, Serialize)]
    struct Defaulting(String, #[serde(default = "port")] u16);

    fn port() -> u16 {
        5432
    }

    fn is_port(number: &u16) -> bool {
        *number == port()
    }

    #[test]
    fn tuple_that_omits_an_unusual_default_needs_names() {
        shape_of::<Defaulting>().unwrap();
        let shape = shape_of::<(Defaulting, Vec<Omitting>)>();
        assert_matches!(shape, Err(ShapeError::Asymmetric(_)));
    }
}
