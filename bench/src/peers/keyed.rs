//! Calls to the active actors of a keyed service, with sticky calls as the baseline.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use harness::Failure;
use macula::MemoryNetwork;
use nebula::prelude::*;
use nebula::{NodeBuilder, Policy, Service};

use super::nebula::{EchoerClient, Parrot};
use super::{Peer, Served, ServerOptions};

const COOKIE: &str = "for measurements on loopback only";

/// The keyed form of [`Echoer`](super::nebula::Echoer).
#[service(global, keyed)]
pub trait KeyedEchoer {
    /// Returns its argument.
    #[api(idempotent)]
    async fn echo(&mut self, payload: Bytes) -> Bytes;
}

struct Counted(u64);

impl KeyedEchoer for Counted {
    async fn echo(&mut self, payload: Bytes) -> Bytes {
        self.0 += 1;
        payload
    }
}

/// Calls `KEYS` keys round-robin. Without `IS_KEYED`, makes sticky calls with the key in a header.
#[derive(Clone)]
pub struct Keys<const IS_KEYED: bool, const KEYS: usize> {
    keyed: KeyedEchoerClient,
    plain: EchoerClient,
    keys: Arc<[String]>,
    turn: Arc<AtomicUsize>,
    _node: Node,
}

fn server() -> NodeBuilder {
    let objects = Service::keyed(|_: String| async { nebula::Result::<_>::Ok(Counted(0)) });
    Node::builder("server").cookie(COOKIE).local_discovery(false).serve(Parrot).serve(objects)
}

impl<const IS_KEYED: bool, const KEYS: usize> Keys<IS_KEYED, KEYS> {
    /// Starts a server and a client on an in-memory network.
    ///
    /// # Errors
    /// A node does not start.
    pub async fn in_memory() -> Result<(Node, Self), Failure> {
        let network = MemoryNetwork::new(1);
        let addr = |n: u8| SocketAddr::from(([10, 0, 0, n], 7000));
        let server = server().memory(network.clone(), addr(1)).start().await?;
        let client = Node::builder("client").memory(network, addr(2));
        Ok((server, Self::start(client, &addr(1).to_string()).await?))
    }

    /// Starts the client, and calls each key once to activate its actor.
    async fn start(node: NodeBuilder, seed: &str) -> Result<Self, Failure> {
        let node = node.cookie(COOKIE).local_discovery(false).seed(seed).start().await?;
        let client = Self {
            keyed: KeyedEchoerClient::new(&node),
            plain: EchoerClient::new(&node),
            keys: (0..KEYS).map(|key| format!("user-{key}")).collect(),
            turn: Arc::default(),
            _node: node,
        };
        for _ in 0..KEYS {
            client.echo(Bytes::new()).await?;
        }
        Ok(client)
    }
}

impl<const IS_KEYED: bool, const KEYS: usize> Peer for Keys<IS_KEYED, KEYS> {
    async fn serve(_: ServerOptions) -> Result<Served, Failure> {
        let node = server().start().await?;
        Ok(Served::at(node.local_addr(), node))
    }

    async fn connect(addr: &str) -> Result<Self, Failure> {
        Self::start(Node::builder("client"), addr).await
    }

    async fn echo(&self, payload: Bytes) -> Result<Bytes, Failure> {
        let key = &self.keys[self.turn.fetch_add(1, Ordering::Relaxed) % KEYS];
        Ok(match IS_KEYED {
            true => self.keyed.key(key).echo(payload).await?,
            false => {
                self.plain.echo(payload).policy(Policy::sticky(key)).header("user", key).await?
            }
        })
    }
}
