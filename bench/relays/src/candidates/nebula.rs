//! nebula: a typed call between two members.

use std::time::Duration;

use bytes::Bytes;
use harness::Failure;
use macula::Mesh;
use macula::identity::Cookie;
use nebula::prelude::*;
use nebula::{Limits, NodeBuilder, Reach, RelayLimits};

use super::Product;
use crate::network::RELAY_IP;

/// Each node's quota at the relay. With the default, large bodies would only measure the quota.
pub const BYTES_PER_SECOND: u64 = 10 << 30;
/// The number of connections that an idle node keeps to its peers. Lower than the default, so that
/// one machine can run more nodes. The relay has one connection to each node regardless.
pub const KEPT_CONNECTIONS: usize = 16;

const REALM: &str = "bench";
const COOKIE: &str = "bench";

/// The service.
#[service(global)]
pub trait Echo {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, body: Bytes) -> Bytes;
}

struct EchoServer;

impl Echo for EchoServer {
    async fn echo(&self, body: Bytes) -> Bytes {
        body
    }
}

fn builder(name: &str) -> NodeBuilder {
    Node::builder(name).realm(REALM).cookie(COOKIE).local_discovery(false).seeds_from_env(false)
}

/// The nebula candidate.
#[derive(Debug)]
pub struct Nebula;

impl Product for Nebula {
    type Relay = Node;
    type Node = Node;
    type IdleNode = Mesh;
    type Client = (EchoClient, Node);

    async fn relay() -> Result<(Node, String), Failure> {
        let mut limits = RelayLimits::default();
        limits.bytes_per_second = BYTES_PER_SECOND;
        let relay = builder("relay").listen((RELAY_IP, 9443).into()).relay(limits);
        let relay = relay.relay_tcp((RELAY_IP, 443).into()).start().await?;
        let contact = relay.local_addr().to_string();
        Ok((relay, contact))
    }

    async fn server(relay: &str) -> Result<(Node, String), Failure> {
        let node = builder("server").seed(relay).serve(EchoServer).start().await?;
        // Callers do not need the name, because they use service discovery.
        Ok((node, "server".to_owned()))
    }

    async fn client(relay: &str, _server: &str) -> Result<Self::Client, Failure> {
        let node = builder("caller").seed(relay).start().await?;
        Ok((EchoClient::new(&node), node))
    }

    async fn echo((client, _): &Self::Client, body: Bytes) -> Result<Bytes, Failure> {
        Ok(client.echo(body).await?)
    }

    /// Starts a member that runs only the network layer, with the same connections and gossip as a
    /// full node. A full node would need much more CPU time and memory for its own view of the
    /// cluster.
    async fn idle_node(relay: &str, number: usize) -> Result<Mesh, Failure> {
        let mut limits = Limits::default();
        limits.kept_connections = KEPT_CONNECTIONS;
        let builder = Mesh::builder(format!("idle-{number}")).realm(REALM).limits(limits);
        let builder = builder.cookie(Cookie::new(COOKIE.as_bytes())?).reach(Reach::Auto);
        let mesh = builder.local_discovery(false).seeds_from_env(false).seed(relay).start().await?;
        tokio::spawn(share_samples(mesh.clone()));
        Ok(mesh)
    }

    fn is_connected(node: &Mesh) -> bool {
        let view = node.view();
        let mut records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        records.any(|record| record.is_relay() && node.path(&record.node).is_some())
    }
}

/// Simulates the host metrics that a full node shares every second.
async fn share_samples(mesh: Mesh) {
    while mesh.share_fact(Bytes::from_static(&[0; 80])).is_ok() {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
