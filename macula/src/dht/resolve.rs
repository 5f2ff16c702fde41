//! Runs lookups in the caller's task, and caches their results.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt};
use nebula_util::discard::Discard as _;
use nebula_util::sync::{Mutex, MutexGuard};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout, timeout_at};

use super::logic::cache::Cache;
use super::logic::lookup::{Lookup, Outcome};
use super::logic::message::{MAX_PROVIDERS, Reply, Request, is_valid_key};
use super::logic::placement::{Placement, preference};
use super::service::placement;
use super::{Dht, DhtError, Provider, Providers};
use crate::directory::View;
use crate::identity::NodeId;

const CACHE_TTL: Duration = Duration::from_secs(10);
/// The timeout of each of the up to three rounds of a lookup.
const ROUND_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a lookup waits for a node that is starting to learn the participants.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The same if it can find a provider without the members whose records are missing, and which may
/// have died while they joined.
const RECORDS_TIMEOUT: Duration = Duration::from_millis(200);
/// Maximum number of requests in flight for all lookups that query several publishers.
const MAX_FANOUT_REQUESTS: usize = 1024;

pub(super) struct Resolver {
    snapshot: Mutex<Snapshot>,
    fanout: Semaphore,
}

/// The view of the latest lookup, and the answers whose providers are in that view.
#[derive(Default)]
struct Snapshot {
    view: Arc<View>,
    placement: Arc<Placement>,
    cache: Cache<Providers>,
    /// The node has had a complete view, so it is no longer starting.
    has_started: bool,
}

impl Resolver {
    pub(super) fn new() -> Self {
        Self { snapshot: Mutex::default(), fanout: Semaphore::new(MAX_FANOUT_REQUESTS) }
    }

    pub(super) fn invalidate(&self, key: &str) {
        self.snapshot.lock().cache.remove(key);
    }
}

impl Dht {
    pub(super) fn cached(&self, key: &str) -> Option<Providers> {
        self.snapshot().cache.get(key, Instant::now()).cloned()
    }

    pub(super) async fn resolve(&self, key: &str) -> Result<Providers, DhtError> {
        if !is_valid_key(key) {
            return Err(DhtError::KeyLength(key.len()));
        } else if self.mesh.has_stopped() {
            return Err(DhtError::NodeStopped);
        } else if self.mesh.has_leaf_role() {
            return Err(DhtError::Leaf);
        }
        if !self.snapshot().has_started {
            let deadline = Instant::now() + JOIN_TIMEOUT;
            if timeout(RECORDS_TIMEOUT, self.until_started()).await.is_err()
                && self.mesh.has_joined()
                && let Ok(providers) = Box::pin(self.resolve_in_view(key)).await
            {
                return Ok(providers);
            }
            timeout_at(deadline, self.until_started()).await.discard("the answer is then partial");
        }
        self.resolve_in_view(key).await
    }

    async fn resolve_in_view(&self, key: &str) -> Result<Providers, DhtError> {
        let (view, placement) = {
            let snapshot = self.snapshot();
            (snapshot.view.clone(), snapshot.placement.clone())
        };
        let knows_cluster = self.knows_cluster(&view);
        let started_at = Instant::now();
        let mut outcome = self.query(key, &placement).await;
        let ttl = outcome.records.values().map(|value| value.ttl).fold(CACHE_TTL, Duration::min);
        let doubt = match outcome.unknown.take() {
            Some((node, reason)) => Some(format!("{}: {reason}", self.name_of(&node))),
            None => (!knows_cluster).then(|| "this node does not know all members yet".into()),
        };
        let providers = self.to_providers(key, &view, outcome, doubt.is_some());

        let mut snapshot = self.snapshot();
        let is_current = snapshot.placement.epoch() == placement.epoch();
        if is_current && doubt.is_none() && !providers.is_empty() {
            snapshot.cache.insert(key, providers.clone(), providers.len(), started_at + ttl);
        } else {
            snapshot.cache.remove(key);
        }
        match doubt {
            Some(reason) if providers.is_empty() => Err(DhtError::Unavailable(reason)),
            _ => Ok(providers),
        }
    }

