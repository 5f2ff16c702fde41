//! The importing side: tracks each imported event and cluster, and starts and stops its reader.
//!
//! An `Import` is one event of one remote cluster. Every importing bridge has an entry for it with
//! a copy of the checkpoint, but only the elected bridge runs a *reader*, the task that republishes
//! the events. The directory watcher calls `EventImports::update` every second and whenever a
//! directory changes. The other bridges of the cluster call `ImporterService`, to replicate their
//! checkpoints and to take an import over.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use nebula::Service;
use nebula::extend::NodeExt as _;
use nebula::extend::bridging::in_cluster;
use nebula::extend::events::EventCursor;
use nebula::extend::util::Mutex;
use nebula::nodes::NodeId;
use nebula::trust::access::Permission;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::checkpoint::{Checkpoint, CheckpointUpdate};
use super::contract::Importer;
use super::election::{Markers, Winners};
use super::export::MIN_RETENTION;
use super::{bootstrap, reader};
use crate::error::BridgeError;
use crate::names::AllowList;
use crate::offers::Source;
use crate::state::BridgeState;

/// How long a bridge stays a candidate for a cluster that does not respond, so that a short outage
/// does not move the import.
const UNREACHABLE_GRACE: Duration = Duration::from_secs(5);
/// How long a reader stays after its cluster has gone. The checkpoint stays until it is evicted.
const IDLE_READER_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);
/// The maximum number of pairs of an event and a cluster.
const MAX_IMPORTS: usize = 16_384;

/// A bridge that exports an event.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) struct Exporter {
    pub(super) node: NodeId,
    pub(super) is_responsive: bool,
}

/// One event of one cluster.
pub(super) struct Import {
    pub(super) event: String,
    pub(super) cluster: String,
    pub(super) exporters: watch::Sender<Vec<Exporter>>,
    pub(super) state: Mutex<ImportState>,
    /// Locked while this bridge's reader republishes.
    pub(super) reader_lock: tokio::sync::Mutex<()>,
}

pub(super) struct ImportState {
    pub(super) checkpoint: Option<Checkpoint>,
    /// The position of this bridge's reader.
    pub(super) position: EventCursor,
    /// Increases with each change that the reader makes.
    pub(super) version: u64,
    /// Without a checkpoint, the events since this time are read.
    pub(super) baseline_time: Instant,
    /// When an exporter last responded, or the reader stored its checkpoint here.
    last_used: Instant,
    /// When an exporter was last responsive.
    last_reachable: Option<Instant>,
    /// Set while this bridge is the reader. It is cancelled once the reader stops.
    stop_reader: Option<CancellationToken>,
}

impl ImportState {
    fn stop_reading(&mut self) {
        self.stop_reader.take().inspect(|stop| stop.cancel());
    }
}

/// The imports of a bridge, shared with its [`Importer`] service.
pub(super) struct ImportTable {
    /// See [`ReaderState::id`](super::checkpoint::ReaderState::id).
    id: u64,
    /// The `baseline_time` of new imports: when the bridge started, or last evicted an import. An
    /// evicted import may have read the earlier events, and must not repeat them if it returns.
    baseline_time: Mutex<Instant>,
    allowlist: AllowList,
    /// By event and cluster.
    entries: Mutex<BTreeMap<(String, String), Arc<Import>>>,
}

impl ImportTable {
    /// Returns `None` if the bridge does not import the event, or has too many imports in use.
    fn get_or_create(&self, event: &str, cluster: &str) -> Option<Arc<Import>> {
        self.allowlist.matching_import(event, cluster)?;
        let mut entries = self.entries.lock();
        let key = (event.to_owned(), cluster.to_owned());
        if entries.len() >= MAX_IMPORTS && !entries.contains_key(&key) {
            let least_recent =
                entries.iter().min_by_key(|(_, import)| import.state.lock().last_used);
            let (evicted, _) = least_recent
                .filter(|(_, import)| import.state.lock().last_used.elapsed() >= MIN_RETENTION)?;
            let evicted = evicted.clone();
            entries.remove(&evicted)?.state.lock().stop_reading();
            *self.baseline_time.lock() = Instant::now();
        }

        let new = |(event, cluster): &(String, String)| {
            let state = Mutex::new(ImportState {
                checkpoint: None,
                position: EventCursor::default(),
                version: 0,
                baseline_time: *self.baseline_time.lock(),
                last_used: Instant::now(),
                last_reachable: None,
                stop_reader: None,
            });
            Arc::new(Import {
                event: event.clone(),
                cluster: cluster.clone(),
                exporters: watch::Sender::default(),
                state,
                reader_lock: tokio::sync::Mutex::default(),
            })
        };
        Some(Arc::clone(entries.entry(key).or_insert_with_key(new)))
    }

