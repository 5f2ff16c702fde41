//! The entry point; see the library of this package, and `bench/README.md`.

use bench::{
    all, bridges, cluster, compare, grow, instructions, keyed, micro, overload, profile, role,
};
use harness::Failure;
use harness::args::Args;

const USAGE: &str = "\
use one of
  all [--only id,id]
  compare [--quick] [--rounds N] [--slice MS] [--only id,id] [--part name,name]
          [--idle CONNECTIONS] [--idle-nodes NODES] [--chart FILE]
  cluster [--nodes 10,100,1000] [--seconds 30] [--processes 20]
  grow [--rounds 3] [--slice MS]
  bridges [--rounds 7] [--slice MS]
  keyed [--rounds 7] [--slice MS]
  micro
  overload [--only pool|cpu|inline] [--chart FILE]
  profile CANDIDATE CALLERS SECONDS [BYTES]
  instructions [--accept]
the default is `compare --quick`";

fn main() -> Result<(), Failure> {
    // Libraries that use the process-default TLS provider get the same provider as all others.
    let _ = harness::tls::provider().as_ref().clone().install_default();
    let mut args = Args::new(std::env::args().skip(1));
    // Pin before any thread starts, so that the runtime sees the reduced core count.
    if let Some(core) = args.option("--core") {
        role::pin(core.parse()?)?;
    }
    match args.next().as_deref() {
        Some("serve") => role::serve(args),
        Some("drive") => role::drive(args),
        Some("start") => role::start(args),
        Some("count") => instructions::count(args),
        Some("all") => all::run(args),
        Some("bridges") => bridges::run(args),
        Some("cluster") => cluster::run(args),
        Some("grow") => grow::run(args),
        Some("keyed") => keyed::run(args),
        Some("overload") => overload::run(args),
        Some("overload-server") => overload::serve(args),
        Some("compare") => compare::run(args),
        Some("profile") => profile::run(args),
        Some("instructions") => instructions::run(args),
        Some("micro") => micro::rebuild(),
        None => compare::run(Args::new(["--quick"].map(str::to_owned))),
        Some(other) => Err(format!("unknown command `{other}`; {USAGE}").into()),
    }
}
