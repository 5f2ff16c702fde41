//! The output buffers that each thread reuses, so that encoding a value rarely allocates.

#![deny(clippy::unwrap_used, clippy::expect_used, clippy::indexing_slicing)]

use std::cell::{Cell, RefCell};

use bytes::{Bytes, BytesMut};
use nebula_util::discard::Discard as _;

/// Output up to this length is copied out of the thread's buffer. Longer output takes the buffer
/// with it, provided that it fills half of the buffer.
const MAX_COPIED_BYTES: usize = 4096;
/// The size of a block of the thread's arena, which any value in it keeps alive. From 1 KiB on,
/// glibc takes its slow path.
const ARENA_BLOCK_BYTES: usize = 1000;
/// The longest value that is copied into the arena.
pub(crate) const MAX_ARENA_BYTES: usize = ARENA_BLOCK_BYTES / 3;
/// The maximum capacity of the buffer that a thread keeps.
const MAX_RETAINED_CAPACITY: usize = 256 << 10;
/// The number of long outputs whose buffers a thread reuses once they are dropped. The allocator
/// tends to return such buffers to the OS, so each new one costs page faults.
const MAX_POOLED_BUFFERS: usize = 8;

thread_local! {
    static BUFFER: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
    /// The capacity of the next buffer. A long value is usually followed by a similar one.
    static NEXT_CAPACITY: Cell<usize> = const { Cell::new(0) };
    static POOL: RefCell<Vec<Bytes>> = const { RefCell::new(Vec::new()) };
    static ARENA: RefCell<BytesMut> = RefCell::default();
}

/// Returns the bytes that `write` appends to an empty buffer. The thread reuses the buffer, so that
/// a short value needs only one allocation of its exact size.
#[inline]
pub fn encode_to_bytes<E>(write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>) -> Result<Bytes, E> {
    encode_with(write, Bytes::copy_from_slice)
}

/// Copies a short value, usually without an allocation.
#[inline]
pub(crate) fn copy_to_arena(bytes: &[u8]) -> Bytes {
    let copy = |arena: &RefCell<BytesMut>| {
        let mut arena = arena.borrow_mut();
        if !arena.try_reclaim(bytes.len()) {
            *arena = BytesMut::with_capacity(ARENA_BLOCK_BYTES);
        }
        arena.extend_from_slice(bytes);
        arena.split().freeze()
    };
    let copied = (1..=MAX_ARENA_BYTES).contains(&bytes.len()).then(|| ARENA.try_with(copy).ok());
    copied.flatten().unwrap_or_else(|| Bytes::copy_from_slice(bytes))
}

/// Like [`encode_to_bytes`], with this function for copying short output.
#[inline]
pub(crate) fn encode_with<E>(
    write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    copy: fn(&[u8]) -> Bytes,
) -> Result<Bytes, E> {
    let mut buffer = take_buffer();
    if let Err(error) = write(&mut buffer) {
        recycle_buffer(buffer);
        return Err(error);
    }
    Ok(finish_buffer(buffer, copy))
}

/// The buffer is taken, not borrowed, so a reentrant call allocates its own.
#[inline]
fn take_buffer() -> Vec<u8> {
    let buffer = BUFFER.try_with(Cell::take).unwrap_or_default();
    if buffer.capacity() == 0 { next_buffer() } else { buffer }
}

fn next_buffer() -> Vec<u8> {
    let reclaimed = POOL.try_with(|pool| {
        let mut pool = pool.borrow_mut();
        pool.iter().rposition(Bytes::is_unique).map(|index| pool.remove(index))
    });
    let mut buffer = reclaimed.ok().flatten().map(Vec::from).unwrap_or_default();
    buffer.clear();
    buffer.reserve_exact(NEXT_CAPACITY.take());
    buffer
}

fn freeze_and_pool(buffer: Vec<u8>) -> Bytes {
    let is_poolable = buffer.capacity() <= MAX_RETAINED_CAPACITY;
    let bytes = Bytes::from(buffer);
    if is_poolable {
        POOL.try_with(|pool| {
            let mut pool = pool.borrow_mut();
            if pool.len() == MAX_POOLED_BUFFERS {
                pool.remove(0);
            }
            pool.push(bytes.clone());
        })
        .discard("fails only while the thread exits");
    }
    bytes
}

#[inline]
fn finish_buffer(buffer: Vec<u8>, copy: fn(&[u8]) -> Bytes) -> Bytes {
    let length = buffer.len();
    if length > MAX_COPIED_BYTES && length >= buffer.capacity() / 2 {
        let capacity = length + length / 8;
        NEXT_CAPACITY.set(if capacity <= MAX_RETAINED_CAPACITY {
            capacity
        } else {
            MAX_COPIED_BYTES
        });
        return freeze_and_pool(buffer);
    }
    let bytes = copy(&buffer);
    recycle_buffer(buffer);
    bytes
}

#[inline]
fn recycle_buffer(mut buffer: Vec<u8>) {
    if buffer.capacity() <= MAX_RETAINED_CAPACITY {
        buffer.clear();
        BUFFER.try_with(|slot| slot.set(buffer)).discard("fails only while the thread exits");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_of_a_long_output_is_reused_only_after_it_is_dropped() {
        let long = |byte| {
            let write =
                |out: &mut Vec<u8>| std::io::Write::write_all(out, &[byte; 2 * MAX_COPIED_BYTES]);
            encode_to_bytes(write).unwrap()
        };
        let mut outputs = Vec::from_iter((0..20).map(long));
        assert_eq!(POOL.with_borrow(Vec::len), MAX_POOLED_BUFFERS);
        let address = outputs.pop().unwrap().as_ptr();
        outputs.push(long(19));
        assert_eq!(outputs[19].as_ptr(), address);
        assert!(
            outputs.iter().zip(0..).all(|(bytes, byte)| bytes[..] == [byte; 2 * MAX_COPIED_BYTES])
        );
    }

    #[test]
    fn encode_to_bytes_keeps_nested_calls_apart() {
        for size in [0, 1, MAX_COPIED_BYTES, MAX_COPIED_BYTES + 1] {
            let outer: Result<_, ()> = encode_to_bytes(|out| {
                out.extend(vec![1; size]);
                let inner = encode_to_bytes(|out| {
                    out.extend([2; 3]);
                    Ok::<(), ()>(())
                });
                out.extend(inner?);
                Ok(())
            });
            let outer = outer.unwrap();
            assert_eq!(outer[..size], vec![1; size]);
            assert_eq!(outer[size..], [2; 3]);
        }
        let failed: Result<_, ()> = encode_to_bytes(|out| {
            out.push(9);
            Err(())
        });
        assert_eq!(failed, Err(()));
        assert_eq!(encode_to_bytes(|_| Ok::<(), ()>(())), Ok(Bytes::new()));
    }

    #[test]
    fn short_output_does_not_retain_the_capacity_of_a_long_one() {
        for size in [100_000, 10, 5000, 100_000, 2 * MAX_RETAINED_CAPACITY, 5000] {
            let bytes = encode_to_bytes(|out| {
                out.resize(size, 7);
                Ok::<(), ()>(())
            });
            let bytes = Vec::from(bytes.unwrap());
            assert_eq!(bytes, vec![7; size]);
            assert!(bytes.capacity() <= 2 * size, "{size} bytes retain {}", bytes.capacity());
        }
    }
}
