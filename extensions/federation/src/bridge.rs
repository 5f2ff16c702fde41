//! Startup and shutdown of a bridge.
//!
//! A bridge runs two nodes. The *inner* node is a member of the bridge's own cluster. The *outer*
//! node is a member of the outer realm, which consists of the bridges of all clusters.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared, join_all};
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::{Endpoint, has_overload_protection};
use nebula::extend::util::Discard as _;
use nebula::extend::util::SpawnOnDrop;
use nebula::{Node, NodeBuilder};
use tokio_util::sync::CancellationToken;

use crate::directory::DirectoryWatcher;
use crate::error::BridgeError;
use crate::names::{AllowList, cluster_tag, is_cluster_name};
use crate::peering::{Exports, announced_imports};
use crate::quota::{Quota, UsageTable};
use crate::state::{BridgeState, bridge_marker};
use crate::wire_keys::IMPORTS_METADATA;

/// Default grace period for in-flight calls at shutdown.
const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Builder for a `Bridge`, created by [`Bridge::builder`]. Only the services and events listed here
/// cross the bridge.
#[derive(Debug)]
#[must_use = "a bridge does nothing until it is started"]
pub struct BridgeBuilder {
    cluster: String,
    inner: NodeBuilder,
    outer: NodeBuilder,
    services: AllowList,
    events: AllowList,
    quota: Quota,
    grace: Duration,
    full_mesh: bool,
}

impl BridgeBuilder {
    /// Exports services, such as `Stock`. Every cluster in the outer realm may call all of their
    /// methods.
    pub fn export(mut self, services: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.services.export("*", services);
        self
    }

    /// Exports services only to one cluster, or to all clusters with a prefix: `shop-*`. Exports of
    /// the same service add up.
    ///
    /// Unless the outer realm has [certificates](NodeBuilder::certs), any of its members can claim
    /// to be one of these clusters.
    ///
    /// ```
    /// # fn example(bridge: nebula_federation::BridgeBuilder) -> nebula_federation::BridgeBuilder {
    /// bridge.export_to("shop-*", ["Stock"]).export_to("auditor", ["Stock", "Ledger"])
    /// # }
    /// ```
    pub fn export_to(
        mut self,
        clusters: &str,
        services: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        self.services.export(clusters, services);
        self
    }

    /// Imports services of other clusters, so that this cluster's nodes can call them: `Stock@hq`,
    /// or `Stock@*` for every cluster that exports the service.
    pub fn import(mut self, services: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.services.imports.extend(services.into_iter().map(Into::into));
        self
    }

    /// Exports events by name to every cluster in the outer realm. From version 2 on, the name ends
    /// with the version: `PriceChanged:2`.
    pub fn export_events(mut self, events: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.events.export("*", events);
        self
    }

    /// Like [`export_to`](Self::export_to), for events.
    pub fn export_events_to(
        mut self,
        clusters: &str,
        events: impl IntoIterator<Item = impl Into<String>>,
    ) -> Self {
        self.events.export(clusters, events);
        self
    }

    /// Imports events of other clusters and republishes them in this cluster: `PriceChanged@hq`, or
    /// `PriceChanged@*`.
    pub fn import_events(mut self, events: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.events.imports.extend(events.into_iter().map(Into::into));
        self
    }

    /// Sets the quota that applies to each remote cluster on this bridge.
    pub fn quota(mut self, quota: Quota) -> Self {
        self.quota = quota;
        self
    }

    /// Sets the grace period for in-flight calls at [shutdown](Bridge::shutdown). Defaults to 10
    /// seconds.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Sets whether the outer node connects to all other bridges. Defaults to `false`: it connects
    /// only to its seeds, to relays, and to the bridges that it exchanges calls or events with.
    ///
    /// By default, the spokes of a hub list each other as members but never connect, so an idle
    /// spoke sends about 0.7 kB/s however many there are.
    pub fn full_mesh(mut self, on: bool) -> Self {
        self.full_mesh = on;
        self
    }

    /// Starts both nodes, without waiting for other clusters or for the listed services.
    ///
    /// # Errors
    ///
    /// Fails if a name is invalid, if both nodes have the same realm or cluster secret, if the
    /// outer node's certificate lacks the tag `cluster.<name>`, or if a node does not start.
    /// Nothing is left running on failure.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, both nodes shut down in the background.
    pub async fn start(self) -> Result<Bridge, BridgeError> {
        self.start_boxed().await
    }

