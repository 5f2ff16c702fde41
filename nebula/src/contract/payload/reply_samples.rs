//! Sample replies of a method, for callers whose types differ.
//!
//! Protocol: the reply to a [request](super::reflection) for samples is a CBOR list of byte
//! strings, each a sample reply in the self-describing format.

#![deny(clippy::disallowed_methods, clippy::disallowed_types)]
#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::collections::BTreeSet;

use bytes::Bytes;
use nebula_codec::cbor::{self, CborToken, put_head};

/// The maximum total size of the samples of a method, in bytes.
const MAX_BYTES: usize = 64 * 1024;

/// Encodes the list of samples, without duplicates.
pub(crate) fn write(samples: Vec<Vec<u8>>) -> Bytes {
    let mut bytes = 0;
    let mut samples: BTreeSet<_> = samples.into_iter().collect();
    samples.retain(|sample| {
        bytes += sample.len();
        bytes <= MAX_BYTES
    });
    let mut out = Vec::new();
    put_head(cbor::ARRAY, samples.len() as u64, &mut out);
    for sample in samples {
        put_head(cbor::BYTES, sample.len() as u64, &mut out);
        out.extend(sample);
    }
    out.into()
}

/// Decodes a list of samples, up to the first invalid entry. A list longer than any node would
/// produce is treated as empty.
pub(crate) fn read(mut bytes: &[u8]) -> Vec<&[u8]> {
    // Each sample has at least one byte, and at least one byte of length before it.
    if bytes.len() > 3 * MAX_BYTES {
        return Vec::new();
    }
    let Ok(CborToken::Array(Some(count))) = cbor::take(&mut bytes) else { return Vec::new() };
    let mut next = || match cbor::take(&mut bytes) {
        Ok(CborToken::Bytes(sample)) => Some(sample),
        _ => None,
    };
    (0..count).map_while(|_| next()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_samples_round_trip_except_duplicates_and_those_over_the_size_limit() {
        let long = vec![7; MAX_BYTES];
        let list = write(vec![vec![2], vec![1], vec![2], long]);
        assert_eq!(read(&list), [[1], [2]]);
        assert!(read(&write(Vec::new())).is_empty());
    }

    #[test]
    fn malformed_reply_sample_list_yields_only_the_entries_before_the_error() {
        assert!(read(&[]).is_empty());
        assert!(read(&[0x41, 1]).is_empty());
        assert_eq!(read(&[0x82, 0x41, 1, 0x45, 1]), [[1]], "the second sample is truncated");
        assert_eq!(read(&[0x81, 0x41, 1, 0x41, 2]), [[1]], "the list length is 1");
        let long = [&[0x9a, 0, 4, 0, 0][..], &vec![0x40; 4 * MAX_BYTES]].concat();
        assert!(read(&long).is_empty());
    }
}
