//! The entry point; see the library of this package.

use events::{compare, publisher, subscriber};
use harness::Failure;
use harness::args::Args;

const USAGE: &str = "\
options: [--rounds 5] [--slice MS] [--only nebula,nats,zenoh] [--quick]";

fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    if args.flag("--help") {
        println!("{USAGE}");
        return Ok(());
    }
    // The main process re-executes this binary with one of these subcommands.
    if args.flag("publish") {
        return publisher::run(args);
    }
    if args.flag("subscribe") {
        return subscriber::run(args);
    }
    compare::run(args)
}
