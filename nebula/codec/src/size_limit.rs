//! Bounds the memory that a value takes whose encoding is too long to be sent.
//!
//! Encoders stop appending once their buffer is longer than the limit. The result is incomplete,
//! but still too long, so the transport rejects it as it would reject the whole.

use std::cell::Cell;
use std::mem::DropGuard;

thread_local! {
    static LIMIT: Cell<usize> = const { Cell::new(usize::MAX) };
    /// A wrapping count of the bytes that did not fit.
    static DISCARDED: Cell<usize> = const { Cell::new(0) };
}

/// The most that an encoder appends between two checks of the limit, long field names aside.
const OVERSHOOT: usize = 1024;

/// Runs `encode` with a limit, in bytes. The caller must not use an encoding that exceeds it.
#[inline]
pub fn with_size_limit<T>(limit: usize, encode: impl FnOnce() -> T) -> T {
    let _restore = DropGuard::new(LIMIT.replace(limit), |previous| LIMIT.set(previous));
    encode()
}

/// Like [`with_size_limit`], and also returns the number of bytes that the encoding lacks.
#[inline]
pub fn count_discarded<T>(limit: usize, encode: impl FnOnce() -> T) -> (T, usize) {
    let before = DISCARDED.get();
    let encoded = with_size_limit(limit, encode);
    (encoded, DISCARDED.get().wrapping_sub(before))
}

/// Runs `encode` with the current limit. Returns `None` if the encoding is incomplete.
pub fn if_complete<T>(encode: impl FnOnce() -> T) -> Option<T> {
    let (encoded, discarded) = count_discarded(LIMIT.get(), encode);
    (discarded == 0).then_some(encoded)
}

/// The length at which a buffer stops growing.
#[inline]
pub(crate) fn max_length() -> usize {
    LIMIT.get().saturating_add(1)
}

/// Appends as many of the bytes as fit.
#[inline]
pub(crate) fn append(bytes: &[u8], max_length: usize, out: &mut Vec<u8>) {
    let length = fit(bytes.len(), max_length, out);
    out.extend_from_slice(bytes.get(..length).unwrap_or(bytes));
}

/// Returns how many of `length` further bytes fit, and truncates a buffer that has overshot.
#[inline]
pub(crate) fn fit(length: usize, max_length: usize, out: &mut Vec<u8>) -> usize {
    if out.len() + length + OVERSHOOT <= max_length {
        length
    } else {
        fit_near_limit(length, max_length, out)
    }
}

#[cold]
fn fit_near_limit(length: usize, max_length: usize, out: &mut Vec<u8>) -> usize {
    DISCARDED.set(DISCARDED.get().wrapping_add((out.len() + length).saturating_sub(max_length)));
    out.truncate(max_length);
    let available = max_length - out.len();
    // The last few bytes must not double the capacity.
    out.reserve_exact(available + OVERSHOOT);
    length.min(available)
}

/// Appends to a buffer as far as the limit allows.
#[cfg(feature = "json")]
pub(crate) struct LimitedWriter<'o>(pub(crate) &'o mut Vec<u8>, pub(crate) usize);

#[cfg(feature = "json")]
impl std::io::Write for LimitedWriter<'_> {
    #[inline]
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        append(bytes, self.1, self.0);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use super::*;
    use crate::Format;
    use crate::wire::encode;

    const LIMIT: usize = 10_000;

    /// Checks the encodings of a value that fits, and of one that is a hundred times too long.
    fn check<T: Serialize + 'static>(value: impl Fn(usize) -> T) {
        type Encoder<T> = fn(&T, &mut Vec<u8>);
        let encoders: &[Encoder<T>] = &[
            |value, out| encode(value, Format::Postcard, out).unwrap(),
            |value, out| encode(value, Format::Cbor, out).unwrap(),
            #[cfg(feature = "json")]
            |value, out| crate::wire::encode_json(value, out).unwrap(),
        ];
        for encoder in encoders {
            let [mut whole, mut limited, mut cut] = [const { Vec::new() }; 3];
            encoder(&value(LIMIT / 20), &mut whole);
            with_size_limit(whole.len(), || encoder(&value(LIMIT / 20), &mut limited));
            assert_eq!(limited, whole);
            with_size_limit(LIMIT, || encoder(&value(LIMIT * 100), &mut cut));
            assert!(cut.len() > LIMIT && cut.capacity() < LIMIT * 2, "{}", cut.capacity());
        }
    }

    #[test]
    fn value_is_whole_up_to_the_limit_and_stays_just_too_long_beyond_it() {
        check(|length| vec![7_u8; length]);
        check(|length| (1, vec![7_u8; length]));
        check(|length| vec![0.5_f64; length]);
        check(|length| vec![Some(300_u32); length]);
        check(|length| "x".repeat(length));
        check(|length| vec!["x".repeat(200); length / 200]);
    }

    #[test]
    fn discarded_bytes_complete_the_length() {
        let value = (vec![7_u8; 3000], vec![0.5_f32; 900], vec![Some(300); 900], "x".repeat(3000));
        for format in [Format::Postcard, Format::Cbor] {
            let mut whole = Vec::new();
            encode(&value, format, &mut whole).unwrap();
            for limit in (0..20_000).step_by(997) {
                let mut cut = Vec::new();
                let (encoded, discarded) =
                    count_discarded(limit, || encode(&value, format, &mut cut));
                encoded.unwrap();
                assert_eq!(cut.len() + discarded, whole.len(), "{format:?}, {limit}");
            }
        }
    }

    #[cfg(feature = "json")]
    #[test]
    fn json_that_fits_is_checked_even_if_its_cbor_does_not_fit() {
        let mut numbers = vec![0.1_f64; 100];
        numbers.push(f64::NAN);
        let encoded = with_size_limit(500, || crate::wire::encode_json(&numbers, &mut Vec::new()));
        assert!(encoded.is_err());
    }
}
