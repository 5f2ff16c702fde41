//! Untyped calls with macula: a method id and bytes.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use harness::Failure;
use macula::identity::{Cookie, NodeId};
use macula::rpc::admission::Gate;
use macula::rpc::{
    Answer, DeadlineBudget, Handler, HandlerError, Headers, Incoming, Method, Request, Service,
};
use macula::{Mesh, MeshBuilder};

use super::connects::PAYLOAD;
use super::{Peer, Served, ServerOptions};
use crate::load::Times;

/// The number of nodes in the server process when measuring connection setup.
pub const CONNECT_NODES: usize = 16;

const COOKIE: &str = "for measurements on loopback only";
const METHOD: u64 = 0x6563_686f;
const KEY: [u8; 8] = *b"payload!";
/// The timeout of calls.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The time allowed for a joining node's record to reach the other nodes, before its connections
/// are measured.
pub const SETTLE_TIME: Duration = Duration::from_millis(200);
/// The timeout for the discovery of all nodes.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(10);

/// A calling node and its server.
#[derive(Clone)]
pub struct Macula {
    mesh: Mesh,
    server: NodeId,
}

struct EchoServer;

impl Handler for EchoServer {
    fn handle(
        &self,
        call: Incoming,
    ) -> Pin<Box<dyn Future<Output = Result<Answer, HandlerError>> + Send>> {
        Box::pin(std::future::ready(Ok(call.body.into())))
    }
}

fn mesh(name: String) -> Result<MeshBuilder, Failure> {
    Ok(Mesh::builder(name)
        .cookie(Cookie::new(COOKIE)?)
        .local_discovery(false)
        .tcp_links(false)
        .unix_links(false))
}

/// The services of a node. All methods behave identically; the last method is `METHOD`.
fn services(place: &ServerOptions) -> impl Iterator<Item = Service> {
    // The same limits as for a nebula service.
    let gate = Gate::new(1024, 1024);
    let (services, methods) = (place.services, place.methods);
    (0..services).map(move |service| {
        let method = |at: usize| {
            let before = (services * methods - service * methods - at - 1) as u64;
            // Spreads the ids over the whole `u64` range, as hashing real method names would.
            let id = METHOD ^ before.wrapping_mul(0x9e37_79b9_7f4a_7c15);
            Method::new(format!("echo-{at}"), id, KEY, gate.clone())
        };
        let methods = (0..methods).map(method);
        Service::new(format!("Echoer-{service}"), methods, Arc::new(EchoServer)).version("1")
    })
}

impl Macula {
    async fn call_node(&self, node: NodeId, payload: Bytes) -> Result<Bytes, Failure> {
        let request = Request {
            method: METHOD,
            key: KEY,
            body: payload,
            term: DeadlineBudget::fixed(tokio::time::Instant::now() + TIMEOUT),
            headers: Headers::new(),
            moved: None,
            sent: None,
            leave_if_silent: true,
        };
        let reply = self.mesh.call_to(node, request).await;
        reply.result.map_err(|failure| format!("{failure:?}").into())
    }

    /// Waits until `count` servers have been discovered.
    async fn servers(mesh: &Mesh, count: usize) -> Result<Vec<NodeId>, Failure> {
        let began = Instant::now();
        loop {
            let view = mesh.view();
            let servers = view.providers(METHOD);
            if servers.len() >= count {
                return Ok(servers.iter().map(|provider| provider.node).collect());
            }
            if began.elapsed() > DISCOVERY_TIMEOUT {
                return Err(format!("timed out discovering {count} servers").into());
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }
}

impl Peer for Macula {
    async fn serve(place: ServerOptions) -> Result<Served, Failure> {
        let mut nodes: Vec<Mesh> = Vec::new();
        for n in 0..place.nodes {
            let node = mesh(format!("server-{n}"))?;
            let mut node = services(&place).fold(node, MeshBuilder::service);
            if let Some(first) = nodes.first() {
                node = node.seed(first.addr().to_string());
            }
            nodes.push(node.start().await?);
        }
        let addr = nodes.first().ok_or("a server must have at least one node")?.addr();
        Ok(Served::at(addr, nodes))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        let mesh = mesh("client".into())?.seed(addr).start().await?;
        let servers = Self::servers(&mesh, 1).await?;
        let server = *servers.first().ok_or("no server was discovered")?;
        Ok(Self { mesh, server })
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        self.call_node(self.server, payload).await
    }

    async fn close(self) {
        self.mesh.shutdown(Duration::ZERO).await;
    }

    /// Calls nodes that are known but not connected.
    async fn connects(&self, addr: &str, lasts: Duration) -> Result<Times, Failure> {
        let began = Instant::now();
        let mut times = Vec::new();
        while began.elapsed() < lasts {
            let client = Self::connect(addr).await?;
            let servers = Self::servers(&client.mesh, CONNECT_NODES).await?;
            tokio::time::sleep(SETTLE_TIME).await;
            for server in servers {
                if client.mesh.peer(&server).connected {
                    continue;
                }
                let from = Instant::now();
                client.call_node(server, PAYLOAD).await?;
                times.push(from.elapsed());
            }
            client.close().await;
        }
        Ok(Times::new(times))
    }
}
