//! The server process: a node that serves the table until its standard input closes.

use std::io::{Write, stderr, stdout};

use nebula::prelude::*;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::prelude::*;

use crate::args::Role;
use crate::lifeline::Lifeline;
use crate::store::Store;
use crate::story::DemoError;

/// The tag of every server.
pub const TAG: &str = "zones";

/// Runs the node `name`, and prints a line when it accepts calls. Returns after a graceful
/// shutdown.
///
/// # Errors
/// The table is invalid, or the node cannot start or shut down.
pub async fn serve(name: &str, role: &Role, lifeline: &mut Lifeline) -> Result<(), DemoError> {
    let filter = std::env::var("RUST_LOG").ok().and_then(|filter| filter.parse().ok());
    let filter = filter.unwrap_or_else(|| Targets::new().with_default(LevelFilter::INFO));
    let log = tracing_subscriber::fmt::layer().with_writer(stderr).with_filter(filter);
    tracing_subscriber::registry().with(log).init();
    let node = Node::builder(name)
        .realm(&role.realm)
        // The stored key gives a restarted server the same node id.
        .identity(role.logs.join(format!("{name}.key")))
        .tag(TAG)
        .serve(Store::open(&role.data)?)
        .start()
        .await?;
    writeln!(stdout(), "ready {}", node.local_addr())?;
    lifeline.closed().await;
    node.shutdown().await?;
    Ok(())
}
