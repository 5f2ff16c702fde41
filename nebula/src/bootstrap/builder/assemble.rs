//! Creates the parts of a node, and wires them together around its mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use macula::{Mesh, rpc};
use nebula_util::discard::Discard as _;
use nebula_util::task::{self, Process};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::AbortHandle;
use tokio::time::Instant;

use super::settings::NodeSettings;
use crate::bootstrap::features::install;
use crate::call::background::BackgroundCalls;
use crate::call::plan::calling_node::{CallingNode, NodeCallDefaults};
use crate::call::plan::credits::Windows;
use crate::call::plan::history::MethodHistories;
use crate::call::plan::proxy::Proxies;
use crate::call::plan::routing::RoutingTable;
use crate::call::providers::provider_cache::ProviderCache;
use crate::call::routing::router::Routers;
use crate::cluster::callers::{CallerDirectory, find_caller};
use crate::cluster::live::{ClusterAccess, LiveCluster, run_refresh_loop};
use crate::cluster::topology_cell::TopologyCell;
use crate::contract::context::Caller;
use crate::contract::error::Result;
use crate::contract::info::by_name::ContractRegistry;
use crate::diagnostics::monitor::{MonitoredParts, NodeMonitor};
use crate::diagnostics::service::{DiagnosticsService, NodeCell};
use crate::lease::arbiter::Choice;
use crate::lease::registry::Leases;
use crate::node::feature::{Feature, Setup};
use crate::node::history::NodeHistory;
use crate::node::signals::ReceivedSignals;
use crate::node::{Node, SharedNodeState};
use crate::observe::WorkLog;
use crate::serve::dispatch::Serve as _;
use crate::serve::events::ServiceEventBus;
use crate::serve::plugin::host::Extensions;
use crate::serve::remote::exported::{ExportOptions, export};
use crate::serve::replica_count::ReplicaCount;
use crate::serve::served::ServedService;
use crate::serve::serving_node::{LocalServiceRegistry, ServingNode};
use crate::serve::slot::{ServiceSlot, ServiceSlots};

/// The services that need no lifecycle, by name.
pub(super) type PlainServices = BTreeMap<&'static str, Arc<ServedService>>;

/// The parts of a node that exist before its mesh starts.
pub(super) struct NodeParts {
    settings: NodeSettings,
    tags: BTreeSet<String>,
    callers: CallerDirectory,
    replicas: ReplicaCount,
    slots: Arc<ServiceSlots>,
    contracts: Arc<ContractRegistry>,
    work: Arc<WorkLog>,
    events: Arc<ServiceEventBus>,
    /// Empty until the `Node` exists, on which the diagnostics service reports.
    diagnostics: NodeCell,
    topology: TopologyCell,
    features: Vec<Box<dyn Feature>>,
    proxies: Proxies,
}

impl NodeParts {
    /// Also returns the services with which the mesh starts, so that the global ones are in the
    /// first directory record that this node announces.
    pub(super) fn new(
        mut settings: NodeSettings,
        services: &PlainServices,
    ) -> Result<(Self, Vec<rpc::Service>)> {
        let tags: BTreeSet<String> = settings.mesh.tags.iter().cloned().collect();
        let mut setup = Setup {
            tags: &tags,
            is_hidden: settings.hidden,
            is_proxied: settings.via_hub,
            services: Vec::new(),
            proxies: Vec::new(),
        };
        let features = install(&mut setup)?;

        let parts = Self {
            callers: CallerDirectory::default(),
            replicas: ReplicaCount::new(settings.replicas, settings.replica_group.as_deref()),
            slots: Arc::default(),
            contracts: Arc::new(ContractRegistry::new(
                services.values().map(|served| served.info()),
            )),
            work: Arc::default(),
            events: Arc::default(),
            diagnostics: NodeCell::default(),
            topology: TopologyCell::new(settings.topology.take()),
            features,
            proxies: Proxies::from(setup.proxies),
            tags: tags.clone(),
            settings,
        };
        let mut exported = parts.register(services);
        exported.extend(setup.services);
        Ok((parts, exported))
    }

    /// Makes the plain and the built-in services callable, and returns those for other nodes.
    fn register(&self, services: &PlainServices) -> Vec<rpc::Service> {
        let Self { settings, callers, replicas, slots, work, .. } = self;
        let mut exported = Vec::new();
        for (name, served) in services {
            served.activity().set_log(work);
            let slot = slots.slot(name);
            slot.put(Arc::clone(served));
            if !settings.overload_protection {
                served.disable_overload_protection();
            }
            if served.info().is_global() {
                exported.push(export(
                    &slot,
                    served,
                    callers,
                    ExportOptions {
                        replicas: Some(replicas.clone()),
                        ..ExportOptions::from_contract(served.info())
                    },
                ));
            }
        }

        if !settings.hidden {
            let service = DiagnosticsService(Arc::clone(&self.diagnostics)).erase();
            let served = ServedService::new(service);
            let slot = Arc::<ServiceSlot>::default();
            slot.put(Arc::clone(&served));
            let options =
                ExportOptions { advertised: false, ..ExportOptions::from_contract(served.info()) };
            exported.push(export(&slot, &served, callers, options));
        }

        if self.topology.load().is_some() && !settings.hidden {
            exported.push(self.topology.service());
        }
        exported
    }

