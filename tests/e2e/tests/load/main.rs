//! Clusters under load on an in-memory network with a paused clock, whose times show what waits for
//! what, not how fast a processor is. Most tests print their results as a row of a table.

mod cancellation;
mod fixture;
mod heap_calls;
mod heap_churn;
mod link_quality;
mod membership;
mod overload;
mod packet_loss;
mod shop;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// It counts for the whole process, so each test that reads it starts with `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
