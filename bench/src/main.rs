//! Benchmarks of calls. See `bench/README.md`.

mod calls;
mod choice;
mod idle;
mod instructions;
mod overload;

use harness::Failure;
use harness::args::Args;

const USAGE: &str = "\
use one of
  calls [--workloads ID,…] [--only CANDIDATE,…] [--rounds 11] [--slice MS]
        [--parts ID,…] [--targets] [--handlers] [--baseline PROGRAM] [--output FILE]
  choice
  idle [--nodes 10] [--seconds 60] [--local-discovery] [--baseline PROGRAM]
  instructions [--only PREFIX,…] [--keep DIRECTORY] [--accept]
  overload [--only pool|cpu|inline] [--chart FILE]";

fn main() -> Result<(), Failure> {
    // tonic uses the process-default provider, and so gets the same cipher as all others.
    let _ = harness::tls::provider().as_ref().clone().install_default();
    let mut args = Args::new(std::env::args().skip(1));
    match args.next().as_deref() {
        Some("calls") | None => calls::run(args),
        Some("server") => calls::roles::server(args),
        Some("client") => calls::roles::client(args),
        Some("choice") => choice::run(),
        Some("idle") => idle::run(args),
        Some("idle-node") => idle::node(args),
        Some("instructions") => instructions::run(args),
        Some("count") => instructions::count(args),
        Some("overload") => overload::run(args),
        Some("overload-server") => overload::serve(args),
        Some(other) => {
            eprintln!("{USAGE}");
            Err(format!("unknown command `{other}`").into())
        }
    }
}