    pub(super) fn snapshot(&self) -> Vec<Arc<Import>> {
        self.entries.lock().values().cloned().collect()
    }
}

struct ImporterService(Arc<ImportTable>);

impl Importer for ImporterService {
    async fn release(&self, event: String, cluster: String) -> (u64, Option<Checkpoint>) {
        let Some(import) = self.0.get_or_create(&event, &cluster) else { return (self.0.id, None) };
        import.state.lock().stop_reading();
        // The checkpoint is final only after the reader has released this lock.
        let _stopped = import.reader_lock.lock().await;
        (self.0.id, import.state.lock().checkpoint.clone())
    }

    async fn store(&self, event: String, cluster: String, update: CheckpointUpdate) -> bool {
        // `false` would only make the caller send a full update, which could not be stored either.
        let Some(import) = self.0.get_or_create(&event, &cluster) else { return true };
        let mut state = import.state.lock();
        state.last_used = Instant::now();

        let is_reader = |state: &ImportState| {
            state.checkpoint.as_ref().is_some_and(|last| last.reader.id == self.0.id)
        };
        let was_reader = is_reader(&state);
        let is_stored = update.apply(&mut state.checkpoint);

        // The update shows that another bridge has taken over. If this bridge is still elected, its
        // next reader takes the import back.
        if was_reader && !is_reader(&state) {
            state.stop_reading();
        }
        is_stored
    }

    async fn adopt(&self, event: String, cluster: String, checkpoint: Checkpoint) {
        let Some(import) = self.0.get_or_create(&event, &cluster) else { return };
        import.state.lock().checkpoint.get_or_insert_default().merge(&checkpoint);
    }
}

/// The imported events of a bridge.
pub(crate) struct EventImports {
    imports: Arc<ImportTable>,
    markers: Markers,
    /// The readers, and the task that bootstraps new bridges.
    tasks: JoinSet<()>,
    stop_bootstrap: CancellationToken,
}

impl EventImports {
    pub(crate) async fn start(
        bridge: &Arc<BridgeState>,
        allowlist: &AllowList,
    ) -> Result<Self, BridgeError> {
        let id = super::random_id();
        let imports = Arc::new(ImportTable {
            id,
            baseline_time: Mutex::new(Instant::now()),
            allowlist: allowlist.clone(),
            entries: Mutex::default(),
        });

        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        if !allowlist.imports.is_empty() {
            let service = Service::new(ImporterService(Arc::clone(&imports)));
            bridge.inner.serve(service).await.map_err(BridgeError::node)?;
            tasks.spawn(
                bootstrap::run(Arc::clone(bridge), Arc::clone(&imports), stop.clone()).boxed(),
            );
        }
        Ok(Self { imports, markers: Markers::default(), tasks, stop_bootstrap: stop })
    }

