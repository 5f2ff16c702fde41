//! Starts and stops a bridge.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Shared};
use macula::rpc::Method;
use macula::rpc::admission::Gate;
use nebula::bridging::{BRIDGE_METHOD, CLUSTERS_METADATA, method_id};
use nebula::{Node, NodeBuilder};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::directory::Follower;
use crate::error::BridgeError;
use crate::events;
use crate::names::{AllowList, is_cluster_name};
use crate::quota::{Quota, Usages};
use crate::state::{BridgeState, listed_only};

/// The default time that calls have to end when the bridge stops.
const GRACE: Duration = Duration::from_secs(10);
/// How often a bridge that stops looks whether calls are left.
const STOP_PERIOD: Duration = Duration::from_millis(10);

/// A bridge that has not started: see [`Bridge::builder`]. Nothing crosses it that is not named here.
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
}

impl BridgeBuilder {
    /// Lets each cluster in the outer realm call all methods of these services, such as `Stock`.
    pub fn export(mut self, services: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.services.exports.extend(services.into_iter().map(Into::into));
        self
    }

    /// Lets the nodes of this cluster call these services of other ones: `Stock@hq`, or `Stock@*` for each cluster
    /// that exports it.
    pub fn import(mut self, services: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.services.imports.extend(services.into_iter().map(Into::into));
        self
    }

    /// Lets each cluster in the outer realm get the events of these names. From version 2 on, a name ends with the
    /// version: `PriceChanged:2`.
    pub fn export_events(mut self, events: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.events.exports.extend(events.into_iter().map(Into::into));
        self
    }

    /// Publishes these events of other clusters in this one: `PriceChanged@hq`, or `PriceChanged@*`.
    pub fn import_events(mut self, events: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.events.imports.extend(events.into_iter().map(Into::into));
        self
    }

    /// Sets how much each foreign cluster may ask through this bridge.
    pub fn quota(mut self, quota: Quota) -> Self {
        self.quota = quota;
        self
    }

    /// Sets the time that calls have to end at a [shutdown](Bridge::shutdown): 10 seconds unless set.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.grace = grace;
        self
    }

    /// Starts both nodes. It waits neither for other clusters nor for the services that it names.
    ///
    /// # Errors
    ///
    /// A name is invalid, both nodes have the same realm or cookie, or a node does not start. Nothing runs then.
    pub async fn start(self) -> Result<Bridge, BridgeError> {
        self.start_boxed().await
    }

    fn start_boxed(self) -> BoxFuture<'static, Result<Bridge, BridgeError>> {
        Box::pin(async move {
            let Self { cluster, inner, outer, services, events, quota, grace } = self;
            if !is_cluster_name(&cluster) {
                return Err(BridgeError::Cluster(cluster));
            }
            services.check(&cluster)?;
            events.check(&cluster)?;
            let inner = start_node("inner", inner, &cluster).await?;
            // The seeds in the environment are those of the cluster.
            let outer = match start_node("outer", outer.seeds_from_env(false), &cluster).await {
                Ok(outer) => outer,
                Err(error) => {
                    let _ = inner.shutdown().await;
                    return Err(error);
                }
            };
            if inner.mesh().shares_realm_or_cookie(outer.mesh()) {
                let _ = tokio::join!(inner.shutdown(), outer.shutdown());
                return Err(BridgeError::SameRealm);
            }
            let (usages, stopping) = (Usages::new(quota), CancellationToken::new());
            let state = Arc::new(BridgeState { cluster, inner, outer, usages, stopping });
            let exported = events::export(&state, &events).await;
            let mut follower = Follower::new(Arc::clone(&state), services, events);
            follower.update(false);
            let follower = tokio::spawn(follower.run().boxed()).map(drop).boxed().shared();
            let bridge = Bridge { state, follower, grace };
            if exported.is_err() {
                let _ = bridge.shutdown().await;
            }
            exported.map(|()| bridge)
        })
    }
}

