//! Where the nodes of a run live: in a simulated cluster, or on real threads and sockets.

use std::net::SocketAddr;

use macula::MemoryNetwork;
use nebula::NodeBuilder;
use nebula::testing::Cluster;
use tokio::runtime::Handle;
use tokio::sync::RwLock;

use crate::history::ProviderId;

const SIMULATED_PORT: u16 = 7000;
/// Below the ephemeral ports.
const LOOPBACK_PORT: u16 = 7919;

pub(crate) struct Platform {
    /// Whether the nodes have certificates even if the path needs none.
    pub(crate) has_certificates: bool,
    pub(super) seed: u64,
    /// On real sockets, no node uses it.
    pub(super) network: MemoryNetwork,
    pub(super) machines: Machines,
}

pub(super) enum Machines {
    Simulated(RwLock<Cluster>),
    /// Each provider has a runtime, so that its handlers block no thread of another node.
    Loopback(Vec<Handle>),
}

impl From<Cluster> for Platform {
    fn from(cluster: Cluster) -> Self {
        Self {
            has_certificates: false,
            seed: cluster.seed(),
            network: cluster.network().clone(),
            machines: Machines::Simulated(RwLock::new(cluster)),
        }
    }
}

impl Platform {
    pub(crate) fn loopback(seed: u64, providers: Vec<Handle>) -> Self {
        Self {
            has_certificates: false,
            seed,
            network: MemoryNetwork::new(seed),
            machines: Machines::Loopback(providers),
        }
    }

    pub(crate) fn is_real(&self) -> bool {
        matches!(self.machines, Machines::Loopback(_))
    }

    /// The runtime of a provider on real threads.
    pub(crate) fn runtime(&self, id: ProviderId) -> &Handle {
        let Machines::Loopback(runtimes) = &self.machines else {
            panic!("simulated providers share a runtime")
        };
        &runtimes[id]
    }

    /// A simulated cluster numbers its machines, so the providers must first start in this order.
    pub(crate) fn provider_addr(&self, id: ProviderId) -> SocketAddr {
        let number = u8::try_from(id + 1).unwrap();
        if self.is_real() { loopback(number) } else { ([10, 0, 0, number], SIMULATED_PORT).into() }
    }

    pub(super) fn host_addr(&self, number: u16) -> SocketAddr {
        if self.is_real() {
            return loopback((100 + number).try_into().unwrap());
        }
        let [high, low] = number.to_be_bytes();
        ([10, 1, high, low], SIMULATED_PORT).into()
    }

    /// On real sockets, the node has the transports that connect different machines.
    pub(super) fn bind(&self, node: NodeBuilder, addr: SocketAddr) -> NodeBuilder {
        if self.is_real() {
            node.listen(addr).unix_links(false).local_discovery(false).seeds_from_env(false)
        } else {
            node.memory(self.network.clone(), addr)
        }
    }
}

/// Each process has its own addresses, because a hub's address must be known before it starts.
fn loopback(number: u8) -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    ([127, high | 0x80, low, number], LOOPBACK_PORT).into()
}
