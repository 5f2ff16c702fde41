//! Keeps the services that a bridge offers in sync with the directories of both realms.
//!
//! A bridge has an inner node in its own cluster and an outer node in the realm of all bridges. A
//! *source* is an instance of an allowlisted service on one side. An *offer* is the service that
//! the bridge serves for it on the other side, and that forwards the calls: exports are offered in
//! the outer realm, and imports in the own cluster.
//!
//! A service is offered while one of its providers responds. A few providers are pinged every
//! second, so that an offer is withdrawn long before the realm declares them dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Node;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::Endpoint;
use nebula::extend::bridging::UNRESPONSIVE_MARKER;
use nebula::extend::directory::MAX_METHODS;
use nebula::extend::util::Discard as _;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::diagnosis::Diagnosis;
use crate::error::BridgeError;
use crate::events::{EventExports, EventImports, event_name};
use crate::forward;
use crate::names::AllowList;
use crate::offers::{self, KnownClusters, Naming, Offer, Source};
use crate::state::{BridgeState, Direction, list_marker};

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping bridge lets other clusters read its buffered events.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// What a bridge offers in one realm.
#[derive(Default)]
struct OfferTable {
    desired: BTreeMap<String, Offer>,
    /// Why an offer could not be served, by name.
    errors: BTreeMap<String, String>,
    /// The offers that are currently announced as unresponsive.
    unresponsive: BTreeSet<String>,
}

impl OfferTable {
    /// Announces which of these offers are withdrawn although they still have providers, so that
    /// calls wait for them as they would for an unresponsive provider in their own cluster.
    fn set_unresponsive(&mut self, node: &Node, mut offers: BTreeSet<String>) {
        offers.retain(|name| !self.desired.contains_key(name));
        if offers == self.unresponsive {
            return;
        }

        let endpoint = Endpoint::new(node);
        let _batch_guard = endpoint.hold_services();
        endpoint.remove_service(UNRESPONSIVE_MARKER);
        if !offers.is_empty() {
            endpoint
                .serve(list_marker(UNRESPONSIVE_MARKER, offers.iter().take(MAX_METHODS)))
                .discard("calls then fail sooner, with the reason");
        }
        self.unresponsive = offers;
    }

    /// Serves the `desired` offers in place of the previous ones. Whenever the set changes, the
    /// offers that could not be served before are retried.
    fn set(
        &mut self,
        bridge: &Arc<BridgeState>,
        direction: Direction,
        desired: BTreeMap<String, Offer>,
    ) {
        if desired == self.desired {
            return;
        }

        let endpoint = Endpoint::new(bridge.caller_side(direction));
        let _batch_guard = endpoint.hold_services();
        let previous = std::mem::replace(&mut self.desired, desired);
        let errors = std::mem::take(&mut self.errors);
        let is_unchanged = |name: &String| {
            previous.get(name) == self.desired.get(name) && !errors.contains_key(name)
        };
        for name in previous.keys().filter(|name| !is_unchanged(name)) {
            endpoint.remove_service(name);
        }

        let mut new = Vec::from_iter(self.desired.iter().filter(|(name, _)| !is_unchanged(name)));
        // If the node record cannot hold all offers, prefer names without an `@cluster` qualifier.
        new.sort_by_key(|(name, _)| name.contains('@'));
        for (name, offer) in new {
            if let Err(error) = endpoint.serve(forward::service(bridge, direction, name, offer)) {
                if !errors.contains_key(name) {
                    tracing::warn!(
                        target: "nebula_federation::directory",
                        service = name,
                        %error,
                        "cannot offer service through bridge"
                    );
                }
                self.errors.insert(name.clone(), error.to_string());
            }
        }
    }
}

/// Why the offers are updated.
#[derive(Clone, Copy, Eq, PartialEq)]
enum Trigger {
    /// Once per second. Such an update also pings providers and runs the diagnosis.
    Tick,
    /// A directory has changed, or is read for the first time.
    ViewChange,
}

/// The bridge's task that watches both directories.
pub(crate) struct DirectoryWatcher {
    bridge: Arc<BridgeState>,
    services: AllowList,
    events: AllowList,
    exports: OfferTable,
    imports: OfferTable,
    known_clusters: KnownClusters,
    event_exports: EventExports,
    event_imports: EventImports,
    diagnosis: Diagnosis,
    pings: JoinSet<()>,
}

impl DirectoryWatcher {
    /// Serves the events, and offers the services that are already reachable.
    pub(crate) async fn start(
        bridge: Arc<BridgeState>,
        services: AllowList,
        events: AllowList,
    ) -> Result<Self, BridgeError> {
        let mut watcher = Self {
            event_imports: EventImports::start(&bridge, &events).await?,
            event_exports: EventExports::start(&bridge, &events).await?,
            exports: OfferTable::default(),
            imports: OfferTable::default(),
            known_clusters: KnownClusters::new(&services),
            diagnosis: Diagnosis::new(Arc::clone(&bridge)),
            pings: JoinSet::new(),
            bridge,
            services,
            events,
        };
        watcher.update(Trigger::ViewChange);
        Ok(watcher)
    }

