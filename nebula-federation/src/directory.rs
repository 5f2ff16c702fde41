//! Keeps the services that a bridge offers in sync with the directories of both realms.
//!
//! A service is offered while one of its providers responds. A few providers are pinged every
//! second, so that an offer is withdrawn long before the realm declares them dead.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use macula::Mesh;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::events::{EventImports, event_name};
use crate::forward;
use crate::names::{AllowList, cluster_of};
use crate::offers::{self, Offer, Source};
use crate::state::{BridgeState, Direction};

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// Startup grace period, during which missing imports and exports are not reported.
const STARTUP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// What a bridge offers in one realm.
#[derive(Default)]
struct Offered {
    wanted: BTreeMap<String, Offer>,
    /// Why an offer could not be served, by name.
    failed: BTreeMap<String, String>,
}

impl Offered {
    fn set(
        &mut self,
        bridge: &Arc<BridgeState>,
        direction: Direction,
        wanted: BTreeMap<String, Offer>,
    ) {
        if wanted == self.wanted {
            return;
        }
        let mesh = bridge.callers_of(direction).mesh();
        let _held = mesh.hold_services();
        let before = std::mem::replace(&mut self.wanted, wanted);
        let failed = std::mem::take(&mut self.failed);
        let is_kept =
            |name: &String| before.get(name) == self.wanted.get(name) && !failed.contains_key(name);
        for name in before.keys().filter(|name| !is_kept(name)) {
            mesh.remove_service(name);
        }
        let mut new = Vec::from_iter(self.wanted.iter().filter(|(name, _)| !is_kept(name)));
        // If the node record cannot hold all offers, prefer names without an `@cluster` qualifier.
        new.sort_by_key(|(name, _)| name.contains('@'));
        for (name, offer) in new {
            if let Err(error) = mesh.serve(forward::service(bridge, direction, name, offer)) {
                if !failed.contains_key(name) {
                    tracing::warn!(
                        target: "nebula_federation::directory",
                        service = name,
                        %error,
                        "cannot offer service through bridge"
                    );
                }
                self.failed.insert(name.clone(), error.to_string());
            }
        }
    }
}

/// The bridge's task that watches both directories.
pub(crate) struct DirectoryWatcher {
    bridge: Arc<BridgeState>,
    services: AllowList,
    events: AllowList,
    exports: Offered,
    imports: Offered,
    event_imports: EventImports,
    /// Exports for which a missing provider has already been logged.
    unserved: BTreeSet<String>,
    started: Instant,
    pings: JoinSet<()>,
}

impl DirectoryWatcher {
    pub(crate) fn new(bridge: Arc<BridgeState>, services: AllowList, events: AllowList) -> Self {
        let (exports, imports, event_imports, unserved) = Default::default();
        let (started, pings) = (Instant::now(), JoinSet::new());
        Self { bridge, services, events, exports, imports, event_imports, unserved, started, pings }
    }

