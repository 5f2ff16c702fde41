//! Multicast calls whose targets fail or reply late.

mod late_results;
mod multicast;
mod reply_batches;
mod stragglers;
