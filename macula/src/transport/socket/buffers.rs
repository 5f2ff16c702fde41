//! Reuses the read buffers of a socket.
//!
//! Large frames share the buffer into which they were read, so it is often still in use when it is
//! full. The allocator tends to return such buffers to the OS, and the page faults of new ones cost
//! more than decrypting their content.

use std::collections::VecDeque;

use bytes::BytesMut;

use crate::limits::{MAX_ITEM_WINDOW, MAX_LANE_FRAME_BYTES};

/// The capacity of a buffer, in bytes.
const CAPACITY: usize = 2 * MAX_LANE_FRAME_BYTES;
/// Maximum number of pooled buffers: enough for the window of one item stream.
const MAX_POOLED: usize = MAX_ITEM_WINDOW as usize / CAPACITY * 3 / 2;
/// The number of refills after which the buffers that none of them needed are freed.
const REFILLS_PER_TRIM: usize = 256;

/// Former buffers, oldest first. Frames may still share them.
#[derive(Debug, Default)]
pub(super) struct BufferPool {
    /// Each buffer with the number of the refill that replaced it.
    buffers: VecDeque<(BytesMut, usize)>,
    refills: usize,
}

impl BufferPool {
    /// Gives `buffer` its full capacity again, and keeps its content.
    pub(super) fn refill(&mut self, buffer: &mut BytesMut) {
        self.refills += 1;
        self.buffers
            .pop_front_if(|(_, replaced_at)| self.refills - *replaced_at > REFILLS_PER_TRIM);
        if buffer.try_reclaim(CAPACITY.saturating_sub(buffer.len())) {
            return;
        }
        // The newest buffer is the most likely to be in the CPU's cache.
        let free = self.buffers.iter_mut().rposition(|(buffer, _)| buffer.try_reclaim(CAPACITY));
        let free = free.and_then(|index| self.buffers.remove(index));
        let mut next = free.map_or_else(|| BytesMut::with_capacity(CAPACITY), |(free, _)| free);
        next.extend_from_slice(buffer);
        buffer.clear();
        if self.buffers.len() == MAX_POOLED {
            self.buffers.pop_front();
        }
        self.buffers.push_back((std::mem::replace(buffer, next), self.refills));
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    /// Fills the buffer, and takes all but the last byte as a frame.
    fn read_frame(pool: &mut BufferPool, buffer: &mut BytesMut, byte: u8) -> Bytes {
        pool.refill(buffer);
        buffer.resize(CAPACITY, byte);
        buffer.split_to(CAPACITY - 1).freeze()
    }

    #[test]
    fn buffer_is_reused_only_when_no_frame_shares_it() {
        let (mut pool, mut buffer) = Default::default();
        let first = read_frame(&mut pool, &mut buffer, 1);
        let (address, second) = (first.as_ptr(), read_frame(&mut pool, &mut buffer, 2));
        assert_eq!((first[1], &second[..2]), (1, &[1, 2][..]));
        drop(first);
        assert_eq!(read_frame(&mut pool, &mut buffer, 3).as_ptr(), address);
    }

    #[test]
    fn pool_is_bounded_and_frees_buffers_that_are_not_needed() {
        let (mut pool, mut buffer) = Default::default();
        let frames: Vec<_> = (0..40).map(|_| read_frame(&mut pool, &mut buffer, 0)).collect();
        assert_eq!(pool.buffers.len(), MAX_POOLED);
        drop(frames);
        (0..2 * REFILLS_PER_TRIM).for_each(|_| pool.refill(&mut buffer));
        assert!(pool.buffers.is_empty());
    }
}
