//! A machine of the cluster: the settings of its node, and the node while it runs.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use macula::MemoryNetwork;
use macula::identity::SecretKey;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::node::Node;
use crate::node::builder::NodeBuilder;
use crate::service::serve::Dispatch;

/// The time of day at which a cluster begins, in milliseconds since 1970: in 2030, so that a clock
/// that is years behind is still after 1970.
const BEGIN: u64 = 1_893_456_000_000;
/// The port of every node; their IP addresses differ.
const PORT: u16 = 7000;

/// Creates a service for each start of the node.
pub(super) type ServiceFactory = Arc<dyn Fn() -> Arc<dyn Dispatch> + Send + Sync>;

/// A machine of the cluster, which runs at most one node at a time.
pub(super) struct SimulatedMachine {
    pub(super) name: String,
    pub(super) addr: SocketAddr,
    /// The node of this machine; it may have stopped by itself.
    pub(super) node: Option<Node>,
    /// The settings and the services that all starts share.
    pub(super) base: NodeBuilder,
    pub(super) services: Vec<ServiceFactory>,
    /// The seeds of the node, set at its first start.
    seeds: Option<Vec<SocketAddr>>,
    rng: StdRng,
    key: SecretKey,
    /// The offset of its clock, in milliseconds.
    pub(super) clock: i64,
    /// The incarnation of the latest start.
    life: u64,
}

impl SimulatedMachine {
    /// Creates the machine number `place` of a cluster, without a running node.
    pub(super) fn new(seed: u64, place: u16, name: String) -> Self {
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_be_bytes());
        bytes[8..10].copy_from_slice(&place.to_be_bytes());
        let mut rng = StdRng::from_seed(bytes);
        let key = SecretKey::from_bytes(rng.random());
        let base = Node::builder(&name).realm("testing").cookie("of a cluster in a test");
        let base = base.random_seed(rng.random()).encode_local_calls(true);
        let [high, low] = place.to_be_bytes();
        let addr = SocketAddr::from((Ipv4Addr::new(10, 0, high, low), PORT));
        let services = Vec::new();
        Self { name, addr, node: None, base, services, seeds: None, rng, key, clock: 0, life: 0 }
    }

    /// The builder of the next start, while nodes run at the addresses `running`. `age` is the time
    /// since the cluster was created.
    pub(super) fn next_life(
        &mut self,
        network: &MemoryNetwork,
        running: &[SocketAddr],
        age: Duration,
    ) -> NodeBuilder {
        // Computed like the incarnation of a node with a key file: from the clock, and always
        // increasing.
        let age = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
        let now = BEGIN.saturating_add(age).saturating_add_signed(self.clock);
        self.life = now.max(self.life + 1);
        let builder = self.base.again().memory(network.clone(), self.addr);
        let builder = builder.key(self.key.clone(), self.life);
        let seeds = self.seeds(running).iter();
        let builder = seeds.fold(builder, |builder, seed| builder.seed(seed.to_string()));
        self.services.iter().fold(builder, |builder, service| builder.serve_erased(service()))
    }

    /// The seeds of the next start. A process restarts with the same configuration, in which some
    /// seeds may be down. If all are down, or the node had none because it was the first, it would
    /// form a cluster of its own; all running nodes are its seeds then. Seeds that the test has set
    /// are not changed.
    fn seeds<'s>(&'s mut self, running: &'s [SocketAddr]) -> &'s [SocketAddr] {
        let named = self.base.has_seeds();
        let given = self.seeds.get_or_insert_with(|| running.to_vec());
        let lost = !given.iter().any(|seed| running.contains(seed));
        if lost && !named && !running.is_empty() { running } else { given }
    }

    /// Changes the key, so that the next start is a different node.
    pub(super) fn change_key(&mut self) {
        self.life = 0;
        self.key = SecretKey::from_bytes(self.rng.random());
    }

    /// The running node, if there is one.
    pub(super) fn running(&self) -> Option<&Node> {
        self.node.as_ref().filter(|node| !node.has_stopped())
    }
}
