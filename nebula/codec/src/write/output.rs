//! A write buffer in front of a `Vec`.
//!
//! Appending to a `Vec` reloads its pointer, length and capacity each time, because the written
//! bytes might alias them. Appending to an array takes one comparison with a constant.

use std::hint::cold_path;

use crate::{Format, size_limit, varint};

const CAPACITY: usize = 512;
/// A length at which nothing fits.
const DISABLED: usize = usize::MAX;

/// The destination of a writer. The `try_` functions append to the buffer, and fail if it is full.
/// For CBOR they always fail, so the fast paths of postcard need no test of the format.
// With the length before the array, the compiler can see that no write to the array changes it.
#[repr(C)]
pub(super) struct Output<'o> {
    target: &'o mut Vec<u8>,
    /// See [`size_limit`].
    max_length: usize,
    length: usize,
    buffer: [u8; CAPACITY],
}

impl<'o> Output<'o> {
    #[inline]
    pub(super) fn new(target: &'o mut Vec<u8>, format: Format) -> Self {
        let length = if format == Format::Postcard { 0 } else { DISABLED };
        Self { target, max_length: size_limit::max_length(), length, buffer: [0; CAPACITY] }
    }

    /// Empties the buffer into the `Vec`, and returns the `Vec` for direct writes.
    #[inline]
    pub(super) fn flush(&mut self) -> &mut Vec<u8> {
        if self.length != DISABLED {
            self.drain();
        }
        size_limit::fit(0, self.max_length, self.target);
        self.target
    }

    /// Appends a head, and bytes of any length.
    #[inline]
    pub(super) fn append(&mut self, bytes: &[u8], put_head: impl FnOnce(&mut Vec<u8>)) {
        put_head(self.flush());
        size_limit::append(bytes, self.max_length, self.target);
    }

    /// Returns how many of `length` further bytes may be appended.
    #[inline]
    pub(super) fn fit(&mut self, length: usize) -> usize {
        size_limit::fit(length, self.max_length, self.flush())
    }

    #[inline(never)]
    fn drain(&mut self) {
        self.target.extend_from_slice(&self.buffer[..self.length]);
        self.length = 0;
    }

    #[inline]
    pub(super) fn try_put<const N: usize>(&mut self, bytes: [u8; N]) -> bool {
        let start = self.length;
        let Some(spare) = self.spare_capacity() else { return false };
        *spare = bytes;
        self.length = start + N;
        true
    }

    #[inline]
    pub(super) fn try_varint(&mut self, number: u64) -> bool {
        let start = self.length;
        let Some(spare) = self.spare_capacity() else { return false };
        self.length = start + varint::encode(number, spare);
        true
    }

    /// Appends a varint in any case.
    pub(super) fn varint(&mut self, number: u64) {
        let mut bytes = Default::default();
        let length = varint::encode(number, &mut bytes);
        let target = self.flush();
        target.extend_from_slice(&bytes);
        target.truncate(target.len() - bytes.len() + length);
    }

    /// Appends a varint if it takes one byte, as most lengths and variant indexes do.
    #[inline]
    pub(super) fn try_one_byte_varint(&mut self, number: usize) -> bool {
        number < 0x80 && self.try_put([number as u8])
    }

    /// Appends a short byte string with its length.
    #[inline]
    pub(super) fn try_string(&mut self, bytes: &[u8]) -> bool {
        let start = self.length;
        if bytes.len() >= 0x80 || start >= CAPACITY - bytes.len() {
            return false;
        }
        self.length = start + 1 + bytes.len();
        self.buffer[start] = bytes.len() as u8;
        copy_short(bytes, &mut self.buffer[start + 1..][..bytes.len()]);
        true
    }

    #[inline]
    fn spare_capacity<const N: usize>(&mut self) -> Option<&mut [u8; N]> {
        if self.length > CAPACITY - N {
            cold_path();
            return None;
        }
        self.buffer[self.length..].first_chunk_mut()
    }
}

/// Like `copy_from_slice`, but with two overlapping moves instead of a call for typical lengths.
#[inline]
fn copy_short(from: &[u8], to: &mut [u8]) {
    #[inline]
    fn copy_head_and_tail<const N: usize>(from: &[u8], to: &mut [u8]) {
        let last = from.len() - N;
        to[..N].copy_from_slice(&from[..N]);
        to[last..].copy_from_slice(&from[last..]);
    }
    match from.len() {
        4..8 => copy_head_and_tail::<4>(from, to),
        8..16 => copy_head_and_tail::<8>(from, to),
        16..=32 => copy_head_and_tail::<16>(from, to),
        _ => to.copy_from_slice(from),
    }
}
