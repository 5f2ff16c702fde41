//! The life cycle of the providers, and the record of which of them count as members.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::testing::TestNode;

use super::{REALM, World};
use crate::history::{Contract, FaultKind, Member, PROPAGATION_TIME, PROVIDERS, ProviderId};
use crate::paths::hubs;
use crate::workload::{Provider, Workload};

/// The zone with the tag `near`.
pub(crate) const NEAR_ZONE: Range<ProviderId> = 0..2;
/// The zone with the tag `far`, which is a majority.
pub(crate) const FAR_ZONE: Range<ProviderId> = 2..PROVIDERS;

/// The version of a provider's program.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Build {
    Current,
    /// Has the operation's service, but not yet its methods.
    Previous,
}

impl World {
    pub(crate) fn provider(&self, id: ProviderId) -> TestNode {
        self.state.lock().providers[&id].clone()
    }

    /// The providers that the operator wants to have. A topology declares them.
    pub(crate) fn inventory(&self) -> Vec<ProviderId> {
        self.state.lock().inventory.iter().copied().collect()
    }

    pub(crate) fn running_providers(&self) -> Vec<ProviderId> {
        self.state.lock().running.iter().copied().collect()
    }

    pub(crate) async fn kill(&self, id: ProviderId) {
        self.state.lock().running.remove(&id);
        self.cluster.read().await.kill(&self.provider(id));
    }

    pub(crate) async fn shut_down(&self, id: ProviderId) {
        self.state.lock().running.remove(&id);
        if !self.is_declared() {
            self.record_departure(id);
        }
        // An error means that handlers were interrupted, which the history shows.
        let _ = self.cluster.read().await.shutdown(&self.provider(id)).await;
    }

    /// Starts a stopped provider with a new key, as a process without an identity file does.
    pub(crate) async fn restart(self: &Arc<Self>, id: ProviderId, build: Build) {
        self.record_arrival(id);
        let node = self.cluster.read().await.restart_as_new(&self.provider(id)).await;
        self.serve(id, node, build).await;
    }

    /// Changes the inventory and the topology of all nodes, and starts the provider that is added.
    /// The provider that is removed must have stopped.
    pub(crate) async fn change_inventory(
        self: &Arc<Self>,
        removed: Option<ProviderId>,
        added: Option<ProviderId>,
    ) {
        if let Some(id) = removed {
            self.record_departure_if(id, |it| self.is_declared() || it.has_replica_set);
        }
        self.state.lock().inventory.retain(|id| Some(*id) != removed);
        self.state.lock().inventory.extend(added);
        if self.path.has_topology {
            let fault = self.record_fault(FaultKind::TopologyConflict, []);
            self.amend(fault, |it, now| it.overcome = Some(now + PROPAGATION_TIME));
            self.reload_topologies(|_| self.inventory());
        }
        if let Some(id) = added {
            self.record_arrival(id);
            self.start_provider(id).await;
        }
    }

    /// A handle keeps the memory of a stopped node, which a real process would have released.
    pub(crate) fn drop_removed_providers(&self) {
        let state = &mut *self.state.lock();
        state.providers.retain(|id, _| state.inventory.contains(id) || state.running.contains(id));
    }

    /// Gives each node that has a topology one with the providers that `declared` returns for its
    /// name.
    pub(crate) fn reload_topologies(&self, declared: impl Fn(&str) -> Vec<ProviderId>) {
        let mut nodes = self.state.lock().others.clone();
        nodes.extend(self.running_providers().into_iter().map(|id| self.provider(id).into()));
        nodes.extend(self.intermediaries().into_iter().flat_map(|it| it.nodes));
        for node in nodes.iter().filter(|node| node.topology().is_some()) {
            node.reload_topology(topology(declared(node.name()))).unwrap();
        }
    }

    /// Whether callers know the inventory, from a topology or as a list of devices.
    pub(crate) fn is_declared(&self) -> bool {
        self.path.has_topology || self.path.has_leaf_providers
    }

    pub(crate) fn record_departure(&self, id: ProviderId) {
        self.record_departure_if(id, |_| true);
    }

    fn record_departure_if(&self, id: ProviderId, applies: impl Fn(Contract) -> bool) {
        self.record(|history, now| {
            let applies = applies(history.contract);
            for member in history.members.iter_mut().filter(|it| applies && it.provider == id) {
                member.left.get_or_insert(now);
            }
        });
    }

    fn record_arrival(&self, provider: ProviderId) {
        self.record(|history, joined| {
            if !history.members.iter().any(|it| it.provider == provider && it.left.is_none()) {
                history.members.push(Member { provider, joined, left: None });
            }
        });
    }

    pub(crate) fn serving_end(&self, id: ProviderId, workload: &Arc<Workload>) -> Provider {
        Provider {
            id,
            build: Build::Current,
            started: workload.now(),
            workload: workload.clone(),
            behaviour: self.behaviours[id].subscribe(),
            is_holding: self.is_holding.subscribe(),
        }
    }

    pub(super) async fn start_provider(self: &Arc<Self>, id: ProviderId) {
        let is_leaf = self.path.has_leaf_providers;
        let identity = format!("{}/p{id}/{}", if is_leaf { "leaf" } else { "member" }, zone(id));
        let join = |node: NodeBuilder| {
            if is_leaf {
                hubs::seed(self, node).via_hub(true)
            } else if self.path.has_topology {
                self.with_topology(node)
            } else {
                node.replicas(PROVIDERS.try_into().unwrap())
            }
        };
        let node = self.cluster.write().await.node(format!("p{id}")).tag(zone(id));
        let node = node.with(|it| join(self.configure(it, REALM, &identity))).start().await;
        self.serve(id, node, Build::Current).await;
    }

    async fn serve(self: &Arc<Self>, id: ProviderId, node: TestNode, build: Build) {
        self.state.lock().providers.insert(id, node.clone());
        // Concurrently, because a subscription can wait for a crashed node.
        let serve = |workload: &Arc<Workload>| {
            let provider = Provider { build, ..self.serving_end(id, workload) };
            (workload.operation.serve)(node.clone().into(), provider)
        };
        join_all(self.workloads.iter().map(serve)).await;
        self.state.lock().running.insert(id);
    }
}

pub(crate) fn provider_id(name: &str) -> Option<ProviderId> {
    name.strip_prefix('p')?.split('@').next()?.parse().ok()
}

pub(super) fn topology(providers: Vec<ProviderId>) -> Topology {
    let declare = |it: Topology, id| it.node(format!("p{id}"), [zone(id)]).unwrap();
    providers.into_iter().fold(Topology::new(), declare)
}

/// A replacement is in the zone of its predecessor.
fn zone(id: ProviderId) -> &'static str {
    if NEAR_ZONE.contains(&(id % PROVIDERS)) { "near" } else { "far" }
}