/// Starts a node that says for which cluster it is a bridge.
async fn start_node(side: &str, node: NodeBuilder, cluster: &str) -> Result<Node, BridgeError> {
    let failed = |error: &dyn fmt::Display| {
        BridgeError::Node(format!("the {side} node of the bridge does not start: {error}"))
    };
    let node = node.start().await.map_err(|error| failed(&error))?;
    let (service, method) = BRIDGE_METHOD;
    let method = Method::new(method, method_id(service, method), [0; 8], Gate::new(1, 0));
    let service = listed_only(service.to_owned(), [method]).metadata(CLUSTERS_METADATA, cluster);
    if let Err(error) = node.mesh().serve(service) {
        let _ = node.shutdown().await;
        return Err(failed(&error));
    }
    Ok(node)
}

/// A running bridge. The [documentation of the crate](crate) has an example.
///
/// A clone is another handle of the same bridge. It runs until [`shutdown`](Self::shutdown), also if all handles
/// are dropped.
#[derive(Clone, Debug)]
pub struct Bridge {
    state: Arc<BridgeState>,
    /// Resolves when the offers are withdrawn.
    follower: Shared<BoxFuture<'static, ()>>,
    grace: Duration,
}

impl Bridge {
    /// Prepares a bridge of the cluster with this name, which has 1 to 32 letters, digits and `-_.`. All bridges of
    /// a cluster have the same one.
    ///
    /// `inner` becomes its node in the cluster, and `outer` its node among the bridges, with another realm and
    /// another [cookie](NodeBuilder::cookie). Both belong to the bridge: services of `inner` are not exported, and
    /// its own calls do not cross this bridge.
    pub fn builder(
        cluster: impl Into<String>,
        inner: NodeBuilder,
        outer: NodeBuilder,
    ) -> BridgeBuilder {
        let (services, events, quota) = Default::default();
        BridgeBuilder {
            cluster: cluster.into(),
            inner,
            outer,
            services,
            events,
            quota,
            grace: GRACE,
        }
    }

    /// Its node in its own cluster.
    pub fn inner(&self) -> &Node {
        &self.state.inner
    }

    /// Its node in the realm of the bridges.
    pub fn outer(&self) -> &Node {
        &self.state.outer
    }

    /// Runs until ctrl-c or SIGTERM, or until one of its nodes is shut down, and then [shuts down](Self::shutdown).
    ///
    /// # Errors
    ///
    /// Signals cannot be received, or the shutdown fails.
    pub async fn run_until_signal(&self) -> Result<(), BridgeError> {
        tokio::select! {
            signal = self.inner().until_signal() => signal.map_err(BridgeError::node)?,
            () = self.follower.clone() => {}
        }
        self.shutdown().await
    }

    /// Refuses new calls as not run, so that they take another bridge. Waits for the others, at most for the
    /// [grace period](BridgeBuilder::grace), and leaves both realms. A stream that pauses for a second is ended.
    ///
    /// # Errors
    ///
    /// Calls were cut off, or a node did not stop in order. The bridge has stopped anyway.
    pub async fn shutdown(&self) -> Result<(), BridgeError> {
        self.shutdown_boxed().await
    }

    fn shutdown_boxed(&self) -> BoxFuture<'_, Result<(), BridgeError>> {
        Box::pin(async move {
            let (inner, outer) = (self.inner().mesh(), self.outer().mesh());
            inner.drain();
            outer.drain();
            self.state.stopping.cancel();
            self.follower.clone().await;
            // Each call needs both nodes, so neither may leave before.
            let idle = async {
                while inner.serving() + outer.serving() > 0 {
                    sleep(STOP_PERIOD).await;
                }
            };
            let ended = timeout(self.grace, idle).await;
            if ended.is_err() {
                tokio::join!(inner.shutdown(Duration::ZERO), outer.shutdown(Duration::ZERO));
            }
            let (inner, outer) = tokio::join!(self.inner().shutdown(), self.outer().shutdown());
            ended.map_err(|_| BridgeError::CallsCutOff(self.grace))?;
            inner.and(outer).map_err(BridgeError::node)
        })
    }
}
