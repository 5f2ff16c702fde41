//! Starts a node and its services.
//!
//! `NodeBuilder::start` has four phases:
//!
//! 1. Read and validate the settings.
//! 2. Register the services, and start the mesh.
//! 3. Assemble the `Node` (`assemble.rs`).
//! 4. Start the services and the features. If a service fails to start, the node shuts down.
//!
//! The builder has two lists of services. `services` are plain implementations of a contract, which
//! are served from phase 2 on. `managed` are `Service` values, which may have plugins and a
//! configuration, and which start only in phase 4 because they need the `Node`.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::Mesh;
use macula::rpc::Headers;
use nebula_util::cancel::SpawnOnDrop;
use nebula_util::discard::Discard as _;
use tokio::time::timeout;

use super::NodeBuilder;
use super::assemble::{NodeParts, PlainServices};
use super::settings::{NodeSettings, check, check_leftovers, must_be_client_only};
use crate::bootstrap::declared_files::DeclaredFiles;
use crate::cluster::topology_cell::{self, UncountedVotesWarning};
use crate::contract::error::{Error, Result};
use crate::contract::info::ServiceInfo;
use crate::node::Node;
use crate::node::signals::ReceivedSignals;
use crate::serve::dispatch::Dispatch;
use crate::serve::instance::{Service, ServiceError};
use crate::serve::served::ServedService;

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
    /// - an invalid [`arbiter`](Self::arbiter) or [`lease_duration`](Self::lease_duration)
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
            let Self { settings, services, managed } = self;
            let signals = ReceivedSignals::default();
            // With an in-memory network, the runtime may lack the signal driver.
            if settings.memory.is_none() {
                signals.watch_if_pid_1()?;
            }
            let mut settings = read_settings(settings).await?;
            let services = InitialServices::new(&mut settings, services, managed)?;
            let mesh_settings = settings.for_mesh()?;
            let arbiter = settings.arbiter.choose(&mesh_settings)?;
            let declared_files = DeclaredFiles::new(
                settings.replicas_file.take().map(|path| (path, settings.replicas)),
                settings.topology_file.take().zip(settings.topology.clone()),
            );

            // Phase 2: start the mesh.
            let (parts, exported) = NodeParts::new(settings, &services.plain)?;
            let mesh = Mesh::start(mesh_settings, exported).await.map_err(Error::new)?;
            services.plain.values().for_each(|served| served.set_max_body(mesh.limits().max_body));
            if let Some(warning) = services.warning {
                warning.log(mesh.name());
            }

            // Phase 3: assemble the node.
            let node = parts.assemble(mesh, arbiter, signals, services.is_client_only);

            // Phase 4: start the services. A caller that drops this future has no handle with which
            // to stop the node, so the guard then spawns the shutdown.
            let shutdown = SpawnOnDrop::new(node.runtime(), node.clone().shutdown_boxed());
            if let Err(error) =
                start_services(services.plain.into_values().collect(), services.managed, &node)
                    .await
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

/// Applies the configuration sources, and validates the result.
async fn read_settings(settings: NodeSettings) -> Result<NodeSettings> {
    settings.warn_of_unread_variables();
    let mut settings = if settings.has_config() {
        let configured = tokio::task::spawn_blocking(|| settings.with_overrides()).await;
        configured.map_err(Error::new)??
    } else {
        settings
    };

    // A replica has the tag of its group.
    if let Some(group) = &settings.replica_group
        && !settings.mesh.tags.contains(group)
    {
        settings.mesh.tags.push(group.clone());
    }

    check(&settings)?;
    settings.inherited_headers.iter().try_for_each(|key| check_inherited_header(key))?;
    check_leftovers(&settings)?;
    Ok(settings)
}

/// The services with which a node starts.
struct InitialServices {
    plain: PlainServices,
    managed: Vec<Service>,
    /// The node's roles do not match its build, so it has no services.
    is_client_only: bool,
    /// Logged only once the mesh has started.
    warning: Option<UncountedVotesWarning>,
}

impl InitialServices {
    /// Checks the services against the settings, and makes the node a leaf if they need that.
    fn new(
        settings: &mut NodeSettings,
        services: Vec<Arc<dyn Dispatch>>,
        mut managed: Vec<Service>,
    ) -> Result<Self> {
        let mut services = services_by_name(services, &settings.mesh.name)?;
        let is_client_only = must_be_client_only(settings)?;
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
        infos().try_for_each(|info| info.check_provider(settings.via_hub)).map_err(Error::msg)?;

        let mut warning = None;
        if let Some(topology) = &settings.topology {
            topology_cell::check(&settings.mesh.name, &node_tags, infos(), topology)?;
            let serves_global = !is_client_only && infos().any(ServiceInfo::is_global);
            warning = UncountedVotesWarning::for_node(&settings.mesh.name, serves_global, topology);
        }

        if is_client_only {
            services.clear();
            managed.clear();
        }
        Ok(Self { plain: services, managed, is_client_only, warning })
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
) -> Result<PlainServices> {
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
