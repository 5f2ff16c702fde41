//! The entry point; see the library of this package.

use harness::args::Args;
use harness::{Failure, tls};
use streams::{client, compare, server};

const USAGE: &str = "\
options:
  --quick                                   a short run, as a smoke test
  --only quinn,nebula,tonic,tonic-tls,irpc  the candidates to run
  --part large,small,first,upload,unread    the workloads to run";

fn main() -> Result<(), Failure> {
    // Libraries that use the process-default TLS provider get the same provider as all others.
    let _ = tls::provider().as_ref().clone().install_default();
    let mut args = Args::new(std::env::args().skip(1));
    if args.flag("--help") {
        println!("{USAGE}");
        return Ok(());
    }
    // The main process re-executes this binary with one of these subcommands.
    if args.flag("server") {
        return server::run(args);
    }
    if args.flag("client") {
        return client::run(args);
    }
    compare::run(args)
}