    /// Assembles the node from its two halves. One makes calls, and the other serves them.
    pub(super) fn assemble(
        self,
        mesh: Mesh,
        arbiter: Choice,
        signals: ReceivedSignals,
        is_client_only: bool,
    ) -> Node {
        let access =
            if self.settings.via_hub { ClusterAccess::Proxied } else { ClusterAccess::Direct };
        let live = Arc::new(LiveCluster::new(access));
        live.refresh(&mesh, &self.callers);
        let history = Arc::new(NodeHistory::default());
        let seed = self.settings.random_seed.unwrap_or_else(rand::random);
        let routers = Routers::new(self.settings.overload_protection, seed, Instant::now());

        let refresh_task = self.spawn_refresh_loop(&mesh, &live, &history, &routers);

        let changes = watch::Sender::new(());
        let local_services_changed = changes.subscribe();
        let leases = Arc::new(Leases::new(&mesh, arbiter, self.settings.lease_duration));
        let server = self.serving_node(&mesh, &live, &leases, changes);

        let Self { settings, slots, contracts, work, topology, proxies, .. } = self;
        let tags = settings.mesh.tags.iter().map(|tag| tag.as_str().into()).collect();
        let name: Box<str> = settings.mesh.name.into();
        let caller = Arc::new(Caller { id: mesh.id(), name: name.clone(), tags });
        let defaults = NodeCallDefaults {
            timeout: settings.default_timeout,
            max_extensions: settings.max_extensions,
            policy: settings.policy,
        };
        let histories = MethodHistories::new(routers, Arc::clone(&work), mesh.id(), &name);
        let calling_node = Arc::new(CallingNode {
            mesh,
            live,
            leases,
            local_services_changed,
            handle: Handle::current(),
            process: Process::current(),
            started: Instant::now(),
            name,
            tags: self.tags,
            caller,
            slots,
            contracts,
            work,
            topology,
            routing: RoutingTable::new(settings.routing),
            providers: ProviderCache::default(),
            proxies,
            histories,
            interceptors: settings.interceptors,
            inherited_headers: settings.inherited_headers.into(),
            background: BackgroundCalls::new(Handle::current()),
            stragglers: Arc::default(),
            signature_changes: Default::default(),
            cast_windows: Windows::default(),
            sequencer: Arc::default(),
            defaults,
            encodes_local_calls: settings.encode_local_calls,
            refresh_task,
            stopped: AtomicBool::new(false),
        });

        let node = Node::from_shared(SharedNodeState {
            live: Arc::clone(&calling_node.live),
            calling_node,
            server,
            is_client_only,
            extensions: Extensions::default(),
            features: self.features,
            history,
            signals,
        });
        if let Some(voters) = node.features().find_map(|feature| feature.arbiter(&node)) {
            node.leases().voters.get_or_init(|| voters);
        }
        self.diagnostics.set(node.downgrade()).discard("set only here");
        node
    }

    /// Spawns the task that follows the cluster, and records this node's history and metrics.
    fn spawn_refresh_loop(
        &self,
        mesh: &Mesh,
        live: &Arc<LiveCluster>,
        history: &Arc<NodeHistory>,
        routers: &Arc<Routers>,
    ) -> AbortHandle {
        let parts = MonitoredParts {
            node: Arc::clone(&self.diagnostics),
            live: Arc::clone(live),
            history: Arc::clone(history),
            events: Arc::clone(&self.events),
            slots: Arc::clone(&self.slots),
            routers: Arc::clone(routers),
            proxies: Arc::clone(&self.proxies),
            work: Arc::clone(&self.work),
        };
        let monitor = NodeMonitor::new(mesh, self.settings.identity.as_deref(), parts);

        let refresh_loop = run_refresh_loop(
            live.clone(),
            mesh.clone(),
            self.callers.clone(),
            Arc::clone(&self.contracts),
            monitor,
            self.settings.has_constant_samples,
        );
        task::spawn(refresh_loop.boxed()).abort_handle()
    }

    fn serving_node(
        &self,
        mesh: &Mesh,
        live: &Arc<LiveCluster>,
        leases: &Arc<Leases>,
        changes: watch::Sender<()>,
    ) -> Arc<ServingNode> {
        let server = Arc::new(ServingNode {
            mesh: mesh.clone(),
            live: Arc::clone(live),
            leases: Arc::clone(leases),
            slots: Arc::clone(&self.slots),
            contracts: Arc::clone(&self.contracts),
            work: Arc::clone(&self.work),
            services: LocalServiceRegistry::default(),
            changes,
            events: self.events.clone(),
            callers: self.callers.clone(),
            grace: self.settings.grace,
            grace_deadline: OnceLock::new(),
            admitted: Default::default(),
            unfinished: Default::default(),
            has_overload_protection: self.settings.overload_protection,
            replicas: self.replicas.clone(),
            node: OnceLock::new(),
            process: Process::current(),
        });

        // The server owns the lookup, so a strong reference would be a cycle.
        let weak = Arc::downgrade(&server);
        server.callers.set_lookup(move |id| find_caller(&weak.upgrade()?.mesh, id));
        server
    }
}
