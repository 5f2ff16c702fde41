//! Forwards events between clusters.
//!
//! A bridge serves one stream per exported event name. In an importing cluster, the bridge that has
//! had access to the import the longest acts as the reader. The reader consumes one stream from
//! each exporting cluster and republishes the events. It counts gaps in the sequence numbers, so
//! that subscriptions learn how many events were lost in transit.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _, stream};
use nebula::pubsub::{OpaqueEvent, OpaqueEvents, Received};
use nebula::{Context, NodeId, Service, api, service};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::error::BridgeError;
use crate::names::{AllowList, cluster_of};
use crate::offers::{Source, serving};
use crate::state::{BridgeState, marker_service};

/// Name prefix of the service that streams an exported event.
const FEED_PREFIX: &str = "nebula.events.";
/// Name prefix of the marker service that a bridge announces while it can read an import.
const READER_PREFIX: &str = "nebula.imports.";
/// Maximum number of events buffered for one remote bridge.
const MAX_BUFFERED_EVENTS: usize = 65_536;
/// Maximum number of publishers for which a reader tracks sequence numbers. Also limits how many
/// readers are kept for unreachable clusters.
const MAX_TRACKED: usize = 4096;
/// Delay before a closed stream is reopened, and the time allowed for discovering other readers.
const RETRY_DELAY: Duration = Duration::from_secs(1);

#[service(global, name = "nebula.events")]
trait EventFeed {
    /// Streams the events that the cluster's nodes publish from now on.
    #[api(idempotent)]
    async fn follow(&self, cx: &Context) -> Result<impl Stream<Item = OpaqueEvent>, String>;
}

struct ExportedEvents {
    bridge: Arc<BridgeState>,
    events: OpaqueEvents,
}

impl EventFeed for ExportedEvents {
    async fn follow(&self, cx: &Context) -> Result<impl Stream<Item = OpaqueEvent>, String> {
        let (bridge, now) = (&self.bridge, Instant::now());
        let usage =
            |caller| bridge.with_cluster_of(caller, |from| bridge.usages.for_cluster(from, now));
        let usage = cx.caller().and_then(|caller| usage(caller.id));
        let usage = usage.ok_or("the caller is not a known bridge")?;
        let permit = usage.admit(0, now).map_err(|_| "cluster quota exceeded")?;
        let events =
            self.events.subscribe(MAX_BUFFERED_EVENTS).await.map_err(|error| error.to_string())?;
        let all = stream::unfold(
            (events, usage, permit),
            move |(mut events, usage, permit)| async move {
                loop {
                    // The reader detects missed events from the sequence numbers.
                    let Ok(event) = events.next().await? else { continue };
                    let publisher = bridge.inner.mesh().record(&Received::publisher(&event).id);
                    // Events that a bridge published are imports, and are not exported again.
                    if publisher.is_some_and(|record| cluster_of(&record).is_none()) {
                        usage.pace(event.size()).await;
                        return Some((OpaqueEvent::clone(&event), (events, usage, permit)));
                    }
                }
            },
        );
        Ok(all.take_until(bridge.stopping.cancelled()))
    }
}

/// Serves the streams of the exported events.
pub(crate) async fn export(bridge: &Arc<BridgeState>, list: &AllowList) -> Result<(), BridgeError> {
    for name in &list.exports {
        let events = OpaqueEvents::new(&bridge.inner, name).map_err(BridgeError::node)?;
        let feed = Service::new(ExportedEvents { bridge: Arc::clone(bridge), events });
        bridge
            .outer
            .serve(feed.name(format!("{FEED_PREFIX}{name}")))
            .await
            .map_err(BridgeError::node)?;
    }
    Ok(())
}

/// The event name, if `service` is the stream of an exported event.
pub(crate) fn event_name<'v>(service: &'v str, _cluster: &str) -> Option<&'v str> {
    service.strip_prefix(FEED_PREFIX)
}

/// The next expected sequence number of each publisher, by run id.
type NextSequenceNumbers = Arc<Mutex<BTreeMap<u64, u64>>>;

/// The imported events of a bridge.
#[derive(Default)]
pub(crate) struct EventImports {
    /// The allowlist entries that this bridge can read.
    readable: BTreeSet<String>,
    /// Keyed by event name and cluster.
    readers: BTreeMap<(String, String), Reader>,
}

#[derive(Default)]
struct Reader {
    numbers: NextSequenceNumbers,
    /// The remote bridge, and the task that reads from it.
    task: Option<(NodeId, AbortOnDropHandle<()>)>,
}

