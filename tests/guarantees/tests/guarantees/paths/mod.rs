//! The second dimension: how a request gets from the user to the providers.

mod bridged;
mod cold;
mod gateway;
pub(crate) mod hubs;
mod nested;

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::prelude::*;
use nebula::{RelayLimits, Routing};

use crate::Task;
use crate::history::{Outcome, PROVIDERS};
use crate::workload::{Caller, Ticket};
use crate::world::{REALM, World, topology};

pub(crate) const PATHS: &[Path] = &[
    Path::new("local", |world| local(world).boxed()),
    Path::new("remote", |world| remote(world).boxed()),
    cold::COLD,
    nested::NESTED,
    Path::new("preferred", |world| preferred(world).boxed()),
    Path { needs_certificates: true, ..Path::new("leaf", |world| leaf(world).boxed()) },
    Path { needs_relays: true, ..Path::new("relayed", |world| relayed(world).boxed()) },
    bridged::BRIDGED,
    gateway::GATEWAY,
    hubs::TO_LEAF,
    hubs::FROM_LEAF,
];

pub(crate) struct Path {
    pub(crate) name: &'static str,
    /// Starts the nodes of the path, and returns the node on which operations start.
    pub(crate) open: fn(Arc<World>) -> Task<Node>,
    /// Wraps or replaces the operation's `prepare`.
    pub(crate) prepare: fn(Caller) -> Task,
    /// Wraps or replaces the operation's `request`.
    pub(crate) send: fn(Caller, Ticket) -> Task<Outcome>,
    /// Qualifies service names, if the caller is in another cluster.
    pub(crate) service_suffix: &'static str,
    pub(crate) needs_certificates: bool,
    pub(crate) needs_relays: bool,
    pub(crate) has_leaf_providers: bool,
}

impl Path {
    const fn new(name: &'static str, open: fn(Arc<World>) -> Task<Node>) -> Self {
        Self {
            name,
            open,
            prepare: |caller| (caller.workload.operation.prepare)(caller),
            send: |caller, ticket| caller.request(ticket).boxed(),
            service_suffix: "",
            needs_certificates: false,
            needs_relays: false,
            has_leaf_providers: false,
        }
    }
}

/// The caller is itself a provider.
async fn local(world: Arc<World>) -> Node {
    world.provider(0).into()
}

async fn remote(world: Arc<World>) -> Node {
    world.launch(world.member("caller")).await
}

/// A routing rule prefers the near zone.
async fn preferred(world: Arc<World>) -> Node {
    let node = world.launch(world.member("caller")).await;
    for workload in &world.workloads {
        node.set_routing(workload.operation.name, Routing::new().prefer(sel!(&near)));
    }
    node
}

async fn leaf(world: Arc<World>) -> Node {
    let (node, _) = world.host(REALM, "leaf", "device");
    world.launch(world.with_seeds(node).topology(topology())).await
}

/// No packet passes directly between the caller and a provider.
async fn relayed(world: Arc<World>) -> Node {
    let relay = world.launch(world.member("relay").relay(RelayLimits::default())).await;
    let (node, addr) = world.host(REALM, "member", "caller");
    for provider in (0..PROVIDERS).map(|id| world.provider(id).local_addr()) {
        world.network.link_loss(addr, provider, 1.0);
        world.network.link_loss(provider, addr, 1.0);
    }
    world.launch(node.seed(relay.local_addr().to_string()).topology(topology())).await
}
