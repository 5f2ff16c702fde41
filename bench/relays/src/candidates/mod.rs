//! The products that are compared.

pub mod iroh;
pub mod nebula;

use bytes::Bytes;
use harness::Failure;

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
