//! The entry point; see the library of this package.

use harness::Failure;
use harness::args::Args;
use relays::{compare, network, roles};

const USAGE: &str = "\
options:
  --quick                    a short run, as a smoke test
  --part calls,idle          the parts to run
  --nodes 100,1000           the number of idle nodes at each stage
  --slow 16                  slow the idle nodes' clocks by this factor, so that a small machine can run them";

fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    if args.flag("--help") {
        println!("{USAGE}");
        return Ok(());
    }
    // This binary re-executes itself with one of these subcommands.
    if let Some(machine) = args.option("on") {
        return network::move_to(&machine, args);
    }
    if let Some(role) = args.option("as") {
        return roles::run(&role, args);
    }
    if args.flag("inside") {
        return compare::run(args);
    }
    network::run_inside(args)
}
