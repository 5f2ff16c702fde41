//! Starts a node and its services.
//!
//! `NodeBuilder::start` has five phases:
//!
//! 1. Read and validate the settings.
//! 2. Register the services with the mesh's builder, and start the mesh.
//! 3. Spawn the task that refreshes this node's view of the cluster.
//! 4. Assemble the `Node` from its calling half and its serving half.
//! 5. Start the services and the features. If a service fails to start, the node shuts down.
//!
//! The builder has two lists of services. `services` are plain implementations of a contract, which
//! are served from phase 2 on. `managed` are `Service` values, which may have plugins and a
//! configuration, and which start only in phase 5 because they need the `Node`.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use macula::rpc::Headers;
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::discard::Discard as _;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::NodeBuilder;
use super::settings::{check, check_leftovers, must_be_client_only};
use crate::bootstrap::declared_files::DeclaredFiles;
use crate::bootstrap::features::install;
use crate::call::background::BackgroundCalls;
use crate::call::plan::calling_node::{CallingNode, NodeCallDefaults};
use crate::call::plan::history::MethodHistories;
use crate::call::plan::proxy::Proxies;
use crate::call::plan::routing::RoutingTable;
use crate::call::providers::provider_cache::ProviderCache;
use crate::call::routing::router::Routers;
use crate::cluster::callers::{CallerDirectory, find_caller};
use crate::cluster::live::{ClusterAccess, LiveCluster, run_refresh_loop};
use crate::cluster::topology_cell::{self, TopologyCell, UncountedVotesWarning};
use crate::contract::context::Caller;
use crate::contract::error::{Error, Result};
use crate::contract::info::ServiceInfo;
use crate::contract::info::by_name::ContractRegistry;
use crate::diagnostics::monitor::{MonitoredParts, NodeMonitor};
use crate::diagnostics::service::{DiagnosticsService, NodeCell};
use crate::node::feature::Setup;
use crate::node::history::NodeHistory;
use crate::node::signals::ReceivedSignals;
use crate::node::{Node, SharedNodeState};
use crate::serve::dispatch::{Dispatch, Serve as _};
use crate::serve::instance::{Service, ServiceError};
use crate::serve::plugin::host::Extensions;
use crate::serve::remote::exported::{ExportOptions, export};
use crate::serve::replica_count::ReplicaCount;
use crate::serve::served::ServedService;
use crate::serve::serving_node::{LocalServiceRegistry, ServingNode};
use crate::serve::slot::{ServiceSlot, ServiceSlots};

impl NodeBuilder {
    /// Starts the node.
    ///
    /// # Errors
    ///
    /// Returns an error for:
    ///
    /// - two services with the same name, or two methods of a service with the same wire name
    /// - an invalid name or tag (see [`Node::builder`] and [`tag`](Self::tag)), more than 64 tags,
    ///   or tags that differ from those in the topology
    /// - a default timeout of zero or of more than 24 hours
    /// - one of the [`limits`](Self::limits) that must not be zero
    /// - an empty cluster secret
    /// - a seed that [`seed`](Self::seed) rejects, or an unreadable seed file
    /// - an attribute's selector that refers to a name or tag missing from the topology
    /// - an address that is in use
    /// - a key or cookie file that other users can read
    /// - [certificates](Self::certs) that are invalid, or that do not match the node
    /// - a build that omits one of the node's [`roles`](Self::roles)
    ///
    /// The error's [source](Error::find) is a [`StartError`](macula::StartError) if the address,
    /// the key, the cluster secret, the certificates, the seeds or the limits are at fault, and a
    /// [`ServiceError`] if a service failed to start.
    ///
    /// Unreachable seeds are not an error: the node keeps retrying, and call errors list what it
    /// has tried.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node shuts down in the background: it stops its services,
    /// leaves the cluster, and then releases its port and its key. A running start hook is not
    /// interrupted, and keeps the port open for up to the [start limit](Service::start_limit).
    pub async fn start(self) -> Result<Node> {
        self.start_boxed().await
    }