    /// Announces which of the feeds in `sources` this bridge can read, and then starts or stops
    /// each reader according to the election.
    pub(crate) fn update(&mut self, bridge: &Arc<BridgeState>, sources: &[Source<'_>]) {
        while let Some(result) = self.tasks.try_join_next() {
            if let Err(error) = result {
                tracing::error!(target: "nebula_federation::events", %error, "event import failed");
            }
        }

        let now = Instant::now();
        let entries = self.set_exporters(bridge, sources, now);
        let mut reachable_clusters = BTreeMap::<_, BTreeSet<_>>::new();
        for import in &entries {
            let last_reachable = import.state.lock().last_reachable;
            let is_reachable =
                last_reachable.is_some_and(|time| now.duration_since(time) < UNREACHABLE_GRACE);
            if is_reachable
                && let Some(entry) =
                    self.imports.allowlist.matching_import(&import.event, &import.cluster)
                && check_publish_grant(bridge, import)
            {
                reachable_clusters.entry(entry).or_default().insert(import.cluster.as_str());
            }
        }
        self.markers.set(bridge, &reachable_clusters);

        let view = bridge.inner.membership().view();
        let winners = Winners::new(&view);
        for import in &entries {
            let mut state = import.state.lock();
            let Some(winner) = winners.get(&import.event, &import.cluster) else {
                // No bridge can read the import. A running reader stays for a while, to keep the
                // checkpoint replicated.
                if now.duration_since(state.last_used) >= IDLE_READER_TIMEOUT {
                    state.stop_reading();
                }
                continue;
            };

            if winner.node != bridge.inner.id() {
                state.stop_reading();
            } else if state.stop_reader.as_ref().is_none_or(CancellationToken::is_cancelled) {
                let stop = state.stop_reader.insert(CancellationToken::new()).clone();
                let bridge = Arc::clone(bridge);
                let import = Arc::clone(import);
                self.tasks.spawn(reader::run(bridge, import, self.imports.id, stop).boxed());
            }
        }
    }

    /// Updates the exporters of each import, and returns the imports.
    fn set_exporters(
        &self,
        bridge: &BridgeState,
        sources: &[Source<'_>],
        now: Instant,
    ) -> Vec<Arc<Import>> {
        let mut exporters_by_import = BTreeMap::<_, Vec<_>>::new();
        for source in sources {
            let is_responsive = !bridge.outer.membership().is_suspect(&source.node);
            let exporter = Exporter { node: source.node, is_responsive };
            exporters_by_import.entry((source.name, source.cluster)).or_default().push(exporter);
        }

        for (event, cluster) in exporters_by_import.keys() {
            if self.imports.get_or_create(event, cluster).is_none() {
                bridge.report_missing(
                    event,
                    &format!("a bridge imports at most {MAX_IMPORTS} events"),
                );
            }
        }

        let imports = self.imports.snapshot();
        for import in &imports {
            let exporters = exporters_by_import
                .get(&(&*import.event, &*import.cluster))
                .map_or(&[][..], Vec::as_slice);
            if *import.exporters.borrow() != exporters {
                import.exporters.send_replace(exporters.to_vec());
            }

            let mut state = import.state.lock();
            if exporters.iter().any(|exporter| exporter.is_responsive) {
                state.last_reachable = Some(now);
                state.last_used = now;
            }
        }
        imports
    }

    /// Stops the readers, lets them store their final checkpoints, and withdraws from the election.
    pub(crate) async fn stop(&mut self, bridge: &BridgeState) {
        self.imports.entries.lock().values().for_each(|import| import.state.lock().stop_reading());
        self.stop_bootstrap.cancel();
        while self.tasks.join_next().await.is_some() {}
        self.markers.set(bridge, &BTreeMap::new());
    }
}

/// Returns whether the access policy lets this bridge publish the event, and reports the import as
/// missing if not. A bridge without the grant must leave the import to one that has it.
fn check_publish_grant(bridge: &BridgeState, import: &Import) -> bool {
    let permission = Permission::Publish(&import.event);
    let denial = bridge.inner.access().denial(bridge.inner.id(), permission);
    if let Some(denial) = &denial {
        bridge.report_missing(&in_cluster(&import.event, &import.cluster), &denial.to_string());
    }
    denial.is_none()
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn full_table_evicts_the_least_recently_used_import_once_it_is_idle() {
        let allowlist = AllowList { imports: ["Sale@*".to_owned()].into(), ..AllowList::default() };
        let baseline_time = Mutex::new(Instant::now());
        let table = ImportTable { id: 1, baseline_time, allowlist, entries: Mutex::default() };
        for shop in 0..MAX_IMPORTS {
            table.get_or_create("Sale", &format!("shop-{shop}")).unwrap();
        }
        assert!(table.get_or_create("Sale", "new").is_none());

        advance(MIN_RETENTION).await;
        for import in table.snapshot().iter().filter(|import| import.cluster != "shop-7") {
            import.state.lock().last_used = Instant::now();
        }
        let new = table.get_or_create("Sale", "new").unwrap();
        assert_eq!(new.state.lock().baseline_time, Instant::now());
        assert!(table.snapshot().iter().all(|import| import.cluster != "shop-7"));
    }
}
