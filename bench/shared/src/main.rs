//! The entry point; see the library of this package.

use std::alloc::System;

use harness::Failure;
use harness::args::Args;
use shared::{node, redis, steps};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    // The main process re-executes this binary with one of these subcommands.
    if args.flag("node") {
        return node::run(args, HEAP);
    }
    if args.flag("redis") {
        return redis::run();
    }
    args.end()?;
    steps::run()
}
