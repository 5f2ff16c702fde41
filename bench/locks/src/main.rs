//! The entry point; see the library of this package.

use harness::Failure;
use harness::args::Args;
use locks::{client, steps, voter};

fn main() -> Result<(), Failure> {
    let mut args = Args::new(std::env::args().skip(1));
    // The main process re-executes this binary with one of these subcommands.
    if args.flag("voter") {
        return voter::run(args);
    }
    if args.flag("client") {
        return client::run(args);
    }
    args.end()?;
    steps::run()
}