impl EventImports {
    /// Reads the streams in `sources`, unless another bridge reads them.
    pub(crate) fn update(
        &mut self,
        bridge: &Arc<BridgeState>,
        list: &AllowList,
        sources: &[Source<'_>],
    ) {
        let entry = |source: &Source<'_>| list.import_of(source.name, source.cluster);
        let readable = BTreeSet::from_iter(sources.iter().filter_map(entry).map(str::to_owned));
        let mesh = bridge.inner.mesh();
        for entry in self.readable.difference(&readable) {
            mesh.remove_service(&format!("{READER_PREFIX}{entry}"));
        }
        // An entry that does not fit into the node record is retried at the next update.
        let is_listed = |entry: &String| {
            let list = || mesh.serve(marker_service(format!("{READER_PREFIX}{entry}"), []));
            let note = |error: &_| bridge.note_missing(entry, &format!("{error}"));
            self.readable.contains(entry) || list().inspect_err(note).is_ok()
        };
        self.readable = readable.into_iter().filter(is_listed).collect();

        let reading = self.readable.iter().map(|entry| (&**entry, reader_of(bridge, entry)));
        let reading = BTreeMap::from_iter(reading);
        let mut wanted = BTreeMap::<_, (&str, Vec<NodeId>)>::new();
        for source in sources {
            let key = (source.name.to_owned(), source.cluster.to_owned());
            match entry(source).filter(|entry| reading.get(entry) == Some(&Some(mesh.id()))) {
                Some(entry) => wanted.entry(key).or_insert((entry, Vec::new())).1.push(source.node),
                // Drop the sequence numbers, so that events read by another bridge are not later
                // reported as missed.
                None => drop(self.readers.remove(&key)),
            }
        }
        let is_full = self.readers.len() > wanted.len() + MAX_TRACKED;
        self.readers.retain(|key, reader| {
            let nodes = wanted.get(key).map(|(_, nodes)| nodes);
            reader.task.take_if(|(node, _)| nodes.is_none_or(|nodes| !nodes.contains(node)));
            nodes.is_some() || !is_full
        });
        for (key, (entry, nodes)) in wanted {
            let reader = self.readers.entry(key.clone()).or_default();
            if let (None, Some(&node)) = (&reader.task, nodes.first()) {
                let numbers = Arc::clone(&reader.numbers);
                let task = read(Arc::clone(bridge), entry.to_owned(), key.0, node, numbers);
                reader.task = Some((node, AbortOnDropHandle::new(tokio::spawn(task))));
            }
        }
    }
}

/// The bridge of this cluster that reads the events for `entry`.
fn reader_of(bridge: &BridgeState, entry: &str) -> Option<NodeId> {
    let (view, name) = (bridge.inner.mesh().view(), format!("{READER_PREFIX}{entry}"));
    let able = serving(&view).filter_map(|record| {
        let service = record.services.iter().find(|service| service.name == name)?;
        Some((service.started, record.node))
    });
    able.min().map(|(_, node)| node)
}

/// Republishes the events of a remote bridge until the task is aborted.
async fn read(
    bridge: Arc<BridgeState>,
    entry: String,
    name: String,
    from: NodeId,
    numbers: NextSequenceNumbers,
) {
    let mut numbers = numbers.lock().await;
    loop {
        // Refresh the view first, since another bridge may have raced to announce the entry.
        bridge.inner.cluster().refresh(RETRY_DELAY).await;
        if reader_of(&bridge, &entry) == Some(bridge.inner.id())
            && let Err(error) = read_stream(&bridge, &name, from, &mut numbers).await
        {
            bridge.note_missing(&entry, &format!("cannot read the event stream: {error}"));
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn read_stream(
    bridge: &BridgeState,
    name: &str,
    from: NodeId,
    numbers: &mut BTreeMap<u64, u64>,
) -> Result<(), String> {
    let here = OpaqueEvents::new(&bridge.inner, name).map_err(|error| error.to_string())?;
    let feed = EventFeedClient::named(&bridge.outer, &format!("{FEED_PREFIX}{name}"));
    let feed = feed.map_err(|error| error.to_string())?;
    let mut events = feed.follow().to(from).await.map_err(|error| error.to_string())?;
    let usage =
        bridge.with_cluster_of(from, |cluster| bridge.usages.for_cluster(cluster, Instant::now()));
    let usage = usage.ok_or("the remote bridge has left")?;
    // If the stream fails, the next one is opened on a bridge that is still available.
    while let Some(Ok(event)) = events.next().await {
        usage.pace(event.size()).await;
        if numbers.len() >= MAX_TRACKED && !numbers.contains_key(&event.run) {
            numbers.pop_first();
        }
        let (number, next) = (event.number, numbers.entry(event.run).or_insert(event.number));
        let Some(missed) = number.checked_sub(*next) else { continue };
        if missed > 0 {
            here.report_missed(missed);
        }
        // If the task is aborted while publishing, the event counts as missed.
        *next = number;
        if here.publish(event).await.is_ok() {
            *next = number.saturating_add(1);
        }
    }
    Ok(())
}
