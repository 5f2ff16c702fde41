//! Counts allocations, as a measure of work that does not depend on the machine.

mod growth;
mod local_calls;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// It counts for the whole process, so each test that reads it starts with `isolate!()`.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
