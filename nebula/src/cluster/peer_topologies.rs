//! Fetches the topologies of other nodes, whose records contain only a hash.
//!
//! A node with a topology serves the unlisted method `nebula.topology/get`. Each topology is fetched
//! once, by a task that all calls share, and is checked against its hash.
//!
//! `PeerTopologies::get` never waits. It returns what is known, and starts a fetch if one is due.
//! When the fetch ends, the cluster's revision changes, so that callers look again. There is no
//! retry timer: a failed fetch is repeated by the first `get` after its `retry_at`.

use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use macula::Mesh;
use macula::identity::NodeId;
use macula::rpc::admission::Gate;
use macula::rpc::{self, Handler, HandlerFuture};
use nebula_util::collect::CollectMap as _;
use nebula_util::fnv::method_id;
use nebula_util::sync::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::Instant;

use super::{Topology, TopologyHash};
use crate::contract::payload::reflection::empty_request;

const SERVICE: &str = "nebula.topology";
const METHOD: &str = "get";
/// The signature key, which identifies the format of the reply.
const SIGNATURE_KEY: [u8; 8] = *b"lines-v1";
const FETCH_TIMEOUT: Duration = Duration::from_secs(4);
/// Several nodes are asked concurrently, because some may be dead.
const CONCURRENT_REQUESTS: usize = 8;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Beyond this number of topologies, those that no live node has are forgotten.
const EVICTION_THRESHOLD: usize = 16;
/// The admission limits of the method that serves this node's topology.
const MAX_CONCURRENT_CALLS: usize = 64;
const MAX_QUEUED_CALLS: usize = 1024;

/// What this node knows of a topology.
#[derive(Clone, Debug)]
pub(crate) enum PeerTopology {
    Known(Arc<Topology>),
    /// No node has sent it since this time, when it was first requested.
    Pending(Instant),
}

#[derive(Debug)]
struct Fetch {
    state: PeerTopology,
    /// When the next fetch may start. `None` while a fetch runs, and after one has succeeded.
    retry_at: Option<Instant>,
}

#[derive(Debug)]
pub(crate) struct PeerTopologies {
    fetches: Arc<Mutex<BTreeMap<TopologyHash, Fetch>>>,
    /// Incremented when a fetch ends.
    revision: watch::Sender<u64>,
}

impl PeerTopologies {
    pub(super) fn new(revision: watch::Sender<u64>) -> Self {
        Self { fetches: Arc::default(), revision }
    }

    /// Looks up a topology, and starts to fetch it from its `holders` if that is due.
    pub(crate) fn get(
        &self,
        mesh: &Mesh,
        runtime: &Handle,
        hash: TopologyHash,
        holders: Vec<NodeId>,
    ) -> PeerTopology {
        let now = Instant::now();
        let mut fetches = self.fetches.lock();

        if fetches.len() >= EVICTION_THRESHOLD && !fetches.contains_key(&hash) {
            let view = mesh.view();
            let used = view.nodes().iter().filter_map(|node| node.record.as_ref()?.topology);
            let used = used.filter_map(|id| fetches.remove_entry(&TopologyHash::from_bytes(id)));
            *fetches = used.collect_map();
        }

        let new = Fetch { state: PeerTopology::Pending(now), retry_at: Some(now) };
        let entry = fetches.entry(hash).or_insert(new);
        if entry.retry_at.is_some_and(|retry_at| retry_at <= now) {
            entry.retry_at = None;
            let fetches = Arc::clone(&self.fetches);
            let revision = self.revision.clone();
            let task = fetch(mesh.clone(), hash, holders, entry.state.clone()).map(move |fetch| {
                fetches.lock().insert(hash, fetch);
                revision.send_modify(|revision| *revision += 1);
            });
            runtime.spawn(task.boxed());
        }

        entry.state.clone()
    }
}

/// Asks the `holders` until one sends a topology with this hash. If none does, the entry keeps its
/// previous `state`.
async fn fetch(
    mesh: Mesh,
    hash: TopologyHash,
    mut holders: Vec<NodeId>,
    state: PeerTopology,
) -> Fetch {
    // Responsive, connected nodes first.
    holders.sort_by_cached_key(|node| {
        let peer = mesh.peer(node);
        (peer.suspect, !peer.connected)
    });

    let deadline = Instant::now() + FETCH_TIMEOUT;
    let method = method_id(SERVICE, METHOD);
    let request_from = |node| mesh.call_to(node, empty_request(method, SIGNATURE_KEY, deadline));

    let mut responses =
        stream::iter(holders).map(request_from).buffer_unordered(CONCURRENT_REQUESTS);
    while let Some(response) = responses.next().await {
        match response.result {
            Ok(body) => {
                let topology = str::from_utf8(&body).ok().map(Topology::from_lines);
                if let Some(Ok(topology)) = topology
                    && topology.hash() == hash
                {
                    return Fetch { state: PeerTopology::Known(topology.into()), retry_at: None };
                }
            }
            Err(error) => tracing::debug!(
                target: "nebula::cluster::live",
                %hash,
                %error,
                "cannot fetch a topology"
            ),
        }
    }

    Fetch { state, retry_at: Some(Instant::now() + RETRY_INTERVAL) }
}

/// Creates the service that replies with `lines`, the node's current topology.
pub(super) fn service(lines: impl Fn() -> Bytes + Send + Sync + 'static) -> rpc::Service {
    let gate = Gate::new(MAX_CONCURRENT_CALLS, MAX_QUEUED_CALLS);
    let method = rpc::Method::new(METHOD, method_id(SERVICE, METHOD), SIGNATURE_KEY, gate);
    rpc::Service::new(SERVICE, [method], Arc::new(TopologyHandler(lines))).advertised(false)
}

struct TopologyHandler<F>(F);

impl<F: Fn() -> Bytes + Send + Sync + 'static> Handler for TopologyHandler<F> {
    fn handle(&self, _: rpc::Incoming) -> HandlerFuture {
        Box::pin(ready(Ok(self.0().into())))
    }

    fn is_internal(&self) -> bool {
        true
    }

    /// A leaf counts majorities too, and already sees names and tags in the directory.
    fn is_open_to_leaves(&self) -> bool {
        true
    }
}
