//! The nodes of one run: five providers in two zones, and whatever the path and the conditions add.

mod hosts;
mod intermediaries;
mod platform;
mod providers;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Extensions;
use futures_util::FutureExt as _;
use futures_util::future::join_all;
use macula::MemoryNetwork;
use nebula::extend::util::Mutex;
use nebula::prelude::*;
use nebula::testing::TestNode;
use tempfile::TempDir;
use test_support::TestCa;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

pub(crate) use self::hosts::Host;
use self::intermediaries::Intermediary;
pub(crate) use self::intermediaries::Running;
pub(crate) use self::platform::Platform;
use self::providers::topology;
pub(crate) use self::providers::{Build, FAR_ZONE, NEAR_ZONE, provider_id};
use crate::Task;
use crate::history::{DETECTION_TIME, Fault, FaultKind, History, PROVIDERS, ProviderId, Time};
use crate::paths::{Path, hubs, nested};
use crate::workload::{Behaviour, Block, Caller, Workload};

/// The realm of the providers.
pub(crate) const REALM: &str = "hq";

/// Exceeds the time after which a hub evicts an unresponsive leaf.
const LEAF_EVICTION_TIME: Duration = Duration::from_secs(90);

/// Returns the access policy of a node, from its realm and its name.
type PolicyFn = Box<dyn Fn(&str, &str) -> String + Send>;

pub(crate) struct World {
    pub(crate) path: &'static Path,
    pub(crate) workloads: Vec<Arc<Workload>>,
    pub(crate) network: MemoryNetwork,
    /// Of the first providers, and of those that may join or replace them.
    pub(crate) behaviours: [watch::Sender<Behaviour>; 2 * PROVIDERS],
    /// While it is set, handlers wait before their work.
    pub(crate) is_holding: watch::Sender<bool>,
    /// Whether each provider is shutting down.
    pub(crate) is_stopping: [watch::Sender<bool>; 2 * PROVIDERS],
    pub(crate) next_block: Arc<Mutex<Option<Block>>>,
    pub(crate) platform: Platform,
    authority: Option<(Mutex<Arc<TestCa>>, TempDir)>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The latest incarnation of each provider that has ever run.
    providers: BTreeMap<ProviderId, Node>,
    /// The same, as handles of the simulated cluster.
    machines: BTreeMap<ProviderId, TestNode>,
    /// The providers that the operator wants to have.
    inventory: BTreeSet<ProviderId>,
    running: BTreeSet<ProviderId>,
    intermediaries: Vec<Intermediary>,
    /// The nodes that are neither providers nor intermediaries.
    others: Vec<Node>,
    /// The node on which operations start.
    origin: Option<Node>,
    /// The addresses of all nodes that are not providers.
    hosts: Vec<SocketAddr>,
    /// The nodes that a partition separates from all other nodes, including future hosts.
    isolated: Vec<SocketAddr>,
    policy: Option<PolicyFn>,
    /// The realm, the name and the policy file of each node with a certificate.
    policy_files: Vec<(String, String, PathBuf)>,
    /// The identity in each directory of certificates.
    identities: BTreeMap<PathBuf, String>,
    values: Extensions,
    tasks: JoinSet<()>,
    repairs: Vec<Task>,
    cleanups: Vec<Task>,
}

impl World {
    pub(crate) async fn start(
        platform: Platform,
        path: &'static Path,
        workloads: Vec<Arc<Workload>>,
    ) -> Arc<Self> {
        let authority = (path.needs_certificates || platform.has_certificates)
            .then(|| (Mutex::new(Arc::new(TestCa::new())), TempDir::new().unwrap()));
        let world = Arc::new(Self {
            path,
            workloads,
            network: platform.network.clone(),
            behaviours: Default::default(),
            is_holding: Default::default(),
            is_stopping: Default::default(),
            next_block: Default::default(),
            platform,
            authority,
            state: Mutex::new(State { inventory: (0..PROVIDERS).collect(), ..State::default() }),
        });
        world.record(|history, _| {
            history.setting.is_real_time = world.platform.is_real();
            history.setting.has_intermediaries = world.path.has_intermediaries;
        });
        if path.has_leaf_providers {
            hubs::start(&world).await;
        }
        for id in 0..PROVIDERS {
            world.start_provider(id, Build::Current).await;
        }
        let origin = (path.open)(world.clone()).await;
        world.state.lock().origin = Some(origin);
        world
    }

    /// A cast to a crashed leaf is in flight until the hub has evicted that leaf, and would
    /// meanwhile fail the shutdown of its sender.
    pub(crate) async fn await_casts(&self) {
        let senders = self.state.lock().others.clone();
        let deadline = Instant::now() + LEAF_EVICTION_TIME;
        for sender in senders {
            while let counts = sender.cast_counts()
                && counts.begun > counts.answered + counts.failed
            {
                assert!(Instant::now() < deadline, "casts of {} never end", sender.name());
                sleep(Duration::from_millis(100)).await;
            }
        }
    }

