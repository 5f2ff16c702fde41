//! The nodes of one run: five providers in two zones, and whatever the path and the conditions add.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use axum::http::Extensions;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use macula::MemoryNetwork;
use macula::sync::Mutex;
use nebula::prelude::*;
use nebula::testing::{Cluster, TestNode};
use nebula::{NodeBuilder, Reach};
use tempfile::TempDir;
use test_support::TestCa;
use tokio::sync::{RwLock, watch};
use tokio::task::JoinSet;

use crate::access::grant_all;
use crate::history::{Fault, FaultKind, History, PROVIDERS, ProviderId, Time};
use crate::paths::Path;
use crate::paths::hubs::Hubs;
use crate::workload::{Behaviour, Caller, Provider, Workload};

/// The realm of the providers.
pub(crate) const REALM: &str = "hq";
/// The zone with the tag `near`.
pub(crate) const NEAR_ZONE: Range<ProviderId> = 0..2;
/// The zone with the tag `far`, which is a majority.
pub(crate) const FAR_ZONE: Range<ProviderId> = 2..PROVIDERS;

/// Returns the access policy of a node, from its realm and its name.
type PolicyFn = Box<dyn Fn(&str, &str) -> String + Send>;

pub(crate) struct World {
    pub(crate) path: &'static Path,
    pub(crate) workloads: Vec<Arc<Workload>>,
    pub(crate) network: MemoryNetwork,
    pub(crate) behaviours: [watch::Sender<Behaviour>; PROVIDERS],
    seed: u64,
    cluster: RwLock<Cluster>,
    authority: Option<(TestCa, TempDir)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    providers: Vec<TestNode>,
    stopped: [bool; PROVIDERS],
    /// The node on which operations start.
    origin: Option<Node>,
    /// The addresses of all nodes that are not providers.
    hosts: Vec<SocketAddr>,
    /// The providers that a partition separates from all other nodes, including future ones.
    isolated: Vec<SocketAddr>,
    policy: Option<PolicyFn>,
    /// The realm, the name and the policy file of each node with a certificate.
    policy_files: Vec<(String, String, PathBuf)>,
    values: Extensions,
    tasks: JoinSet<()>,
    cleanups: Vec<BoxFuture<'static, ()>>,
}

impl World {
    pub(crate) async fn start(
        cluster: Cluster,
        path: &'static Path,
        workloads: Vec<Arc<Workload>>,
    ) -> Arc<Self> {
        let world = Arc::new(Self {
            path,
            workloads,
            network: cluster.network().clone(),
            behaviours: Default::default(),
            seed: cluster.seed(),
            cluster: RwLock::new(cluster),
            authority: path.needs_certificates.then(|| (TestCa::new(), TempDir::new().unwrap())),
            state: Mutex::default(),
        });
        if path.has_leaf_providers {
            Hubs::start(&world, |hub| hub).await;
        }
        let role = if path.has_leaf_providers { "leaf" } else { "member" };
        let join = |node: NodeBuilder| match world.get::<Hubs>() {
            Some(hubs) => hubs.seed(node).via_hub(true),
            None => node.topology(topology()),
        };
        for id in 0..PROVIDERS {
            let identity = format!("{role}/p{id}/{}", zone(id));
            let node = world.cluster.write().await.node(format!("p{id}")).tag(zone(id));
            let node = node.with(|it| join(world.configure(it, REALM, &identity)));
            let node = node.start().await;
            world.state.lock().providers.push(node);
            world.serve(id).await;
        }
        let origin = (path.open)(world.clone()).await;
        world.state.lock().origin = Some(origin);
        world
    }

    /// Stops all nodes and tasks, and drops everything that refers to the world.
    pub(crate) async fn stop(&self) {
        let mut state = std::mem::take(&mut *self.state.lock());
        state.tasks.shutdown().await;
        join_all(state.cleanups).await;
        let cluster = self.cluster.read().await;
        join_all(state.providers.iter().map(async |it| cluster.shutdown(it).await.unwrap())).await;
    }

