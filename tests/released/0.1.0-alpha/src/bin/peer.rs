//! A node that calls another one in each way that crosses the wire: `peer <name> [seed]`, of the
//! nodes `old` and `new`. `tests/released/mixed` builds it with two releases and has them meet.

use std::time::Duration;

use nebula::prelude::*;
use nebula::{Exhausted, NodeBuilder, Service};

#[service(global, version = "1.0.0")]
trait Mixed {
    #[api(idempotent)]
    async fn echo(&self, bytes: Vec<u8>) -> (String, Vec<u8>);
    #[api(timeout = "500ms", max_extensions = 3)]
    async fn slow(&self, cx: &Context) -> Result<u64, Spent>;
    #[api]
    async fn refuse(&self) -> Result<(), Status>;
    #[api]
    async fn panics(&self);
}

/// An error of the contract, by its text.
#[derive(Debug, thiserror::Error, serde::Deserialize, serde::Serialize)]
#[error("{0}")]
struct Spent(String);

impl From<Exhausted> for Spent {
    fn from(error: Exhausted) -> Self {
        Self(error.to_string())
    }
}

struct Peer(String);

impl Mixed for Peer {
    async fn echo(&self, bytes: Vec<u8>) -> (String, Vec<u8>) {
        (self.0.clone(), bytes)
    }
    async fn slow(&self, cx: &Context) -> Result<u64, Spent> {
        for _ in 0..3 {
            cx.extend(Duration::from_millis(500))?;
            tokio::time::sleep(Duration::from_millis(300)).await;
        }
        let _ = cx.reply_header("tenant", cx.header("tenant").unwrap_or("none"));
        Ok(3)
    }
    async fn refuse(&self) -> Result<(), Status> {
        Err(Status::conflict("taken").with("by", &self.0))
    }
    async fn panics(&self) {
        panic!("as it should")
    }
}

#[tokio::main]
async fn main() -> nebula::Result<()> {
    let mut args = std::env::args().skip(1);
    let name = args.next().unwrap_or_default();
    let other = if name == "old" { "new" } else { "old" };
    let topology = Topology::new().node("old", ["peer"])?.node("new", ["peer"])?;
    let node =
        Node::builder(&name).tag("peer").realm("mixed").topology(topology).local_discovery(false);
    let node = args.next().into_iter().fold(node, NodeBuilder::seed);
    let node =
        node.service(Service::new(Peer(name.clone())).metadata("zone", "eu")).start().await?;
    println!("at {}", node.local_addr());
    // Both are there, and know that they count by the same topology.
    let found = async {
        while node.instances("Mixed").len() < 2 {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        node.nodes().by_name(other).unwrap().id()
    };
    let Ok(id) = tokio::time::timeout(Duration::from_secs(20), found).await else {
        panic!("{name} has not met {other}: {:#}", node.why("Mixed", "echo"));
    };
    let mixed = MixedClient::new(&node);
    for size in [0, 1, 1000, 40_000, 2_000_000] {
        let (who, bytes) = mixed.echo(vec![7; size]).to(id).await?;
        assert_eq!((who.as_str(), bytes.len()), (other, size));
    }
    let slow = mixed.slow().to(id).header("tenant", "acme").reply().await?;
    assert_eq!((slow.value, slow.headers.get("tenant")), (3, Some("acme")));
    match mixed.refuse().to(id).await {
        Err(CallError::App(status)) => {
            assert_eq!((status.code(), status.get("by")), ("conflict", Some(other)))
        }
        wrong => panic!("{wrong:?}"),
    }
    assert!(matches!(mixed.panics().to(id).await, Err(CallError::Panicked { .. })));
    assert_eq!(mixed.echo(vec![]).all().await?.ok().count(), 2);
    assert_eq!(mixed.echo(vec![]).quorum(majority()).await?.required(), 2);
    assert_eq!(
        node.call_raw("Mixed", "echo", serde_json::json!([[1]])).to(id).await?,
        serde_json::json!([other, [1]])
    );
    assert_eq!(node.nodes().get(id).map(|node| node.has_tag("peer")), Some(true));
    assert!(node.topology_conflicts().is_empty());
    println!("{name} has called {other}");
    // Until the other one is done as well.
    let _ = tokio::task::spawn_blocking(|| std::io::read_to_string(std::io::stdin())).await;
    node.shutdown().await
}