    /// Runs until the bridge stops.
    pub(crate) async fn run(mut self) {
        let bridge = Arc::clone(&self.bridge);
        let (inner, outer) = (bridge.inner.mesh(), bridge.outer.mesh());
        let (mut inner_views, mut outer_views) = (inner.watch_view(), outer.watch_view());
        let mut ticks = interval(PING_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // If the application shuts down just one of the two nodes, the bridge can no longer forward
        // calls.
        while !inner.is_draining() && !outer.is_draining() {
            tokio::select! {
                biased;
                () = bridge.stopping.cancelled() => break,
                _ = ticks.tick() => self.update(true),
                Ok(()) = inner_views.changed() => self.update(false),
                Ok(()) = outer_views.changed() => self.update(false),
            }
        }
        self.event_imports.update(&bridge, &self.events, &[]);
        // Break the reference cycle: the offers' handlers hold both nodes, which would otherwise
        // leak.
        self.exports.set(&bridge, Direction::Export, BTreeMap::new());
        self.imports.set(&bridge, Direction::Import, BTreeMap::new());
    }

    /// Offers the services that are currently reachable. `is_tick` is true once per second.
    pub(crate) fn update(&mut self, is_tick: bool) {
        let bridge = Arc::clone(&self.bridge);
        let (inner, outer, own) = (bridge.inner.mesh(), bridge.outer.mesh(), &*bridge.cluster);
        let (near, far) = (inner.view(), outer.view());
        let mut exported = offers::exported(&near, inner.id(), own, &self.services);
        let mut imported = offers::imported(&far, own, &self.services, offers::service_name);
        let mut feeds = offers::imported(&far, own, &self.events, event_name);
        if is_tick {
            while self.pings.try_join_next().is_some() {}
            self.ping(inner, &exported);
            self.ping(outer, &[&imported[..], &feeds].concat());
        }
        for (mesh, sources) in [(inner, &mut exported), (outer, &mut imported), (outer, &mut feeds)]
        {
            sources.retain(|source| !mesh.peer(&source.node).suspect);
        }
        // Only draining the inner node withdraws the offers, since any other cluster could drain
        // the outer node.
        let (exports, mut imports) = match bridge.inner.is_drained() {
            true => Default::default(),
            false => (offers::offers(&exported, false), offers::offers(&imported, true)),
        };
        offers::remove_colliding_ids(&mut imports, &near);
        self.exports.set(&bridge, Direction::Export, exports);
        self.imports.set(&bridge, Direction::Import, imports);
        self.event_imports.update(&bridge, &self.events, &feeds);
        if is_tick {
            bridge.usages.evict_idle(Instant::now());
            self.report_unserved(&exported);
            self.note_missing(&self.services, &imported);
            self.note_missing(&self.events, &feeds);
            self.imports.failed.iter().for_each(|(name, why)| bridge.note_missing(name, why));
        }
    }

    /// Probes providers. The mesh marks a node that does not respond as suspect.
    fn ping(&mut self, mesh: &Mesh, sources: &[Source<'_>]) {
        for node in offers::to_ping(sources, |node| mesh.peer(node).suspect) {
            let mesh = mesh.clone();
            self.pings.spawn(async move { mesh.probe(node).await }.boxed());
        }
    }

    /// Reports exported services that have no provider, for example because of a typo.
    fn report_unserved(&mut self, sources: &[Source<'_>]) {
        if self.started.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }
        let served = BTreeSet::from_iter(sources.iter().map(|source| source.name));
        self.unserved.retain(|name| !served.contains(name.as_str()));
        for name in self.services.exports.iter().filter(|name| !served.contains(name.as_str())) {
            if self.unserved.insert(name.clone()) {
                tracing::warn!(
                    target: "nebula_federation::directory",
                    service = name,
                    "exported service has no provider"
                );
            }
            self.bridge.note_missing(name, "exported, but no node of this cluster serves it");
        }
    }

    /// Reports allowlist entries that have no source, and why.
    fn note_missing(&self, list: &AllowList, sources: &[Source<'_>]) {
        if self.started.elapsed() < STARTUP_GRACE_PERIOD {
            return;
        }
        let found = sources.iter().filter_map(|source| list.import_of(source.name, source.cluster));
        let (found, outer) = (BTreeSet::from_iter(found), self.bridge.outer.mesh());
        let view = outer.view();
        for import in list.distinct_imports().filter(|import| !found.contains(import)) {
            let answering = offers::serving(&view).filter(|it| !outer.peer(&it.node).suspect);
            let mut clusters = answering.filter_map(cluster_of);
            let tried = outer.joining().borrow().tried.first().cloned();
            let why = match (import.split_once('@').map_or("", |(_, cluster)| cluster), tried) {
                (_, Some(tried)) if view.nodes().len() < 2 => {
                    format!(
                        "no other node found in the outer realm ({}: {})",
                        tried.target, tried.outcome
                    )
                }
                ("*", _) => "no reachable cluster offers it".to_owned(),
                (from, _) if clusters.any(|cluster| cluster == from) => {
                    format!("cluster `{from}` does not export it, or has no node that serves it")
                }
                (from, _) => format!("no bridge of cluster `{from}` is reachable"),
            };
            self.bridge.note_missing(import, &why);
        }
    }
}