    // Boxed so that it is compiled once, in this crate, and not in each program that awaits it.
    fn start_boxed(self) -> BoxFuture<'static, Result<Node>> {
        Box::pin(async move {
            // Phase 1: read and validate the settings.
            let Self { settings, services, mut managed } = self;
            let signals = ReceivedSignals::default();
            // With an in-memory network, the runtime may lack the signal driver.
            if settings.memory.is_none() {
                signals.watch_if_pid_1()?;
            }
            settings.warn_of_unread_variables();
            let mut settings = if settings.has_config() {
                let configured = tokio::task::spawn_blocking(|| settings.with_overrides()).await;
                configured.map_err(Error::new)??
            } else {
                settings
            };

            // A replica has the tag of its group.
            let group = settings.replica_group.clone();
            settings
                .mesh
                .tags
                .extend(group.clone().filter(|tag| !settings.mesh.tags.contains(tag)));

            check(&settings)?;
            settings.inherited_headers.iter().try_for_each(|key| check_inherited_header(key))?;
            check_leftovers(&settings)?;

            let mut services = services_by_name(services, &settings.mesh.name)?;
            let is_client_only = must_be_client_only(&settings)?;
            let node_tags: BTreeSet<String> = settings.mesh.tags.iter().cloned().collect();
            let managed_infos = managed.iter().map(Service::info).collect::<Result<Vec<_>, _>>()?;
            let infos = || {
                let unmanaged = services.values().map(|served| served.info());
                unmanaged.chain(managed_infos.iter().copied())
            };

            // A node is a leaf, which reaches the cluster through a hub, if one of its contracts is
            // declared as served by leaves. A leaf is always hidden.
            settings.via_hub |= infos().any(ServiceInfo::is_served_by_leaves);
            settings.hidden |= settings.via_hub;
            infos()
                .try_for_each(|info| info.check_provider(settings.via_hub))
                .map_err(Error::msg)?;

            // Logged only once the mesh has started.
            let mut warning = None;
            if let Some(topology) = &settings.topology {
                topology_cell::check(&settings.mesh.name, &node_tags, infos(), topology)?;
                let serves_global = !is_client_only && infos().any(ServiceInfo::is_global);
                warning =
                    UncountedVotesWarning::for_node(&settings.mesh.name, serves_global, topology);
            }

            if is_client_only {
                services.clear();
                managed.clear();
            }

            // Phase 2: configure and start the mesh.
            let callers = CallerDirectory::default();
            let mesh = settings.for_mesh()?;
            let mut exported = Vec::new();
            let replicas = ReplicaCount::new(settings.replicas, group.as_deref());
            let declared_files = DeclaredFiles::new(
                settings.replicas_file.map(|path| (path, settings.replicas)),
                settings.topology_file.zip(settings.topology.clone()),
            );

            // The plain services are registered before the mesh starts, so that the global ones are
            // in the first directory record that this node announces.
            let slots = Arc::new(ServiceSlots::default());
            let dropped_fields = Arc::default();
            let work = Arc::default();
            for (name, served) in &services {
                served.set_dropped_fields(&dropped_fields);
                served.activity().set_log(&work);
                let slot = slots.slot(name);
                slot.put(Arc::clone(served));
                if !settings.overload_protection {
                    served.disable_overload_protection();
                }
                if served.info().is_global() {
                    exported.push(export(
                        &slot,
                        served,
                        &callers,
                        ExportOptions {
                            replicas: Some(replicas.clone()),
                            ..ExportOptions::from_contract(served.info())
                        },
                    ));
                }
            }

            // The diagnostics service reports on the `Node`, which does not exist yet. It gets an
            // empty cell, which phase 4 fills.
            let diagnostics = NodeCell::default();
            if !settings.hidden {
                let service = DiagnosticsService(Arc::clone(&diagnostics)).erase();
                let served = ServedService::new(service);
                let slot = Arc::<ServiceSlot>::default();
                slot.put(Arc::clone(&served));
                let options = ExportOptions {
                    advertised: false,
                    ..ExportOptions::from_contract(served.info())
                };
                exported.push(export(&slot, &served, &callers, options));
            }

            let topology = TopologyCell::new(settings.topology);
            if topology.load().is_some() && !settings.hidden {
                exported.push(topology.service());
            }

            // Features add their own services and proxies before the mesh starts.
            let mut setup = Setup {
                tags: &node_tags,
                is_hidden: settings.hidden,
                is_proxied: settings.via_hub,
                services: Vec::new(),
                proxies: Vec::new(),
            };
            let features = install(&mut setup)?;
            let proxies = Proxies::from(setup.proxies);
            exported.extend(setup.services);

            let mesh = macula::Mesh::start(mesh, exported).await.map_err(Error::new)?;
            services.values().for_each(|served| served.set_max_body(mesh.max_body()));
            if let Some(warning) = warning {
                warning.log(&settings.mesh.name);
            }

            // Phase 3: follow the cluster, and record this node's history and metrics.
            let access =
                if settings.via_hub { ClusterAccess::Proxied } else { ClusterAccess::Direct };
            let live = Arc::new(LiveCluster::new(access));
            live.refresh(&mesh, &callers);
            let contracts =
                Arc::new(ContractRegistry::new(services.values().map(|served| served.info())));
            let history = Arc::new(NodeHistory::default());

            let seed = settings.random_seed.unwrap_or_else(rand::random);
            let routers = Routers::new(settings.overload_protection, seed, Instant::now());

            let events = Arc::default();
            let parts = MonitoredParts {
                node: Arc::clone(&diagnostics),
                live: Arc::clone(&live),
                history: Arc::clone(&history),
                events: Arc::clone(&events),
                slots: Arc::clone(&slots),
                routers: Arc::clone(&routers),
                proxies: Arc::clone(&proxies),
                work: Arc::clone(&work),
            };
            let monitor = NodeMonitor::new(&mesh, settings.identity.as_deref(), parts);

            let refresh_loop = run_refresh_loop(
                live.clone(),
                mesh.clone(),
                callers.clone(),
                Arc::clone(&contracts),
                monitor,
                settings.has_constant_samples,
            );
            let refresh_task = tokio::spawn(refresh_loop.boxed());

            // Phase 4: assemble the two halves of the node. One makes calls, the other serves them.
            let tags = settings.mesh.tags.iter().map(|tag| tag.as_str().into()).collect();
            let name: Box<str> = settings.mesh.name.into();
            let caller = Arc::new(Caller { id: mesh.id(), name: name.clone(), tags });
            let defaults = NodeCallDefaults {
                timeout: settings.default_timeout,
                max_extensions: settings.max_extensions,
                policy: settings.policy,
            };
            let changes = watch::Sender::new(());
            let histories = MethodHistories::new(routers, Arc::clone(&work), mesh.id(), &name);
            let calling_node = Arc::new(CallingNode {
                mesh,
                live,
                local_services_changed: changes.subscribe(),
                handle: Handle::current(),
                started: Instant::now(),
                name,
                tags: node_tags,
                caller,
                slots,
                contracts,
                dropped_fields,
                work,
                topology,
                routing: RoutingTable::new(settings.routing),
                providers: ProviderCache::default(),
                proxies,
                histories,
                interceptors: settings.interceptors.clone(),
                inherited_headers: settings.inherited_headers.clone().into(),
                background: BackgroundCalls::new(Handle::current()),
                stragglers: Arc::default(),
                signature_changes: Default::default(),
                cast_windows: Arc::default(),
                sequencer: Arc::default(),
                defaults,
                encodes_local_calls: settings.encode_local_calls,
                refresh_task: refresh_task.abort_handle(),
                stopped: AtomicBool::new(false),
            });

            let server = Arc::new(ServingNode {
                mesh: calling_node.mesh.clone(),
                live: Arc::clone(&calling_node.live),
                slots: Arc::clone(&calling_node.slots),
                contracts: Arc::clone(&calling_node.contracts),
                dropped_fields: Arc::clone(&calling_node.dropped_fields),
                work: Arc::clone(&calling_node.work),
                services: LocalServiceRegistry::default(),
                changes,
                events,
                callers,
                grace: settings.grace,
                grace_deadline: OnceLock::new(),
                admitted: Default::default(),
                unfinished: Default::default(),
                has_overload_protection: settings.overload_protection,
                replicas,
                node: OnceLock::new(),
            });

            // The server owns the lookup, so a strong reference would be a cycle.
            let weak = Arc::downgrade(&server);
            server.callers.set_lookup(move |id| find_caller(&weak.upgrade()?.mesh, id));

            let node = Node::from_shared(SharedNodeState {
                live: Arc::clone(&calling_node.live),
                calling_node,
                server,
                is_client_only,
                extensions: Extensions::default(),
                features,
                history,
                signals,
            });
            diagnostics.set(node.downgrade()).discard("set only here");

            // Phase 5: start the services. A caller that drops this future has no handle with which
            // to stop the node, so the guard then spawns the shutdown.
            let shutdown = SpawnOnDrop::new(node.runtime(), node.clone().shutdown_boxed());
            if let Err(error) =
                start_services(services.into_values().collect(), managed, &node).await
            {
                shutdown.await.discard("the start error is returned");
                return Err(error.into());
            }

            node.features().for_each(|feature| feature.start(&node));
            declared_files.watch(&node);
            shutdown.disarm();

            tracing::info!(
                target: "nebula::node::start",
                node = node.name(),
                id = ?node.id(),
                realm = node.mesh().realm(),
                addr = %node.mesh().addr(),
                "node started"
            );
            Ok(node)
        })
    }
}

