//! The libraries under test. Each has one connection, with `TCP_NODELAY`, on tokio's default runtime.

mod floor;
mod nebula;
mod tarpc;
pub mod tonic;

use std::net::IpAddr;
use std::time::Duration;

use bytes::Bytes;
use harness::args::Args;
use harness::{Failure, orders};

use crate::load::{Load, Sample};

/// A client; clones share its connection. `id` selects the variant of the library.
pub trait Peer: Clone + Send + Sync + 'static {
    /// Starts a server in the background, and returns what a client needs to connect.
    async fn serve(id: &str, ip: IpAddr) -> Result<String, Failure>;

    async fn connect(id: &str, contact: &str) -> Result<Self, Failure>;

    fn echo(&self, payload: Bytes) -> impl Future<Output = Result<Bytes, Failure>> + Send;

    /// Runs a workload.
    fn run(self, load: Load) -> impl Future<Output = Result<Sample, Failure>> + Send {
        load.call(self)
    }
}

/// Runs the server or the client of the candidate that the arguments name, until stdin is closed.
pub fn run(is_server: bool, mut args: Args) -> Result<(), Failure> {
    let (id, place) = args.next().zip(args.next()).ok_or("missing the candidate or its address")?;
    let run = match id.split('-').next() {
        Some("nebula") => run_as::<nebula::Nebula>,
        Some("tarpc") => run_as::<tarpc::Tarpc>,
        Some("tonic") => run_as::<tonic::Tonic>,
        Some("floor") => run_as::<floor::Floor>,
        _ => return Err(format!("unknown candidate `{id}`").into()),
    };
    run(is_server, &id, &place)
}

fn run_as<P: Peer>(is_server: bool, id: &str, place: &str) -> Result<(), Failure> {
    let runtime = tokio::runtime::Runtime::new()?;
    if is_server {
        orders::ready(&runtime.block_on(P::serve(id, place.parse()?))?, &[])?;
        return orders::carry_out(|_, _| Ok(Vec::new()));
    }
    let peer = runtime.block_on(P::connect(id, place))?;
    orders::ready("-", &[])?;
    orders::carry_out(|_, mut words| {
        let load = Load {
            callers: words.number("the number of callers")?,
            payload: vec![7; words.number("the size")?].into(),
            time: Duration::from_millis(words.number("the duration")?),
        };
        Ok(runtime.block_on(runtime.spawn(peer.clone().run(load)))??.into())
    })
}
