//! The programs that the end-to-end tests start: `e2e PROGRAM [ARGUMENT…]`. Each module describes
//! its arguments. They share one binary, so that nebula is linked once.

mod cache;
mod copies;
mod events;
mod ledger;
mod locks;
mod node;
mod presence;
mod reach;
mod rolling;
mod singletons;
mod soak;

use std::alloc::System;
use std::process::{ExitCode, Termination as _};

use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static HEAP: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

fn main() -> ExitCode {
    let mut args = std::env::args().skip(1);
    let program = args.next().unwrap_or_default();
    let args = Vec::from_iter(args);
    match program.as_str() {
        "cache" => cache::start(&args).report(),
        "copies" => copies::start(&args).report(),
        "events" => events::start(&args).report(),
        "ledger" => ledger::start().report(),
        "locks" => locks::start(&args).report(),
        "node" => node::start(&args).report(),
        "presence" => presence::start(&args).report(),
        "reach" => reach::start(&args).report(),
        "rolling" => rolling::start(&args).report(),
        "singletons" => singletons::start(&args).report(),
        "soak" => soak::start(&args),
        _ => {
            eprintln!("unknown program {program:?}: name a module of tests/e2e/src/bin/e2e");
            ExitCode::FAILURE
        }
    }
}
