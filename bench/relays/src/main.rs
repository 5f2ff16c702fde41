//! The entry point; see the library of this package.

use harness::Failure;
use harness::args::Args;
use relays::{compare, network, roles};

const USAGE: &str = "\
options:
  --quick                    a short run, which shows that everything works
  --part calls,idle          these parts
  --nodes 100,1000           the numbers of idle nodes, one stage after another
  --slow 16                  their clocks run so many times more slowly, so that a small machine can run them";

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
