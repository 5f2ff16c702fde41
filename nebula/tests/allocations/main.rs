//! Counts allocations, as a measure of work that does not depend on the machine.

mod churn;
mod growth;
mod idle_connection;
mod links;
mod local_calls;
mod multicast;
mod oversized;
mod remote_calls;
mod stragglers;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// The statistics are process-wide, so each test that reads them starts with `isolate!()`.
#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
