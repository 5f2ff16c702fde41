//! The life cycle of the providers, and the record of which of them count as members.

use std::ops::Range;
use std::sync::Arc;

use futures_util::future::join_all;
use nebula::NodeBuilder;
use nebula::prelude::*;
use nebula::testing::TestNode;

use super::platform::Machines;
use super::{REALM, World};
use crate::history::{Contract, Exit, FaultKind, Member, PROPAGATION_TIME, PROVIDERS, ProviderId};
use crate::options::Effect;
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
    pub(crate) fn provider(&self, id: ProviderId) -> Node {
        self.state.lock().providers[&id].clone()
    }

    /// The providers that the operator wants to have. A topology declares them.
    pub(crate) fn inventory(&self) -> Vec<ProviderId> {
        self.state.lock().inventory.iter().copied().collect()
    }

    pub(crate) fn running_providers(&self) -> Vec<ProviderId> {
        self.state.lock().running.iter().copied().collect()
    }

    /// The providers of the inventory that are not running.
    pub(crate) fn stopped_providers(&self) -> Vec<ProviderId> {
        let state = self.state.lock();
        state.inventory.difference(&state.running).copied().collect()
    }

    /// The provider that ran the latest handler of the first operation.
    pub(crate) fn latest_server(&self) -> ProviderId {
        let history = self.workloads[0].history.lock();
        history.executions().last().expect("the warm-up has run a handler").provider
    }

    pub(crate) async fn kill(&self, id: ProviderId) {
        let Machines::Simulated(cluster) = &self.platform.machines else {
            panic!("only a simulated provider can crash")
        };
        self.state.lock().running.remove(&id);
        let machine = self.state.lock().machines[&id].clone();
        cluster.read().await.kill(&machine);
        self.record(|history, now| {
            history.exits.push(Exit { provider: id, began: now, ended: now, ..Exit::default() });
        });
    }

    pub(crate) async fn shut_down(&self, id: ProviderId) {
        self.state.lock().running.remove(&id);
        if !self.is_declared() {
            self.record_departure(id);
        }
        self.is_stopping[id].send_replace(true);
        let began = self.workloads[0].now();
        let machine = self.state.lock().machines.get(&id).cloned();
        let result = self.stop_machine(&self.provider(id), machine.as_ref()).await;
        self.is_stopping[id].send_replace(false);
        let error = result.err().map(|it| it.to_string());
        self.record(|history, ended| {
            let error = error.clone();
            history.exits.push(Exit { provider: id, is_graceful: true, began, ended, error });
        });
    }

    pub(super) async fn stop_machine(
        &self,
        node: &Node,
        machine: Option<&TestNode>,
    ) -> nebula::Result<()> {
        match (&self.platform.machines, machine) {
            (Machines::Simulated(cluster), Some(it)) => cluster.read().await.shutdown(it).await,
            _ => node.shutdown().await,
        }
    }

    /// Starts a stopped provider with a new key, as a process without an identity file does.
    pub(crate) async fn restart(self: &Arc<Self>, id: ProviderId, build: Build) {
        self.record_arrival(id);
        self.start_provider(id, build).await;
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
            self.start_provider(id, Build::Current).await;
        }
    }

    /// A handle keeps the memory of a stopped node, which a real process would have released.
    pub(crate) fn drop_removed_providers(&self) {
        let state = &mut *self.state.lock();
        state.providers.retain(|id, _| state.inventory.contains(id) || state.running.contains(id));
        state.machines.retain(|id, _| state.providers.contains_key(id));
    }

    /// Gives each node that has a topology one with the providers that `declared` returns for its
    /// name.
    pub(crate) fn reload_topologies(&self, declared: impl Fn(&str) -> Vec<ProviderId>) {
        let mut nodes = self.state.lock().others.clone();
        nodes.extend(self.running_providers().into_iter().map(|id| self.provider(id)));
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

    /// Counts a provider as a member, without changing any topology.
    pub(crate) fn adopt(&self, id: ProviderId) {
        self.state.lock().inventory.insert(id);
        self.record_arrival(id);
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
            is_stopping: self.is_stopping[id].subscribe(),
            next_block: self.next_block.clone(),
        }
    }

    pub(super) async fn start_provider(self: &Arc<Self>, id: ProviderId, build: Build) {
        self.start_node(id, |node| node).await;
        self.serve(id, build).await;
    }

    /// Starts the node of a provider, without its services. `customize` applies to its first start.
    pub(crate) async fn start_node(
        &self,
        id: ProviderId,
        customize: impl FnOnce(NodeBuilder) -> NodeBuilder,
    ) {
        drop(self.is_stopping[id].subscribe().wait_for(|is_stopping| !is_stopping).await);
        let configure = |node| customize(self.configure_provider(id, node));
        let node = match &self.platform.machines {
            Machines::Simulated(cluster) => {
                let previous = self.state.lock().machines.get(&id).cloned();
                let machine = if let Some(previous) = previous {
                    cluster.read().await.restart_as_new(&previous).await
                } else {
                    let node = cluster.write().await.node(format!("p{id}"));
                    node.with(configure).start().await
                };
                self.state.lock().machines.insert(id, machine.clone());
                machine.into()
            }
            Machines::Loopback(runtimes) => {
                // The handles of a stopped node keep its port.
                let any_port = (self.platform.provider_addr(id).ip(), 0).into();
                let node = self.platform.bind(Node::builder(format!("p{id}")), any_port);
                let addr = |id| self.provider(id).local_addr();
                let mut seeds = self.running_providers();
                seeds.retain(|_| !self.path.has_leaf_providers);
                let node = seeds.into_iter().fold(node, |it, seed| it.seed(addr(seed).to_string()));
                runtimes[id].spawn(configure(node).start()).await.unwrap().unwrap()
            }
        };
        self.state.lock().providers.insert(id, node);
    }

    fn configure_provider(&self, id: ProviderId, node: NodeBuilder) -> NodeBuilder {
        let is_leaf = self.path.has_leaf_providers;
        let identity = format!("{}/p{id}/{}", if is_leaf { "leaf" } else { "member" }, zone(id));
        let node = self.configure(node.tag(zone(id)), REALM, &identity);
        let node = if is_leaf {
            hubs::seed(self, node).via_hub(true)
        } else if self.path.has_topology {
            self.with_topology(node)
        } else {
            node.replicas(PROVIDERS.try_into().unwrap())
        };

        self.effects().fold(node, |node, effect| match effect {
            Effect::Provider(apply) => apply(node, id),
            _ => node,
        })
    }

    /// Starts the services of a provider whose node is running.
    pub(crate) async fn serve(self: &Arc<Self>, id: ProviderId, build: Build) {
        // Concurrently, because a subscription can wait for a crashed node.
        let serve = |workload: &Arc<Workload>| {
            let provider = Provider { build, ..self.serving_end(id, workload) };
            (workload.operation.serve)(self.provider(id), provider)
        };
        join_all(self.workloads.iter().map(serve)).await;
        (self.path.serve)(self.clone(), self.provider(id)).await;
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