    /// Starts the bridge. On failure, waits until the nodes that did start have shut down.
    fn start_boxed(self) -> BoxFuture<'static, Result<Bridge, BridgeError>> {
        Box::pin(async move {
            let mut guards = Vec::new();
            let started = self.start_guarded(&mut guards).await;
            if started.is_ok() {
                guards.into_iter().for_each(SpawnOnDrop::disarm);
            } else {
                join_all(guards).await;
            }
            started
        })
    }

    /// Starts the nodes and the tasks, and adds a [`shutdown_guard`] to `guards` for each node.
    async fn start_guarded(self, guards: &mut Vec<SpawnOnDrop<()>>) -> Result<Bridge, BridgeError> {
        let Self { cluster, inner, outer, services, events, quota, grace, full_mesh } = self;
        if !is_cluster_name(&cluster) {
            return Err(BridgeError::Cluster(cluster));
        }
        services.check(&cluster)?;
        events.check(&cluster)?;
        let events = events.strip_default_versions();

        let inner = start_node("inner", inner, &cluster, None).await?;
        guards.push(shutdown_guard(&inner));
        // The seeds and certificates in the environment belong to the inner cluster.
        let outer = outer.seeds_from_env(false).certs_from_env(false).partial_mesh(!full_mesh);
        let imports = (!full_mesh).then(|| announced_imports([&services, &events]));
        let outer = start_node("outer", outer, &cluster, imports).await?;
        guards.push(shutdown_guard(&outer));
        check_trust(&inner, &outer, &cluster)?;
        warn_if_audience_unauthenticated(&outer, [&services, &events]);

        let state = Arc::new(BridgeState {
            usages: UsageTable::new(quota, has_overload_protection(&inner)),
            cluster,
            inner,
            outer,
            shutdown_requested: CancellationToken::new(),
            stopping: CancellationToken::new(),
        });
        // Stops the task that is spawned next, if the rest of the start fails or is cancelled.
        let stop_tasks = state.stopping.clone().drop_guard();
        let exports = Exports::new(&state.cluster, [&services, &events]);
        let peering = exports.connect_to_importers(state.outer.clone());
        tokio::spawn(state.stopping.clone().run_until_cancelled_owned(peering).boxed());

        let watcher = DirectoryWatcher::start(Arc::clone(&state), services, events).await?;
        let watcher_stopped = tokio::spawn(watcher.run().boxed()).map(drop).boxed().shared();
        stop_tasks.disarm();
        Ok(Bridge { state, watcher_stopped, grace })
    }
}

/// Shuts a node down when awaited or dropped, because the start has failed or was cancelled.
fn shutdown_guard(node: &Node) -> SpawnOnDrop<()> {
    let owned_node = node.clone();
    SpawnOnDrop::new(node.runtime(), async move { drop(owned_node.shutdown().await) })
}

/// Fails if the two nodes share a realm or a secret, or if the outer node has a certificate that
/// does not prove the cluster's name.
fn check_trust(inner: &Node, outer: &Node, cluster: &str) -> Result<(), BridgeError> {
    if Endpoint::new(inner).shares_realm_or_cookie(&Endpoint::new(outer)) {
        return Err(BridgeError::SameRealm);
    }
    let tag = cluster_tag(cluster);
    match outer.trust().certificate(&outer.id()) {
        Some(certificate) if !certificate.id.tags.contains(&tag) => {
            Err(BridgeError::MissingTag(tag))
        }
        _ => Ok(()),
    }
}

fn warn_if_audience_unauthenticated(outer: &Node, lists: [&AllowList; 2]) {
    let mut exports = lists.into_iter().flat_map(|list| &list.exports);
    let restricted = exports.find(|(_, audience)| !audience.includes_all());
    if let Some((export, _)) = restricted.filter(|_| !outer.trust().requires_certificates()) {
        tracing::warn!(
            target: "nebula_federation::bridge",
            export,
            "export is only for some clusters, but any holder of the outer realm's secret can \
             claim their names; use certificates in the outer realm"
        );
    }
}

/// Starts a node that announces which cluster it bridges, and its imports if they are given.
async fn start_node(
    side: &str,
    node: NodeBuilder,
    cluster: &str,
    imports: Option<String>,
) -> Result<Node, BridgeError> {
    let start_error = |error: &dyn fmt::Display| {
        BridgeError::Node(format!("cannot start the {side} node of the bridge: {error}"))
    };
    let node = node.start().await.map_err(|error| start_error(&error))?;

    let marker = bridge_marker(cluster);
    let marker =
        imports.into_iter().fold(marker, |marker, text| marker.metadata(IMPORTS_METADATA, text));
    if let Err(error) = Endpoint::new(&node).serve(marker) {
        node.shutdown().await.discard("the start error is returned");
        return Err(start_error(&error));
    }
    Ok(node)
}

