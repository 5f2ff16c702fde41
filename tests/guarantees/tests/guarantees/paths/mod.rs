//! The second dimension: how a request gets from the user to the providers.

pub(crate) mod bridged;
mod cold;
mod gateway;
pub(crate) mod hubs;
pub(crate) mod nested;

use std::sync::Arc;

use futures_util::FutureExt as _;
use nebula::Share;
use nebula::nodes::{RelayLimits, Routing};
use nebula::prelude::*;

use crate::Task;
use crate::history::{Outcome, PROVIDERS};
use crate::workload::{Caller, Ticket};
use crate::world::{FAR_ZONE, REALM, World};

pub(crate) const PATHS: &[Path] = &[
    Path::new("local", |world| local(world).boxed()),
    Path::new("remote", |world| remote(world).boxed()),
    cold::COLD,
    nested::NESTED,
    Path::new("preferred", |world| preferred(world).boxed()),
    Path::new("canary", |world| canary(world).boxed()),
    Path { has_topology: false, ..Path::new("undeclared", |world| undeclared(world).boxed()) },
    Path { needs_certificates: true, ..Path::new("leaf", |world| leaf(world).boxed()) },
    Path { needs_relays: true, ..Path::new("relayed", |world| relayed(world).boxed()) },
    bridged::BRIDGED,
    gateway::GATEWAY,
    hubs::TO_LEAF,
    hubs::FROM_LEAF,
];

/// Only [scripts](crate::script) use these.
pub(crate) const SCRIPTED_PATHS: &[Path] = &[
    bridged::BRIDGED_TWICE,
    bridged::BRIDGED_TO_ONE,
    bridged::MANY_SHOPS,
    hubs::BARE_HUBS,
    nested::COORDINATED,
];

/// The path that all others should behave like.
pub(crate) const DIRECT: &Path = &PATHS[1];

pub(crate) struct Path {
    pub(crate) name: &'static str,
    /// Starts the nodes of the path, and returns the node on which operations start.
    pub(crate) open: fn(Arc<World>) -> Task<Node>,
    /// Runs at each start of a provider.
    pub(crate) serve: fn(Arc<World>, Node) -> Task,
    /// Wraps or replaces the operation's `prepare`.
    pub(crate) prepare: fn(Caller) -> Task,
    /// Wraps or replaces the operation's `request`.
    pub(crate) send: fn(Caller, Ticket) -> Task<Outcome>,
    /// Qualifies service names, if the caller is in another cluster.
    pub(crate) service_suffix: &'static str,
    /// Whether a node between the caller and the providers forwards the requests.
    pub(crate) has_intermediaries: bool,
    pub(crate) needs_certificates: bool,
    pub(crate) needs_relays: bool,
    pub(crate) has_leaf_providers: bool,
    pub(crate) has_topology: bool,
    /// Whether the nodes that are not providers have the topology too.
    pub(crate) shares_topology: bool,
}

impl Path {
    const fn new(name: &'static str, open: fn(Arc<World>) -> Task<Node>) -> Self {
        Self {
            name,
            open,
            serve: |_, _| async {}.boxed(),
            prepare: |caller| (caller.workload.operation.prepare)(caller),
            send: |caller, ticket| caller.request(ticket).boxed(),
            service_suffix: "",
            has_intermediaries: false,
            needs_certificates: false,
            needs_relays: false,
            has_leaf_providers: false,
            has_topology: true,
            shares_topology: true,
        }
    }
}

/// The caller is itself a provider.
async fn local(world: Arc<World>) -> Node {
    world.record(|history, _| history.setting.fallbacks = (1..2 * PROVIDERS).collect());
    world.provider(0)
}

async fn remote(world: Arc<World>) -> Node {
    world.launch(world.member("caller")).await
}

/// No node has a topology, and the providers only declare how many they are, as in a Deployment.
async fn undeclared(world: Arc<World>) -> Node {
    for workload in &world.workloads {
        // A replica set has its own total.
        let has_count = !workload.operation.name.starts_with("among");
        workload.history.lock().setting.replicas = if has_count { PROVIDERS } else { 0 };
    }
    remote(world).await
}

/// A routing rule prefers the near zone.
async fn preferred(world: Arc<World>) -> Node {
    let node = world.launch(world.member("caller")).await;
    for workload in &world.workloads {
        node.set_routing(workload.operation.name, Routing::new().prefer(sel!(&near)));
    }
    let far = (0..2 * PROVIDERS).filter(|id| FAR_ZONE.contains(&(id % PROVIDERS)));
    world.record(|history, _| history.setting.fallbacks = far.clone().collect());
    node
}

/// A routing rule gives `p4` a share of zero.
async fn canary(world: Arc<World>) -> Node {
    let node = world.launch(world.member("caller")).await;
    let share = Share::new(sel!(@p4), 0.0).unwrap();
    for workload in &world.workloads {
        node.set_routing(workload.operation.name, Routing::new().share(share.clone()));
    }
    world.record(|history, _| {
        history.setting.canary = Some(4);
        history.setting.fallbacks = vec![4];
    });
    node
}

async fn leaf(world: Arc<World>) -> Node {
    let (node, _) = world.host(REALM, "leaf", "device");
    world.launch(world.join_providers(node)).await
}

/// No packet passes directly between the caller and the first providers.
async fn relayed(world: Arc<World>) -> Node {
    for is_spare in [false, true] {
        let host = world.add_host(REALM, "member", "relay");
        let start = move |world: Arc<World>| {
            let relay = world.join_providers(world.node_on(host)).relay(RelayLimits::default());
            relay.start().map(|relay| relay.unwrap().into()).boxed()
        };
        world.add_intermediary(is_spare, start).await;
    }
    let relay = world.intermediaries()[0].nodes[0].local_addr();
    let (node, addr) = world.host(REALM, "member", "caller");
    for provider in (0..PROVIDERS).map(|id| world.provider(id).local_addr()) {
        world.network.link_loss(addr, provider, 1.0);
        world.network.link_loss(provider, addr, 1.0);
    }
    world.launch(world.with_topology(node.seed(relay.to_string()))).await
}