    /// Prepares a node on a new machine, without seeds. `role` is `member` or `leaf`.
    pub(crate) fn host(&self, realm: &str, role: &str, name: &str) -> (NodeBuilder, SocketAddr) {
        let mut state = self.state.lock();
        let number = u8::try_from(state.hosts.len() + 1).unwrap();
        let addr = SocketAddr::from(([10, 1, 0, number], 7000));
        state.hosts.push(addr);
        state.isolated.iter().for_each(|provider| self.network.partition(*provider, addr));
        drop(state);
        // In the outer realm, a bridge is named after its cluster.
        let tag = (realm == "world" && self.authority.is_some()).then(|| format!("cluster.{name}"));
        let tag = tag.or((name == "hub").then(|| "nebula.hub".to_owned()));
        let name = format!("{name}-{number}");
        let node = Node::builder(&name).memory(self.network.clone(), addr);
        let node = node.random_seed((self.seed << 8) | u64::from(number));
        let identity = Vec::from_iter([role, &name].into_iter().chain(tag.as_deref())).join("/");
        (self.configure(node.tags(tag), realm, &identity), addr)
    }

    /// Prepares a member of the providers' cluster.
    pub(crate) fn member(&self, name: &str) -> NodeBuilder {
        self.with_seeds(self.host(REALM, "member", name).0).topology(topology())
    }

    pub(crate) fn with_seeds(&self, node: NodeBuilder) -> NodeBuilder {
        (0..PROVIDERS).fold(node, |node, id| node.seed(self.provider(id).local_addr().to_string()))
    }

    /// Starts a node that runs until the world stops.
    pub(crate) async fn launch(&self, node: NodeBuilder) -> Node {
        let node = node.start().await.unwrap();
        let handle = node.clone();
        self.on_stop(async move { handle.shutdown().await.unwrap() });
        node
    }

    pub(crate) fn on_stop(&self, cleanup: impl Future<Output = ()> + Send + 'static) {
        self.state.lock().cleanups.push(cleanup.boxed());
    }