    /// Runs until the bridge stops.
    pub(crate) async fn run(mut self) {
        let bridge = Arc::clone(&self.bridge);
        let _stopping = bridge.stopping.clone().drop_guard();
        let (inner, outer) = (&bridge.inner, &bridge.outer);
        let mut inner_views = inner.membership().watch_view();
        let mut outer_views = outer.membership().watch_view();
        let mut ticks = interval(PING_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

        // If the application shuts down just one of the two nodes, the bridge can no longer forward
        // calls.
        while !inner.membership().is_leaving() && !outer.membership().is_leaving() {
            tokio::select! {
                biased;
                () = bridge.shutdown_requested.cancelled() => break,
                _ = ticks.tick() => self.update(Trigger::Tick),
                Ok(()) = inner_views.changed() => self.update(Trigger::ViewChange),
                Ok(()) = outer_views.changed() => self.update(Trigger::ViewChange),
            }
        }

        // Break the reference cycle: the offers' handlers hold both nodes, which would otherwise
        // leak.
        self.exports.set(&bridge, Direction::Export, BTreeMap::new());
        self.imports.set(&bridge, Direction::Import, BTreeMap::new());
        self.exports.set_unresponsive(outer, BTreeSet::new());
        self.imports.set_unresponsive(inner, BTreeSet::new());

        let flush = timeout(FLUSH_TIMEOUT, self.event_exports.flush());
        let (flushed, ()) = tokio::join!(flush, self.event_imports.stop(&bridge));
        flushed.discard("readers continue at another bridge, or count their loss");
    }

    /// Offers the services that are currently reachable.
    fn update(&mut self, trigger: Trigger) {
        let is_tick = trigger == Trigger::Tick;
        let bridge = Arc::clone(&self.bridge);
        let (inner, outer) = (&bridge.inner, &bridge.outer);
        let local_cluster = &*bridge.cluster;
        let inner_view = inner.membership().view();
        let outer_view = outer.membership().view();

        // Find the sources of exported services, imported services and imported events (feeds).
        let bridges = Vec::from_iter(bridge.remote_bridges(&outer_view));
        let mut exported = offers::exported(&inner_view, inner.id(), local_cluster, &self.services);
        let mut imported =
            offers::imported(&bridges, local_cluster, &self.services, offers::service_name);
        let mut feeds = offers::imported(&bridges, local_cluster, &self.events, event_name);
        if is_tick {
            while self.pings.try_join_next().is_some() {}
            self.ping(inner, &exported);
            self.ping(outer, &[&imported[..], &feeds].concat());
        }

        self.known_clusters.add(&imported);
        self.event_imports.update(&bridge, &feeds);

        // Listed before the unresponsive sources are dropped, so that their offers can be announced
        // as unresponsive.
        let mut all_exports = offers::names(&exported, Naming::PerCluster);
        let mut all_imports = offers::names(&imported, Naming::WithAnyCluster);
        all_imports.extend(offers::unresponsive(&bridges, &self.services));
        for (node, sources) in [(inner, &mut exported), (outer, &mut imported), (outer, &mut feeds)]
        {
            let members = node.membership();
            sources.retain(|source| !members.is_suspect(&source.node));
        }

        // A drained inner node withdraws all offers. A drain of the outer node is ignored, because
        // any other cluster could request it.
        let (exports, mut imports) = if bridge.inner.is_drained() {
            all_exports.clear();
            all_imports.clear();
            Default::default()
        } else {
            (
                offers::exports(&exported, &self.services),
                offers::offers(&imported, Naming::WithAnyCluster),
            )
        };

        self.known_clusters.set_counts(&mut imports);
        offers::remove_colliding_ids(&mut imports, &inner_view);
        self.exports.set(&bridge, Direction::Export, exports);
        self.imports.set(&bridge, Direction::Import, imports);
        self.exports.set_unresponsive(outer, all_exports);
        self.imports.set_unresponsive(inner, all_imports);

        if is_tick {
            bridge.usages.evict_idle(Instant::now());
            self.diagnosis.check_cluster_name(&inner_view, &outer_view);
            self.diagnosis.check_exports(
                &self.services,
                &exported,
                self.event_exports.unpublished(),
            );
            self.diagnosis.check_outer_certificate(&self.services, &self.events);
            self.diagnosis.check_imports(&self.services, &imported, &self.events, &feeds);
            for (name, reason) in &self.imports.errors {
                bridge.report_missing(name, reason);
            }
        }
    }

    /// Probes providers. One that does not respond becomes suspect.
    fn ping(&mut self, node: &Node, sources: &[Source<'_>]) {
        let members = node.membership();
        for provider in offers::nodes_to_ping(sources, |provider| members.is_suspect(provider)) {
            let endpoint = Endpoint::new(node);
            self.pings.spawn(async move { endpoint.probe(provider).await }.boxed());
        }
    }
}
