//! Checks that a new node learns of an earlier departure from a node of 0.1.0:
//! `departures_from_release ADDRESS`. `tests/released/mixed` runs this against that release's
//! `hello_server`, with a timeout.

use std::error::Error;
use std::time::Duration;

use nebula::prelude::*;
use tokio::time::sleep;

const VISITOR: &str = "visitor";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[tokio::main]
pub async fn start(args: &[String]) -> Result<(), Box<dyn Error>> {
    let seed = args.first().cloned().unwrap_or_default();
    let builder = |name| Node::builder(name).realm("hello").local_discovery(false).seed(&seed);

    let visitor = builder(VISITOR).start().await?;
    while !visitor.cluster().history().await.incidents.iter().any(|it| it.subject == VISITOR) {
        sleep(POLL_INTERVAL).await;
    }
    visitor.shutdown().await?;

    // `history()` would also ask the old node. The file shows what the newcomer itself knows.
    let dir = tempfile::tempdir()?;
    let newcomer = builder("newcomer").identity(dir.path().join("key")).start().await?;
    let names_visitor = |file: Vec<u8>| String::from_utf8_lossy(&file).contains(VISITOR);
    while !std::fs::read(dir.path().join("key.departures")).is_ok_and(names_visitor) {
        sleep(POLL_INTERVAL).await;
    }
    Ok(newcomer.shutdown().await?)
}
