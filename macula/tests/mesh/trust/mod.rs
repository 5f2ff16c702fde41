//! Rotation of the cluster secret, certificates and revocation, in virtual time.

mod bindings;
mod certificates;
mod delivery;
mod dht;
mod expiry;
mod identities;
mod revocation;
mod rotation;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use crate::builder::MeshBuilder;
use bytes::Bytes;
use macula::rpc::admission::Gate;
use macula::rpc::{DeadlineBudget, Handler, HandlerFuture, Incoming, Method, RpcError, Service};
use macula::{IncidentKind, MemoryNetwork, Mesh};
use tempfile::TempDir;
use test_support::{TestCa, write_private};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::fixture::{KEY, PATIENCE, request, until};

const ECHO: u64 = 1;
const HANG: u64 = 2;
const SECOND: Duration = Duration::from_secs(1);
/// Long enough for a node to reload a file, and for its peers to verify its new proofs.
const RELOAD_TIME: Duration = Duration::from_secs(5);

struct Echo;

impl Handler for Echo {
    fn handle(&self, call: Incoming) -> HandlerFuture {
        match call.method {
            0 => Box::pin(async move { Ok(call.body.into()) }),
            _ => Box::pin(std::future::pending()),
        }
    }

    fn is_open_to_leaves(&self) -> bool {
        true
    }
}

fn echo() -> Service {
    let method = |id| Method::new(format!("m{id}"), id, KEY, Gate::new(64, 64));
    Service::new("Echo", [ECHO, HANG].map(method), Arc::new(Echo))
}

/// A network, a CA, and a directory for each host. Host 1 is the seed.
struct Hosts {
    network: MemoryNetwork,
    ca: TestCa,
    root: TempDir,
}

fn addr(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 7000))
}

impl Hosts {
    fn new() -> Self {
        let network = MemoryNetwork::new(1);
        Self { network, ca: TestCa::new(), root: tempfile::tempdir().unwrap() }
    }

    fn dir(&self, host: u8) -> PathBuf {
        self.root.path().join(host.to_string())
    }

    fn write(&self, host: u8, file: &str, content: &str) {
        write_private(&self.dir(host).join(file), content);
    }

    fn builder(&self, host: u8, name: &str) -> MeshBuilder {
        let builder = MeshBuilder::new(name).realm("shop").config_dir(self.dir(host));
        let builder = builder.memory(self.network.clone(), addr(host)).join_timeout(2 * SECOND);
        builder.seed(addr(1).to_string())
    }

    /// The server `n<host>`, with the certificates in its directory.
    fn server(&self, host: u8) -> MeshBuilder {
        self.builder(host, &format!("n{host}")).certs(self.dir(host)).service(echo())
    }

    /// Issues a certificate for [`server`](Self::server).
    fn certify(&self, host: u8) -> MeshBuilder {
        self.ca.issue(&self.dir(host), &format!("shop/member/n{host}"));
        self.server(host)
    }

    /// Creates an intermediate CA, and makes it the only trusted CA of these hosts.
    fn trust_intermediate(&self, hosts: impl IntoIterator<Item = u8>) -> TestCa {
        let issuer = self.ca.intermediate_with(|_| ());
        hosts.into_iter().for_each(|host| self.write(host, "ca.crt", &issuer.intermediates));
        issuer
    }

    /// Starts the servers 1 to `count` with certificates.
    async fn start(&self, count: u8) -> Vec<Mesh> {
        start_all((1..=count).map(|host| self.certify(host))).await
    }

    /// Starts a hidden node whose certificate has this role and name.
    async fn hidden(&self, host: u8, role: &str, name: &str) -> Mesh {
        self.ca.issue(&self.dir(host), &format!("shop/{role}/{name}"));
        self.builder(host, name).certs(self.dir(host)).hidden(true).start().await.unwrap()
    }
}

async fn start_all(builders: impl IntoIterator<Item = MeshBuilder>) -> Vec<Mesh> {
    let mut nodes = Vec::new();
    for builder in builders {
        nodes.push(builder.start().await.unwrap());
    }
    for node in &nodes {
        until(node, PATIENCE, "all nodes", |it| it.view().nodes().len() == nodes.len()).await;
    }
    nodes
}

async fn call(from: &Mesh, to: &Mesh) -> Result<Bytes, RpcError> {
    let mut request = request(ECHO, "hello");
    request.term = DeadlineBudget::fixed(Instant::now() + 2 * SECOND);
    from.call_to(to.id(), request).await.result
}

/// Starts a call that stays in flight until its connection closes.
async fn hold_call(from: &Mesh, to: &Mesh) -> JoinHandle<()> {
    call(from, to).await.unwrap();
    let (mut request, before) = (request(HANG, ""), to.serving());
    request.term = DeadlineBudget::fixed(Instant::now() + 3000 * SECOND);
    let response = from.call_to(to.id(), request);
    let held = tokio::spawn(async { drop(response.await) });
    sleep(SECOND / 10).await;
    assert_eq!(to.serving(), before + 1);
    held
}

/// Calls between all pairs of nodes for this long. No call may fail.
async fn call_all_for(time: Duration, nodes: &[Mesh]) {
    let end = Instant::now() + time;
    while Instant::now() < end {
        for (position, from) in nodes.iter().enumerate() {
            for to in &nodes[..position] {
                let result = call(from, to).await.and(call(to, from).await);
                assert!(result.is_ok(), "{} and {}: {result:?}", from.name(), to.name());
            }
        }
        sleep(SECOND / 2).await;
    }
}

fn incident(node: &Mesh, kind: IncidentKind) -> Option<String> {
    node.incidents().into_iter().find(|it| it.kind == kind).map(|it| it.detail)
}

/// Asserts that a node joins no member, and returns what it reports about that.
async fn rejection(node: &Mesh, members: &[Mesh]) -> String {
    sleep(RELOAD_TIME).await;
    for member in members {
        assert!(member.view().nodes().iter().all(|it| it.id != node.id()));
        assert!(call(node, member).await.is_err());
    }
    format!("{:?}", node.joining().borrow().clone())
}