/// Returns an error if `key` is not a valid header key, or is reserved for nebula.
fn check_inherited_header(key: &str) -> Result<()> {
    let reason = match Headers::new().insert(key, "") {
        Err(error) => error.to_string(),
        Ok(()) if key.starts_with("nebula-") => "nebula sets that header itself".to_owned(),
        Ok(()) => return Ok(()),
    };
    Err(Error::msg(format!("`inherit_header({key:?})` is invalid: {reason}")))
}

/// Returns the services by name, or an error if two have the same name.
pub(super) fn services_by_name(
    services: Vec<Arc<dyn Dispatch>>,
    node: &str,
) -> Result<BTreeMap<&'static str, Arc<ServedService>>> {
    let mut table = BTreeMap::new();
    for service in services {
        let info = service.info();
        check_unique_wire_ids(info)?;
        if table.insert(info.service_name(), ServedService::new(service)).is_some() {
            return Err(Error::msg(format!(
                "duplicate service `{}` on node `{node}`; serve one on another node, rename \
                 one with `#[service(name = \"…\")]`, or name a second instance of the same \
                 contract with `.serve(Service::new(..).name(\"…\"))`",
                info.service_name(),
            )));
        }
    }
    Ok(table)
}

/// Returns an error if two methods of a service have the same wire id.
fn check_unique_wire_ids(info: &'static ServiceInfo) -> Result<()> {
    let mut seen = BTreeMap::new();
    for method in info.methods() {
        if let Some(other) = seen.insert(method.wire_id(), method.method_name()) {
            return Err(Error::msg(format!(
                "methods `{other}` and `{}` of `{}` have the same wire id; rename one with \
                 `#[api(name = \"…\")]`",
                method.method_name(),
                info.service_name(),
            )));
        }
    }
    Ok(())
}

/// How long the announcement of started services may be delayed while the next service starts.
const ANNOUNCE_DELAY: Duration = Duration::from_millis(50);

/// Starts the services after the node has started. Their announcements to other nodes are batched,
/// unless a service takes longer than [`ANNOUNCE_DELAY`] to start.
pub(super) async fn start_services(
    services: Vec<Arc<ServedService>>,
    managed: Vec<Service>,
    node: &Node,
) -> Result<(), ServiceError> {
    // The plain services already accept calls, and only get a lifecycle here.
    for served in services {
        Service::adopt(served, node.server()).await?;
    }

    // The mesh announces no change of this node's services while this guard exists.
    let mut announcement_batch = node.mesh().hold_services();
    for service in managed {
        let mut start = pin!(node.serve(service));
        if let Ok(started) = timeout(ANNOUNCE_DELAY, &mut start).await {
            started?;
            continue;
        }

        // This service is slow to start, so announce the earlier ones without it.
        drop(announcement_batch);
        start.await?;
        announcement_batch = node.mesh().hold_services();
    }
    Ok(())
}
