//! The server process of a system under test.

use harness::args::Args;
use harness::{Failure, orders};
use tokio::runtime::Runtime;

use crate::candidates::{Peer, with_peer};

/// `server CANDIDATE`: serves until stdin is closed.
///
/// # Errors
/// The server fails to start, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let id = args.next().unwrap_or_default();
    with_peer!(&*id, P => serve::<P>())
}

fn serve<P: Peer>() -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let server = runtime.block_on(P::serve())?;
    orders::ready(&server.addr, &[])?;
    orders::carry_out(|order, _| Err(format!("unknown command `{order}`").into()))
}
