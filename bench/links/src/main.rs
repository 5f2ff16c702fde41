//! Compares calls over TCP and Unix links with tarpc and tonic on the same path. See
//! `bench/README.md`.

mod candidates;
mod compare;
mod load;
mod network;

use harness::Failure;
use harness::args::Args;

fn main() -> Result<(), Failure> {
    // tonic uses the process-default provider, and so gets the same cipher as all others.
    let _ = harness::tls::provider().as_ref().clone().install_default();
    let mut args = Args::new(std::env::args().skip(1));
    if let Some(pid) = args.option("--beside") {
        return Err(network::enter(&pid, args));
    }
    if args.flag("--apart") {
        return Err(network::isolate(args));
    }
    match args.option("--role").as_deref() {
        None => Err(network::isolate(args.chain(["--role", "compare"].map(String::from)))),
        Some("compare") => compare::run(args),
        Some("hold") => network::hold(),
        Some(role @ ("serve" | "call")) => candidates::run(role == "serve", args),
        Some(other) => Err(format!("unknown role `{other}`").into()),
    }
}