    /// Spawns a task that is aborted when the world stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.state.lock().tasks.spawn(task.boxed());
    }

    /// Stores the state of an adapter, by its type.
    pub(crate) fn set<T: Clone + Send + Sync + 'static>(&self, value: T) {
        self.state.lock().values.insert(value);
    }

    pub(crate) fn get<T: Clone + Send + Sync + 'static>(&self) -> Option<T> {
        self.state.lock().values.get().cloned()
    }

    /// The node on which operations start.
    pub(crate) fn origin(&self) -> Node {
        self.state.lock().origin.clone().expect("the path is open")
    }

    /// The calling end of each workload.
    pub(crate) fn callers(self: &Arc<Self>) -> Vec<Caller> {
        let caller = |workload| Caller { world: self.clone(), workload, node: self.origin() };
        self.workloads.iter().cloned().map(caller).collect()
    }

    pub(crate) fn provider(&self, id: ProviderId) -> TestNode {
        self.state.lock().providers[id].clone()
    }

    pub(crate) fn running_providers(&self) -> Vec<ProviderId> {
        (0..PROVIDERS).filter(|id| !self.state.lock().stopped[*id]).collect()
    }

    /// Changes the history of each workload.
    pub(crate) fn record(&self, change: impl Fn(&mut History, Time)) {
        self.workloads.iter().for_each(|it| change(&mut it.history.lock(), it.now()));
    }

    pub(crate) fn record_fault(
        &self,
        kind: FaultKind,
        providers: impl IntoIterator<Item = ProviderId>,
    ) {
        let providers = Vec::from_iter(providers);
        self.record(|it, at| it.faults.push(Fault { at, kind, providers: providers.clone() }));
    }

    pub(crate) async fn kill(&self, id: ProviderId) {
        self.state.lock().stopped[id] = true;
        self.cluster.read().await.kill(&self.provider(id));
    }

    pub(crate) async fn shut_down(&self, id: ProviderId) {
        self.state.lock().stopped[id] = true;
        // An error means that handlers were interrupted, which the history shows.
        let _ = self.cluster.read().await.shutdown(&self.provider(id)).await;
    }

    /// Starts a stopped provider with a new key, as a process without an identity file does.
    pub(crate) async fn restart(self: &Arc<Self>, id: ProviderId) {
        let node = self.cluster.read().await.restart_as_new(&self.provider(id)).await;
        self.state.lock().providers[id] = node;
        self.serve(id).await;
        self.state.lock().stopped[id] = false;
    }

    /// Partitions these providers from all other nodes.
    pub(crate) fn isolate(&self, zone: Range<ProviderId>) {
        let mut others = Vec::from_iter((0..PROVIDERS).map(|id| self.provider(id).local_addr()));
        let mut state = self.state.lock();
        state.isolated = others.drain(zone).collect();
        for other in others.iter().chain(&state.hosts) {
            state.isolated.iter().for_each(|provider| self.network.partition(*provider, *other));
        }
    }

    /// Sets the access policy of all present and future nodes. The path must have certificates.
    pub(crate) fn set_policy(&self, policy: impl Fn(&str, &str) -> String + Send + 'static) {
        let mut state = self.state.lock();
        for (realm, name, file) in &state.policy_files {
            std::fs::write(file, policy(realm, name)).unwrap();
        }
        state.policy = Some(Box::new(policy));
    }

    /// Removes all faults of the network and the providers.
    pub(crate) async fn repair(self: &Arc<Self>) {
        self.state.lock().isolated.clear();
        self.network.heal();
        self.network.resume(self.origin().local_addr());
        for behaviour in &self.behaviours {
            behaviour.send_replace(Behaviour::Healthy);
        }
        let running = self.running_providers();
        for id in (0..PROVIDERS).filter(|id| !running.contains(id)) {
            self.restart(id).await;
        }
    }

    /// Whether the providers, and the origin if it is in their cluster, list exactly the current
    /// providers. An origin in another cluster must list its bridge, and leaves must be attached.
    pub(crate) fn has_converged(&self) -> bool {
        let is_bridged = !self.path.service_suffix.is_empty();
        if is_bridged && self.origin().nodes().connected().count() < 2 {
            return false;
        }
        let providers = Vec::from_iter((0..PROVIDERS).map(|id| Node::from(self.provider(id))));
        let others = match self.get::<Hubs>() {
            Some(hubs) if self.path.has_leaf_providers => {
                return providers.iter().all(|it| hubs.have(it))
                    && self
                        .origin()
                        .nodes()
                        .connected()
                        .filter(|it| it.has_tag("nebula.hub"))
                        .count()
                        == hubs.0.len();
            }
            Some(hubs) if !hubs.have(&self.origin()) => return false,
            Some(Hubs(hubs)) => hubs,
            None => Vec::from_iter((!is_bridged).then(|| self.origin())),
        };
        providers.iter().chain(&others).all(|node| {
            let listed = node.nodes().connected().filter(|it| provider_id(it.name()).is_some());
            listed.map(|it| it.id()).eq(providers.iter().map(Node::id))
        })
    }

    pub(crate) fn serving_end(&self, id: ProviderId, workload: &Arc<Workload>) -> Provider {
        let behaviour = self.behaviours[id].subscribe();
        Provider { id, started: workload.now(), workload: workload.clone(), behaviour }
    }

    async fn serve(self: &Arc<Self>, id: ProviderId) {
        for workload in &self.workloads {
            (workload.operation.serve)(self.provider(id).into(), self.serving_end(id, workload))
                .await;
        }
    }

    fn configure(&self, node: NodeBuilder, realm: &str, identity: &str) -> NodeBuilder {
        let node = node.realm(realm).cookie(format!("the secret of the realm {realm}"));
        // `Auto` is the default on a real network.
        let node = if self.path.needs_relays { node.reach(Reach::Auto) } else { node };
        let Some((authority, dir)) = &self.authority else { return node };
        let dir = dir.path().join(identity);
        authority.issue(&dir, &format!("{realm}/{identity}"));
        let name = identity.split('/').nth(1).unwrap();
        let file = dir.join("policy.toml");
        let mut state = self.state.lock();
        std::fs::write(&file, state.policy.as_deref().unwrap_or(&grant_all)(realm, name)).unwrap();
        state.policy_files.push((realm.to_owned(), name.to_owned(), file));
        node.certs(dir).allow_cookie(false)
    }
}

pub(crate) fn provider_id(name: &str) -> Option<ProviderId> {
    name.strip_prefix('p')?.split('@').next()?.parse().ok()
}

pub(crate) fn topology() -> Topology {
    (0..PROVIDERS).fold(Topology::new(), |it, id| it.node(format!("p{id}"), [zone(id)]).unwrap())
}

fn zone(id: ProviderId) -> &'static str {
    if NEAR_ZONE.contains(&id) { "near" } else { "far" }
}