    /// Stops all nodes and tasks, and drops everything that refers to the world.
    pub(crate) async fn stop(&self) {
        self.record(|history, now| history.finished = Some(now));
        let mut state = std::mem::take(&mut *self.state.lock());
        state.tasks.shutdown().await;
        let others = state.others.iter().map(async |it| it.shutdown().await.unwrap());
        let intermediaries = state.intermediaries.into_iter().filter_map(|it| it.running);
        let intermediaries = intermediaries.map(async |it| it.shutdown().await.unwrap());
        tokio::join!(join_all(others), join_all(intermediaries), join_all(state.cleanups));
        let stop = |(id, node)| self.stop_machine(node, state.machines.get(id));
        join_all(state.providers.iter().map(stop)).await.into_iter().for_each(Result::unwrap);
    }

    pub(crate) fn on_stop(&self, cleanup: impl Future<Output = ()> + Send + 'static) {
        self.state.lock().cleanups.push(cleanup.boxed());
    }

    /// Adds a step to [`repair`](Self::repair).
    pub(crate) fn on_repair(&self, repair: impl Future<Output = ()> + Send + 'static) {
        self.state.lock().repairs.push(repair.boxed());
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

    /// Changes the history of each workload.
    pub(crate) fn record(&self, change: impl Fn(&mut History, Time)) {
        self.workloads.iter().for_each(|it| change(&mut it.history.lock(), it.now()));
    }

    pub(crate) fn record_fault(
        &self,
        kind: FaultKind,
        providers: impl IntoIterator<Item = ProviderId>,
    ) -> FaultId {
        let providers = Vec::from_iter(providers);
        self.record(|it, now| it.faults.push(Fault::new(kind, providers.clone(), now)));
        FaultId(self.workloads[0].history.lock().faults.len() - 1)
    }

    /// Changes a recorded fault. The closure also gets the current time.
    pub(crate) fn amend(&self, FaultId(index): FaultId, change: impl Fn(&mut Fault, Time)) {
        self.record(|history, now| change(&mut history.faults[index], now));
    }

    /// Callers know nothing about the handlers of a provider that returns, so they must find out
    /// again which are bad.
    pub(crate) fn restart_detection(&self) {
        self.record(|history, now| {
            for fault in history.faults.iter_mut().filter(|it| it.kind == FaultKind::BadHandlers) {
                fault.detected = now + DETECTION_TIME;
            }
        });
    }

    /// The addresses of all nodes that have ever been prepared.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        let state = self.state.lock();
        state.providers.values().map(Node::local_addr).chain(state.hosts.iter().copied()).collect()
    }

    /// Partitions these nodes from all other nodes.
    pub(crate) fn isolate(&self, side: Vec<SocketAddr>) {
        for other in self.addrs().into_iter().filter(|it| !side.contains(it)) {
            side.iter().for_each(|node| self.network.partition(*node, other));
        }
        self.state.lock().isolated = side;
    }

    /// Ends all partitions.
    pub(crate) fn heal(&self) {
        self.state.lock().isolated.clear();
        self.network.heal();
    }

    /// Removes all faults, and restarts the nodes that should be running.
    pub(crate) async fn repair(self: &Arc<Self>) {
        self.heal();
        // The run may have dropped a condition that was waiting for a shutdown.
        self.is_stopping.iter().for_each(|it| _ = it.send_replace(false));
        self.network.resume(self.origin().local_addr());
        for behaviour in &self.behaviours {
            behaviour.send_replace(Behaviour::Healthy);
        }
        self.restart_intermediaries().await;
        for id in self.stopped_providers() {
            self.restart(id, Build::Current).await;
        }
        let repairs = std::mem::take(&mut self.state.lock().repairs);
        for repair in repairs {
            repair.await;
        }
    }

    /// Whether each member of the providers' cluster lists exactly the current providers, each
    /// leaf is attached, and a caller on the other side of intermediaries is connected to them.
    pub(crate) fn has_converged(&self) -> bool {
        let origin = self.origin();
        let providers = Vec::from_iter(self.inventory().iter().map(|id| self.provider(*id)));
        let intermediaries = self.intermediaries();
        let mut members = Vec::from_iter(intermediaries.iter().map(|it| it.nodes[0].clone()));
        let is_connected = |node: &Node| node.nodes().connected().count() >= 2;
        if self.path.has_leaf_providers {
            let hubs = origin.nodes().connected().filter(|it| it.has_tag("nebula.hub"));
            let leaves = members.iter().flat_map(|it| it.mesh().leaves());
            let listed = leaves.filter_map(|it| provider_id(&it.record().name));
            return providers.iter().all(|it| hubs::is_attached(self, it))
                && BTreeSet::from_iter(listed) == self.inventory().into_iter().collect()
                && BTreeSet::from_iter(hubs.map(|it| it.id()))
                    == members.iter().map(Node::id).collect();
        } else if origin.mesh().is_via_hub() {
            if !hubs::is_attached(self, &origin) {
                return false;
            }
        } else if self.path.service_suffix.is_empty() {
            if !nested::is_front_listed(self) {
                return false;
            }
            members.push(origin);
        } else if !intermediaries.iter().flat_map(|it| &it.nodes).chain([&origin]).all(is_connected)
        {
            return false;
        }
        providers.iter().chain(&members).all(|node: &Node| {
            let listed = node.nodes().connected().filter(|it| provider_id(it.name()).is_some());
            listed.map(|it| it.id()).eq(providers.iter().map(Node::id))
        })
    }
}

/// The position of a fault in each history.
#[derive(Clone, Copy)]
pub(crate) struct FaultId(pub(crate) usize);
