//! Tests a node against broken and malicious peers: first strangers, then members of the realm. No
//! handler may run that such a peer must not start, and an honest client must be served afterwards.
//! Everything runs on an in-memory network with a paused clock.

mod connection_close;
mod dialled_peers;
mod false_claims;
mod fixture;
mod floods;
mod frames;
mod gossip;
mod members;
mod protocol_v1;
mod raw_client;
mod replays;
mod resource_limits;
mod unauthenticated;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// It counts for the whole process, so each test that reads it starts with `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
