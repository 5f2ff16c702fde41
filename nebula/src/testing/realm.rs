//! Nodes with real sockets for a single test.

use crate::bootstrap::builder::NodeBuilder;
use crate::node::Node;

/// A realm with a random name and cluster secret, for tests with real sockets, threads and time.
///
/// Its nodes discover each other as usual, and no other nodes. Nothing is stored in files.
///
/// ```
/// use nebula::prelude::*;
/// use nebula::testing::TestRealm;
///
/// #[service(global)]
/// trait Greeter {
///     #[api]
///     async fn hello(&self, name: String) -> String;
/// }
///
/// struct English;
/// impl Greeter for English {
///     async fn hello(&self, name: String) -> String {
///         format!("Hello, {name}!")
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> nebula::Result<()> {
/// let realm = TestRealm::new();
/// let server = realm.node("server").serve(English).start().await?;
/// let client = realm.node("client").start().await?;
/// assert_eq!(GreeterClient::new(&client).hello("Ada".into()).await?, "Hello, Ada!");
/// # client.shutdown().await?;
/// # server.shutdown().await
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct TestRealm {
    name: String,
    cookie: String,
}

impl TestRealm {
    /// Creates a realm.
    #[expect(clippy::new_without_default, reason = "each call creates a different realm")]
    pub fn new() -> Self {
        let name = format!("test-{:032x}", rand::random::<u128>());
        let cookie = format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>());
        Self { name, cookie }
    }

    /// Prepares a node of this realm, as [`Node::builder`] does. It ignores seeds from the
    /// environment.
    pub fn node(&self, name: impl Into<String>) -> NodeBuilder {
        Node::builder(name).realm(&self.name).cookie(&self.cookie).seeds_from_env(false)
    }
}
