//! Typed calls with nebula.

use std::time::Duration;

use bytes::Bytes;
use harness::Failure;
use macula::{Io, MemoryNetwork};
use nebula::prelude::*;
use tokio::time::Instant;

use super::connects::PAYLOAD;
use super::macula::{CONNECT_NODES, SETTLE_TIME};
use super::{Peer, Served, ServerOptions};
use crate::load::Times;

const COOKIE: &str = "for measurements on loopback only";
/// The timeout for the discovery of all nodes.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The service that all candidates offer.
#[service(global)]
pub trait Echoer {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, payload: Bytes) -> Bytes;
}

/// The contract of [`Echoer`] with a different argument name, so that calls to an `Echoer` are
/// encoded with field names.
#[service(global, name = "Echoer")]
pub trait RenamedEchoer {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&self, body: Bytes) -> Bytes;
}

/// The implementation of [`Echoer`].
#[derive(Clone, Copy, Debug)]
pub struct Parrot;

impl Echoer for Parrot {
    async fn echo(&self, payload: Bytes) -> Bytes {
        payload
    }
}

/// A calling node.
#[derive(Clone)]
pub struct Nebula {
    /// The client of the service.
    pub echoer: EchoerClient,
    /// The node.
    pub node: Node,
}

impl Nebula {
    /// Starts a client on an in-memory network, at this address.
    ///
    /// # Errors
    /// The node does not start.
    pub async fn in_memory(
        network: &MemoryNetwork,
        addr: std::net::SocketAddr,
        seed: std::net::SocketAddr,
    ) -> Result<Self, Failure> {
        let node = Node::builder("client").cookie(COOKIE).memory(network.clone(), addr);
        let node = node.seed(seed.to_string()).start().await?;
        Ok(Self { echoer: EchoerClient::new(&node), node })
    }

    /// Starts a server on an in-memory network.
    ///
    /// # Errors
    /// The node does not start.
    pub async fn serve_in_memory(
        network: &MemoryNetwork,
        addr: std::net::SocketAddr,
    ) -> Result<Node, Failure> {
        let node = Node::builder("server").cookie(COOKIE).memory(network.clone(), addr);
        Ok(node.serve(Parrot).start().await?)
    }

    /// Waits until this many servers have been discovered.
    ///
    /// # Errors
    /// Discovery of the servers times out.
    pub async fn knows(&self, servers: usize) -> Result<(), Failure> {
        let began = Instant::now();
        while self.echoer.echo(Bytes::new()).available_nodes().len() < servers {
            if began.elapsed() > DISCOVERY_TIMEOUT {
                return Err(format!("timed out discovering {servers} servers").into());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        Ok(())
    }

    async fn serve_on(io: Io, place: ServerOptions) -> Result<Served, Failure> {
        let mut nodes: Vec<Node> = Vec::new();
        for n in 0..place.nodes {
            let mut node = Node::builder(format!("server-{}-{n}", std::process::id()));
            if let Some(first) = nodes.first() {
                node = node.seed(first.local_addr().to_string());
            }
            if let Some(seed) = &place.seed {
                node = node.seed(seed.as_str());
            }
            let node = node
                .cookie(COOKIE)
                .local_discovery(false)
                .tcp_links(false)
                .unix_links(false)
                .io(io)
                .serve(Parrot);
            nodes.push(node.start().await?);
        }
        let addr = nodes.first().ok_or("a server must have at least one node")?.local_addr();
        Ok(Served::at(addr, nodes))
    }

    async fn connect_on(io: Io, addr: &str) -> Result<Self, Failure> {
        let node = Node::builder("client")
            .cookie(COOKIE)
            .local_discovery(false)
            .tcp_links(false)
            .unix_links(false)
            .seed(addr);
        let node = node.io(io).start().await?;
        Ok(Self { echoer: EchoerClient::new(&node), node })
    }
}

impl Peer for Nebula {
    async fn serve(place: ServerOptions) -> Result<Served, Failure> {
        Self::serve_on(Io::Shared, place).await
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        Self::connect_on(Io::Shared, addr).await
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        Ok(self.echoer.echo(payload).await?)
    }

    async fn close(self) {
        let _ = self.node.shutdown().await;
    }

    /// Calls nodes that are known but not connected. This measures the connection, the mutual
    /// authentication and the call, but not the start of a node, which is measured separately.
    async fn connects(&self, addr: &str, lasts: Duration) -> Result<Times, Failure> {
        let began = Instant::now();
        let mut times = Vec::new();
        while began.elapsed() < lasts {
            let client = Self::connect(addr).await?;
            client.knows(CONNECT_NODES).await?;
            tokio::time::sleep(SETTLE_TIME).await;
            for server in client.echoer.echo(PAYLOAD).available_nodes() {
                if client.node.mesh().peer(&server.id).connected {
                    continue;
                }
                let from = Instant::now();
                client.echoer.echo(PAYLOAD).to(server.id).await?;
                times.push(from.elapsed());
            }
            client.close().await;
        }
        Ok(Times::new(times))
    }
}

/// Like [`Nebula`], but with the server's I/O on a separate thread. With `BOTH`, the client also
/// uses a separate I/O thread.
#[derive(Clone)]
pub struct NebulaOnThread<const BOTH: bool>(Nebula);

impl<const BOTH: bool> Peer for NebulaOnThread<BOTH> {
    async fn serve(place: ServerOptions) -> Result<Served, Failure> {
        Nebula::serve_on(Io::Thread, place).await
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let io = if BOTH { Io::Thread } else { Io::Shared };
        Nebula::connect_on(io, addr).await.map(Self)
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        self.0.echo(payload).await
    }

    async fn close(self) {
        self.0.close().await;
    }
}
