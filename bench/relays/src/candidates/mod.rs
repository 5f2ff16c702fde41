//! The systems under test.

pub mod iroh;
pub mod nebula;

use bytes::Bytes;
use harness::Failure;

/// A system under test that provides a relay. A *contact* is the connection string of a relay or a
/// server, and contains no spaces.
pub trait Product: 'static {
    /// A running relay.
    type Relay;
    /// A node that uses the relay.
    type Node;
    /// An idle node.
    type IdleNode;
    /// A client of the server.
    type Client: Send + Sync;

    /// Starts a relay on port 443, and returns the relay and its contact.
    fn relay() -> impl Future<Output = Result<(Self::Relay, String), Failure>>;
    /// Starts an echo server. Returns the node and its contact once the relay has accepted the
    /// node.
    fn server(relay: &str) -> impl Future<Output = Result<(Self::Node, String), Failure>>;
    /// Starts a node that calls the server.
    fn client(relay: &str, server: &str) -> impl Future<Output = Result<Self::Client, Failure>>;
    /// Makes a call.
    fn echo(
        client: &Self::Client,
        body: Bytes,
    ) -> impl Future<Output = Result<Bytes, Failure>> + Send;
    /// Starts an idle node.
    fn idle_node(
        relay: &str,
        number: usize,
    ) -> impl Future<Output = Result<Self::IdleNode, Failure>>;
    /// Whether the node has a connection to the relay.
    fn is_connected(node: &Self::IdleNode) -> bool;
}
