//! The Raft voter process, and the node setup that all processes share.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use harness::args::Args;
use harness::{Failure, orders};
use nebula::Node;
use nebula_voter::Voter;
use tokio::runtime::Runtime;

/// The names of the voters.
pub const NAMES: [&str; 3] = ["voter-1", "voter-2", "voter-3"];
/// Timeout for the voters to become ready to grant locks.
const READY_TIMEOUT: Duration = Duration::from_secs(30);
/// Grace period for in-flight calls when the process exits.
const GRACE: Duration = Duration::from_millis(500);

/// Starts a node on the loopback interface. Without a seed, the node starts a new cluster.
///
/// # Errors
/// The node does not start.
pub async fn start_node(name: &str, seed: Option<String>) -> Result<Node, Failure> {
    let node = Node::builder(name)
        .realm("bench")
        .cookie("bench")
        .listen(SocketAddr::from((Ipv4Addr::LOCALHOST, 0)))
        .local_discovery(false)
        .seeds_from_env(false)
        .grace(GRACE);
    let node = match seed {
        Some(seed) => node.seed(seed),
        None => node,
    };
    Ok(node.start().await?)
}

/// `voter NAME DIRECTORY [SEED]`: starts a voter and executes commands from stdin.
///
/// | command | action: reply |
/// |---|---|
/// | `ready` | waits until the voters can grant locks: empty |
/// | `leads` | 1 if this voter is the leader, otherwise 0 |
///
/// # Errors
/// The voter fails to start, or stdout is closed.
pub fn run(mut args: Args) -> Result<(), Failure> {
    let runtime = Runtime::new()?;
    let name = args.next().ok_or("missing the voter name")?;
    let directory = args.next().ok_or("missing the voter directory")?;
    let node = runtime.block_on(start_node(&name, args.next()))?;
    let voter = runtime.block_on(Voter::new(directory).among(NAMES).start_on(&node))?;
    orders::ready(&node.local_addr().to_string(), &[])?;
    orders::carry_out(|order, _| match order {
        "ready" => {
            runtime.block_on(voter.ready(READY_TIMEOUT))?;
            Ok(Vec::new())
        }
        "leads" => Ok(vec![f64::from(u8::from(voter.leads()))]),
        other => Err(format!("unknown command `{other}`").into()),
    })?;
    Ok(runtime.block_on(node.shutdown())?)
}
