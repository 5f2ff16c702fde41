//! Clusters under load on an in-memory network with a paused clock, so timings reflect waiting, not
//! CPU speed. Most tests print their results as a table row.

mod cancellation;
mod fixture;
mod heap_calls;
mod heap_churn;
mod heap_hubs;
mod heap_restarts;
mod link_quality;
mod membership;
mod overload;
mod packet_loss;
mod shop;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// The allocator's statistics are process-wide, so each test that reads them starts with
/// `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
