//! Packets that QUIC has not taken yet: [`ReceivedPacketQueue`].

use std::collections::VecDeque;
use std::io::IoSliceMut;
use std::sync::atomic::{AtomicBool, Ordering};

use quinn::udp::RecvMeta;

use crate::sync::Mutex;

/// Packets for QUIC that arrived in one buffer with other ones.
#[derive(Debug, Default)]
pub(super) struct ReceivedPacketQueue {
    queue: Mutex<VecDeque<(RecvMeta, Vec<u8>)>>,
    /// Read without the lock, since there are none most of the time.
    has_some: AtomicBool,
}

impl ReceivedPacketQueue {
    /// Adds packets of `stride` bytes, of which the last one may be shorter.
    pub(super) fn push(&self, info: RecvMeta, stride: usize, packets: &[u8]) {
        let info = RecvMeta { len: packets.len(), stride, ..info };
        self.queue.lock().push_back((info, packets.to_vec()));
        self.has_some.store(true, Ordering::Release);
    }

    /// Whether there are packets. One task takes them.
    #[inline]
    pub(super) fn has_some(&self) -> bool {
        self.has_some.load(Ordering::Acquire)
    }

    /// Fills buffers, and returns how many. The packets fit, because they have arrived in such buffers.
    pub(super) fn pop(&self, bufs: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> usize {
        let mut queue = self.queue.lock();
        let mut count = 0;
        for (buf, info) in bufs.iter_mut().zip(meta) {
            let Some((arrived, packets)) = queue.pop_front() else { break };
            buf.iter_mut().zip(&packets).for_each(|(to, from)| *to = *from);
            *info = arrived;
            count += 1;
        }
        self.has_some.store(!queue.is_empty(), Ordering::Release);
        count
    }
}
