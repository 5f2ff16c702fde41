//! Passes events from one cluster to another.
//!
//! A bridge serves a stream for each exported name. Of the bridges of a cluster that import it, the one that has
//! been able to for the longest time reads one such stream from each cluster, and publishes the events. It counts the
//! gaps in their numbers, so that subscriptions learn what was lost on the way.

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
use crate::state::{BridgeState, listed_only};

/// The beginning of the name of the service with the stream of an exported event.
const FEED: &str = "nebula.events.";
/// The beginning of the name of the service that a bridge lists while it can read an import.
const READER: &str = "nebula.imports.";
/// The most events that wait for one foreign bridge.
const BUFFER: usize = 65_536;
/// The most publishers whose numbers a reader remembers, and the most readers that are kept for clusters out of reach.
const REMEMBERED: usize = 4096;
/// The pause before a stream that has ended is opened again, and the time to learn of other readers.
const PAUSE: Duration = Duration::from_secs(1);

#[service(global, name = "nebula.events")]
trait EventFeed {
    /// The events that the nodes of the cluster publish from now on.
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
        let usage = |caller| bridge.with_cluster_of(caller, |from| bridge.usages.of(from, now));
        let usage = cx.caller().and_then(|caller| usage(caller.id));
        let usage = usage.ok_or("the caller is not known as a bridge")?;
        let permit = usage.admit(0, now).map_err(|_| "the quota of the cluster is used up")?;
        let events = self.events.subscribe(BUFFER).await.map_err(|error| error.to_string())?;
        let all = stream::unfold(
            (events, usage, permit),
            move |(mut events, usage, permit)| async move {
                loop {
                    // The reader counts missed events by their numbers.
                    let Ok(event) = events.next().await? else { continue };
                    let publisher = bridge.inner.mesh().record(&Received::publisher(&event).id);
                    // What a bridge publishes is an import.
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
        bridge.outer.serve(feed.name(format!("{FEED}{name}"))).await.map_err(BridgeError::node)?;
    }
    Ok(())
}

/// The name of the event, if this is the service of its stream.
pub(crate) fn event_name<'v>(service: &'v str, _cluster: &str) -> Option<&'v str> {
    service.strip_prefix(FEED)
}

/// The number of the next event of each publisher, by its run.
type NextNumbers = Arc<Mutex<BTreeMap<u64, u64>>>;

/// The imported events of a bridge.
#[derive(Default)]
pub(crate) struct EventImports {
    /// The entries of the list that this bridge can read.
    readable: BTreeSet<String>,
    /// By event and cluster.
    readers: BTreeMap<(String, String), Reader>,
}

#[derive(Default)]
struct Reader {
    numbers: NextNumbers,
    /// The foreign bridge, and the task that reads from it.
    task: Option<(NodeId, AbortOnDropHandle<()>)>,
}

impl EventImports {
    /// Reads from these streams, unless another bridge does.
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
            mesh.remove_service(&format!("{READER}{entry}"));
        }
        // An entry for which the record has no room is tried again at the next update.
        let is_listed = |entry: &String| {
            let list = || mesh.serve(listed_only(format!("{READER}{entry}"), []));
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
                // What the other bridge reads is not missed.
                None => drop(self.readers.remove(&key)),
            }
        }
        let is_full = self.readers.len() > wanted.len() + REMEMBERED;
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

/// The bridge of this cluster that reads the events of an entry.
fn reader_of(bridge: &BridgeState, entry: &str) -> Option<NodeId> {
    let (view, name) = (bridge.inner.mesh().view(), format!("{READER}{entry}"));
    let able = serving(&view).filter_map(|record| {
        let service = record.services.iter().find(|service| service.name == name)?;
        Some((service.started, record.node))
    });
    able.min().map(|(_, node)| node)
}

/// Publishes the events of a foreign bridge until the task is aborted.
async fn read(
    bridge: Arc<BridgeState>,
    entry: String,
    name: String,
    from: NodeId,
    numbers: NextNumbers,
) {
    let mut numbers = numbers.lock().await;
    loop {
        // Another bridge may have listed the entry at the same moment.
        bridge.inner.cluster().refresh(PAUSE).await;
        if reader_of(&bridge, &entry) == Some(bridge.inner.id())
            && let Err(error) = read_stream(&bridge, &name, from, &mut numbers).await
        {
            bridge.note_missing(&entry, &format!("its events cannot be read: {error}"));
        }
        sleep(PAUSE).await;
    }
}

async fn read_stream(
    bridge: &BridgeState,
    name: &str,
    from: NodeId,
    numbers: &mut BTreeMap<u64, u64>,
) -> Result<(), String> {
    let here = OpaqueEvents::new(&bridge.inner, name).map_err(|error| error.to_string())?;
    let feed = EventFeedClient::named(&bridge.outer, &format!("{FEED}{name}"));
    let feed = feed.map_err(|error| error.to_string())?;
    let mut events = feed.follow().to(from).await.map_err(|error| error.to_string())?;
    let usage = bridge.with_cluster_of(from, |cluster| bridge.usages.of(cluster, Instant::now()));
    let usage = usage.ok_or("the other bridge has left")?;
    // If the stream fails, the next one is opened from a bridge that is there.
    while let Some(Ok(event)) = events.next().await {
        usage.pace(event.size()).await;
        if numbers.len() >= REMEMBERED && !numbers.contains_key(&event.run) {
            numbers.pop_first();
        }
        let (number, next) = (event.number, numbers.entry(event.run).or_insert(event.number));
        let Some(missed) = number.checked_sub(*next) else { continue };
        if missed > 0 {
            here.report_missed(missed);
        }
        // The task may be aborted while it publishes: the event then counts as missed.
        *next = number;
        if here.publish(event).await.is_ok() {
            *next = number.saturating_add(1);
        }
    }
    Ok(())
}
