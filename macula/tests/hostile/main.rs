//! Tests a node against broken and malicious peers: first non-members, then members of the realm.
//! Such a peer must not be able to start a handler that it is not entitled to, and an honest client
//! must be served afterwards. Everything runs on an in-memory network with a paused clock.

#[path = "../support/builder.rs"]
mod builder;
mod connection_close;
mod credits;
mod dialled_peers;
mod false_claims;
mod fixture;
mod floods;
mod frames;
mod gossip;
mod members;
mod other_releases;
mod raw_client;
mod replays;
mod requests;
mod resource_limits;
mod unauthenticated;

use std::alloc::System;

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

/// The statistics are process-wide, so each test that reads them starts with `isolate!()`.
#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;
