//! The products that are compared.

pub mod iroh;
pub mod nebula;

use bytes::Bytes;

use crate::Failure;

/// The versions of all packages that this program was built with.
const LOCK: &str = include_str!("../../Cargo.lock");

/// A product with a relay. A *contact* is one word that tells others how to reach a relay or a
/// server.
pub trait Product: 'static {
    /// A running relay.
    type Relay;
    /// A node that uses the relay.
    type Node;
    /// A node that does nothing.
    type IdleNode;
    /// The means to call the server.
    type Client: Send + Sync;

    /// Starts a relay at port 443, and returns it with its contact.
    fn relay() -> impl Future<Output = Result<(Self::Relay, String), Failure>>;
    /// Starts a node that echoes, and returns it with its contact when the relay has accepted it.
    fn server(relay: &str) -> impl Future<Output = Result<(Self::Node, String), Failure>>;
    /// Starts a node that calls the server.
    fn client(relay: &str, server: &str) -> impl Future<Output = Result<Self::Client, Failure>>;
    /// Makes a call.
    fn echo(
        client: &Self::Client,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, Failure>> + Send;
    /// Starts a node that does nothing.
    fn idle_node(
        relay: &str,
        number: usize,
    ) -> impl Future<Output = Result<Self::IdleNode, Failure>>;
    /// Whether the node has a connection to the relay.
    fn is_connected(node: &Self::IdleNode) -> bool;
}

/// The version of iroh.
pub fn iroh_version() -> &'static str {
    let rest = LOCK.split_once("name = \"iroh\"\nversion = \"").map(|(_, rest)| rest);
    rest.and_then(|rest| rest.split('"').next()).unwrap_or("of an unknown version")
}