/// A running bridge. See the [crate documentation](crate) for an example.
///
/// Clones are handles to the same bridge. The bridge runs until [`shutdown`](Self::shutdown), even
/// if all handles are dropped.
#[derive(Clone, Debug)]
pub struct Bridge {
    state: Arc<BridgeState>,
    /// Resolves when the bridge has withdrawn the services that it offers.
    watcher_stopped: Shared<BoxFuture<'static, ()>>,
    grace: Duration,
}

impl Bridge {
    /// Creates a builder for a bridge of the cluster named `cluster`.
    ///
    /// The name consists of 1 to 32 letters, digits and `-_.`. All bridges of a cluster use the
    /// same name.
    ///
    /// `inner` becomes the bridge's node in the cluster. `outer` becomes its node in the realm of
    /// the bridges, and needs a different realm and a different [cluster
    /// secret](NodeBuilder::cookie), or [certificates](NodeBuilder::certs) and the tag
    /// `cluster.<name>`, which proves the name to other clusters. The bridge owns both nodes:
    /// services on `inner` are not exported, and calls made by `inner` do not cross this bridge.
    pub fn builder(
        cluster: impl Into<String>,
        inner: NodeBuilder,
        outer: NodeBuilder,
    ) -> BridgeBuilder {
        BridgeBuilder {
            cluster: cluster.into(),
            inner,
            outer,
            services: AllowList::default(),
            events: AllowList::default(),
            quota: Quota::default(),
            grace: DEFAULT_GRACE_PERIOD,
            full_mesh: false,
        }
    }

    /// The bridge's node in its own cluster.
    pub fn inner(&self) -> &Node {
        &self.state.inner
    }

    /// The bridge's node in the outer realm.
    pub fn outer(&self) -> &Node {
        &self.state.outer
    }

    /// Runs until ctrl-c or SIGTERM, or until either node is shut down, and then [shuts
    /// down](Self::shutdown).
    ///
    /// # Errors
    ///
    /// Fails if signals cannot be received, or if the shutdown fails.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future before the signal has no effect. A shutdown that has begun continues.
    pub async fn run_until_signal(&self) -> Result<(), BridgeError> {
        tokio::select! {
            signal = self.inner().until_signal() => signal.map_err(BridgeError::node)?,
            () = self.watcher_stopped.clone() => {}
        }
        self.shutdown().await
    }

    /// Shuts the bridge down gracefully and leaves both realms.
    ///
    /// New calls are rejected as not executed, so that they fail over to another bridge. In-flight
    /// calls and streams get the [grace period](BridgeBuilder::grace) to finish. Before that, other
    /// clusters get up to two seconds to read the buffered events, and imported events are handed
    /// over to another bridge. During an outage, a group's backlog that is handed over waits
    /// unreported until an exporter responds, and is lost if no log still has it.
    ///
    /// # Errors
    ///
    /// Fails if calls were aborted, or if a node did not shut down gracefully. The bridge has
    /// stopped regardless.
    ///
    /// # Cancel safety
    ///
    /// Once the future has been polled, the shutdown continues even if the future is dropped.
    pub async fn shutdown(&self) -> Result<(), BridgeError> {
        let shutdown = SpawnOnDrop::new(self.inner().runtime(), self.clone().shutdown_boxed());
        shutdown.or_report(log_error).await
    }

    fn shutdown_boxed(self) -> BoxFuture<'static, Result<(), BridgeError>> {
        Box::pin(async move {
            // Events are handed over first, because a draining node rejects the calls for that.
            self.state.shutdown_requested.cancel();
            self.watcher_stopped.clone().await;

            let (inner, outer) = (Endpoint::new(self.inner()), Endpoint::new(self.outer()));
            let is_drained = inner.drain_with(&outer, self.grace).await;

            let (inner, outer) = tokio::join!(self.inner().shutdown(), self.outer().shutdown());
            if !is_drained {
                return Err(BridgeError::CallsCutOff(self.grace));
            }
            inner.and(outer).map_err(BridgeError::node)
        })
    }
}

/// Logs the error of a shutdown whose future was dropped.
fn log_error(result: Result<(), BridgeError>) {
    if let Err(error) = result {
        tracing::warn!(target: "nebula_federation::bridge", %error, "shutdown was not graceful");
    }
}