    async fn query(&self, key: &str, placement: &Placement) -> Outcome {
        let me = self.state.me;
        let mut lookup = Lookup::new(me, key, placement);
        while let Some((request, nodes)) = lookup.next_round(|node| self.mesh.peer(node).suspect) {
            let deadline = Instant::now() + ROUND_TIMEOUT;
            let request = &request;
            if let [node] = nodes[..] {
                // An owner that is skipped is still queried as a publisher, if the lookup needs it.
                let is_skipped = matches!(request, Request::Find { .. })
                    && self.needs_dial(&node)
                    && !Box::pin(self.race_dial(node, key, placement)).await;
                if !is_skipped {
                    lookup.on_reply(node, self.send(node, request, deadline).await);
                }
                continue;
            }
            let send = |node| async move {
                match timeout_at(deadline, self.state.resolver.fanout.acquire()).await {
                    Ok(_permit) => (node, self.send(node, request, deadline).await),
                    Err(_) => (node, Err("too many lookups are in flight".into())),
                }
            };
            let mut replies = stream::iter(nodes).map(send).buffer_unordered(MAX_FANOUT_REQUESTS);
            while let Some((node, reply)) = replies.next().await {
                lookup.on_reply(node, reply);
            }
        }
        // A node reads its own writes without a flush.
        if placement.incarnation(&me).is_some() {
            let own = self.state.participant.lock().publisher.get(key).cloned();
            lookup.on_reply(me, Ok(Reply::Own(own)));
        }
        lookup.finish()
    }

    fn needs_dial(&self, node: &NodeId) -> bool {
        *node != self.state.me && !self.mesh.peer(node).connected
    }

    /// Returns whether `owner` connects promptly, and before the next owner answers. Without a
    /// connection, no ping shows that it has crashed. A slow dial continues in the background.
    async fn race_dial(&self, owner: NodeId, key: &str, placement: &Placement) -> bool {
        let rivals = Vec::from_iter(placement.owners(key).skip_while(|other| *other != owner));
        let max_wait = (2 * self.mesh.dial_head_start()).min(ROUND_TIMEOUT);
        let race = self.mesh.first_to_answer(&rivals, max_wait);
        timeout(max_wait, race).await == Ok(Some(owner))
    }

    fn to_providers(&self, key: &str, view: &View, found: Outcome, is_partial: bool) -> Providers {
        let mut list = Vec::from_iter(found.records.into_iter().filter_map(|(node, value)| {
            let name = view.node(&node)?.record.as_ref()?.name.clone();
            Some(Provider { node, name, metadata: value.metadata })
        }));
        list.sort_by_cached_key(|provider| preference(self.state.me, key, provider.node));
        let is_truncated = found.is_truncated || list.len() > MAX_PROVIDERS;
        list.truncate(MAX_PROVIDERS);
        Providers { list: list.into(), is_truncated, is_partial }
    }

    /// Brings the snapshot up to date, which spares a node that only looks up keys a task.
    fn snapshot(&self) -> MutexGuard<'_, Snapshot> {
        let mut snapshot = self.state.resolver.snapshot.lock();
        if !self.mesh.with_view(|view| Arc::ptr_eq(view, &snapshot.view)) {
            snapshot.view = self.mesh.view();
            let current = placement(&snapshot.view);
            let earlier = std::mem::replace(&mut snapshot.placement, current.clone());
            if current.epoch() != earlier.epoch() {
                let is_alive = |provider: &Provider| current.retains(&earlier, &provider.node);
                snapshot.cache.retain(|providers| providers.iter().all(is_alive));
            }
        }
        snapshot
    }

    /// Whether the view shows all participants.
    fn knows_cluster(&self, view: &View) -> bool {
        let has_joined = self.mesh.has_joined() && !self.mesh.is_standalone();
        has_joined && self.mesh.is_synced(view) && !view.nodes().is_empty()
    }

    async fn until_started(&self) {
        let mut views = self.mesh.watch_view();
        let mut joining = self.mesh.joining();
        while !self.knows_cluster(&self.mesh.view()) && !self.mesh.is_standalone() {
            // The mesh holds both senders.
            tokio::select! {
                _ = views.changed() => {}
                _ = joining.changed() => {}
            }
        }
        self.snapshot().has_started = true;
    }
}
