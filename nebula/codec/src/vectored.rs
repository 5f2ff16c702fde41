//! Zero-copy encoding of large byte strings.
//!
//! Encoders append to a `Vec<u8>`. While [`encode_vectored`] runs, a large `Bytes` that belongs in
//! its buffer is recorded in a thread-local instead, and becomes a chunk of the result.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use nebula_util::discard::Discard as _;

use crate::buffers::{MAX_ARENA_BYTES, copy_to_arena, encode_with};
use crate::size_limit;

/// The minimum length of a byte string that is not copied.
const MIN_SHARED_BYTES: usize = 16 << 10;

thread_local! {
    /// The address of the buffer of the innermost `encode_vectored`, and the number of its omitted
    /// byte strings. A `Serialize` impl may encode values into other buffers, which must be complete.
    static CURRENT: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
    /// A stack of the omitted byte strings, each with its offset in its buffer.
    static OMITTED: RefCell<Vec<(usize, Bytes)>> = const { RefCell::new(Vec::new()) };
}

/// An encoded body in chunks. A short one shares its memory with other bodies.
#[derive(Clone, Debug, Default)]
pub struct VectoredBody {
    /// The first chunk.
    pub first: Bytes,
    /// The other chunks. Empty unless the body contains a large `Bytes`.
    pub tail: Vec<Bytes>,
}

impl VectoredBody {
    /// Returns the body in one piece, which is a copy if there are several chunks.
    pub fn join(mut self) -> Bytes {
        if self.tail.is_empty() {
            return self.first;
        }
        self.tail.insert(0, self.first);
        self.tail.concat().into()
    }

    /// Like [`join`](Self::join), for a body that is kept for longer than its call.
    pub fn into_owned(self) -> Bytes {
        let body = self.join();
        if body.len() <= MAX_ARENA_BYTES { Bytes::copy_from_slice(&body) } else { body }
    }
}

impl From<Bytes> for VectoredBody {
    fn from(first: Bytes) -> Self {
        Self { first, tail: Vec::new() }
    }
}

/// Like [`encode_to_bytes`](crate::wire::encode_to_bytes), but shares each large `Bytes` that
/// `write` passes to [`encode`](crate::wire::encode). Unless it fails, `write` must only append to
/// the buffer.
#[inline]
pub fn encode_vectored<E>(
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
) -> Result<VectoredBody, E> {
    let mut omitted = Vec::new();
    let write = |out: &mut Vec<u8>| {
        let _scope = Scope { outer: CURRENT.replace((address(out), 0)), omitted: &mut omitted };
        write(out)
    };
    let mut rest = encode_with(write, copy_to_arena)?;
    if omitted.is_empty() {
        return Ok(rest.into());
    }
    let mut tail = Vec::new();
    for (offset, bytes) in omitted.into_iter().rev() {
        let after = rest.split_off(offset.min(rest.len()));
        tail.extend([after, bytes].into_iter().filter(|chunk| !chunk.is_empty()));
    }
    tail.reverse();
    Ok(VectoredBody { first: rest, tail })
}

/// Records `bytes` as the next bytes of `out` if they can be shared. Otherwise returns `false`, and
/// the caller must append them.
#[inline]
pub(crate) fn try_share(bytes: &Bytes, out: &Vec<u8>) -> bool {
    let record = |omitted: &RefCell<Vec<_>>| {
        omitted.borrow_mut().push((out.len(), bytes.clone()));
        CURRENT.set((address(out), CURRENT.get().1 + 1));
    };
    bytes.len() >= MIN_SHARED_BYTES
        // Joining the chunks would copy all of an oversized string.
        && bytes.len() < size_limit::max_length()
        && CURRENT.get().0 == address(out)
        && OMITTED.try_with(record).is_ok()
}

fn address(buffer: &Vec<u8>) -> usize {
    std::ptr::from_ref(buffer).addr()
}

/// Collects the byte strings of one buffer, and restores the enclosing scope on drop.
struct Scope<'a> {
    outer: (usize, usize),
    omitted: &'a mut Vec<(usize, Bytes)>,
}

impl Drop for Scope<'_> {
    #[inline]
    fn drop(&mut self) {
        let (_, count) = CURRENT.replace(self.outer);
        if count > 0 {
            let take = |all: &RefCell<Vec<_>>| {
                let start = all.borrow().len() - count;
                self.omitted.extend(all.borrow_mut().drain(start..));
            };
            OMITTED.try_with(take).discard("fails only while the thread exits");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Format;
    use crate::wire::encode_to_bytes;
    use crate::wire::{encode, encode_result};

    #[test]
    fn large_bytes_are_shared_and_the_encoding_is_unchanged() {
        let (large, short) = (Bytes::from(vec![1; MIN_SHARED_BYTES]), Bytes::from(vec![2; 9]));
        for format in [Format::Postcard, Format::Cbor] {
            let write = |out: &mut Vec<u8>| {
                encode(&large, format, out)?;
                encode(&short, format, out)?;
                encode_result(&Ok::<_, ()>(large.clone()), format, out)?;
                encode(&7_u8, format, out)
            };
            let body = encode_vectored(write).unwrap();
            assert_eq!(body.tail.iter().filter(|it| it.as_ptr() == large.as_ptr()).count(), 2);
            assert_eq!(body.join(), encode_to_bytes(write).unwrap());
        }
    }

    #[test]
    fn nested_and_failed_encodings_do_not_affect_each_other() {
        let large = Bytes::from(vec![1; MIN_SHARED_BYTES]);
        let write = |out: &mut Vec<u8>| encode(&large, Format::Postcard, out);
        let contiguous = encode_to_bytes(write).unwrap();
        let outer = encode_vectored(|out| {
            write(out)?;
            assert_eq!(encode_to_bytes(write)?, contiguous);
            assert_eq!(encode_vectored(write)?.join(), contiguous);
            assert!(encode_vectored(|out| write(out).ok().and(None).ok_or(())).is_err());
            write(out)
        });
        assert_eq!(outer.unwrap().join(), contiguous.repeat(2));
    }
}
