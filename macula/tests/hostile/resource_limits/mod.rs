//! Measures the cost of incoming connections: from spoofed addresses, from many peers that never
//! finish the handshake, and from members that never stop sending.

mod log;
mod memory;
mod slow_handshakes;
mod spoofed;

use test_support::by_profile;

use crate::HEAP;

/// Returns the number of bytes in use. A reallocation counts as an allocation or a deallocation of
/// the difference in size.
fn in_use() -> isize {
    let stats = HEAP.stats();
    stats.bytes_allocated as isize - stats.bytes_deallocated as isize
}

/// Returns the number of connecting peers for the current test profile.
fn peers(usual: usize) -> usize {
    by_profile(usual, usual, 2000)
}

/// Returns the number of streams or cancellations for the current test profile.
fn many(usual: usize) -> usize {
    by_profile(usual, usual, 300_000)
}
