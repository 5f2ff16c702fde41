//! A one-hop distributed hash table (DHT) of provider records: which members have this key?
//!
//! # Guarantee
//! A lookup reports that a key has no provider only if that is established for every publisher in
//! the local view. Otherwise it fails with [`DhtError::Unavailable`]. The table is eventually
//! consistent, and each side of a partition has the records of its own members.
//!
//! # Protocol
//! A member becomes a *participant* with its first publication. Each key has two *owners* among the
//! participants, by rendezvous hashing. A publisher is the authority for its records: it sends them
//! to their owners, renews them with one message per participant, and moves them when the
//! participants change. A lookup queries one owner, and then any publisher that has not yet brought
//! that owner up to date.
//!
//! # Limits
//! A node holds at most 131,072 publications, and a lookup returns at most 64 providers. Each
//! participant keeps a connection to every other one.

// `replicate.rs` drives the `Publisher` of `logic/`, `resolve.rs` drives a `Lookup`, and
// `service.rs` carries the requests of both.

mod error;
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;
mod logic;
mod record;
mod replicate;
mod resolve;
mod service;
#[cfg(test)]
mod tests;

use std::fmt;
use std::future::poll_fn;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use nebula_util::sync::Mutex;
use tokio::runtime::Handle;

pub use self::error::DhtError;
use self::logic::Participant;
pub use self::record::{Provider, Providers, Record};
use self::replicate::Replicator;
use self::resolve::Resolver;
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::mesh::components::MeshInner;

const RESERVED_PREFIX: &str = "nebula.";

/// A node's handle to the distributed hash table. It is cheap to clone.
///
/// ```
/// # async fn example(mesh: macula::Mesh) -> Result<(), macula::dht::DhtError> {
/// let dht = mesh.dht();
/// let publication = dht.publish("file/report.pdf")?;
/// dht.flush().await?;
/// for provider in &dht.lookup("file/report.pdf").await? {
///     println!("{} has the file", provider.name);
/// }
/// drop(publication);
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Dht {
    mesh: Mesh,
    state: Arc<DhtState>,
}

/// The state that a node's handles share. It does not hold the mesh, which holds it.
struct DhtState {
    me: NodeId,
    runtime: Handle,
    participant: Mutex<Participant>,
    replicator: Replicator,
    resolver: Resolver,
}

/// Plugs the DHT into a node that is starting.
pub(crate) fn install(node: &MeshInner) {
    let me = node.core.local.me().id;
    node.dht.get_or_init(|| {
        Arc::new(DhtState {
            me,
            runtime: Handle::current(),
            participant: Mutex::new(Participant::new(me)),
            replicator: Replicator::default(),
            resolver: Resolver::new(),
        })
    });
}

impl Mesh {
    /// Returns a handle to the distributed hash table, which costs nothing until it is used.
    pub fn dht(&self) -> Dht {
        let state = self.0.dht.get().and_then(|state| Arc::clone(state).downcast().ok());
        Dht { mesh: self.clone(), state: state.expect("startup installs the DHT") }
    }

    fn has_stopped(&self) -> bool {
        self.0.core.local.tasks.is_stopped()
    }

    fn has_leaf_role(&self) -> bool {
        let policy = self.0.core.local.trust.policy.load();
        self.is_via_hub() || policy.certs.as_ref().is_some_and(|certs| certs.certificate.is_leaf())
    }
}

impl DhtState {
    fn on_local_change(&self, key: &str) {
        self.resolver.invalidate(key);
        self.replicator.wake();
    }
}

impl Dht {
    /// Publishes this node as a provider of a key, until the returned handle is dropped.
    ///
    /// The record is replicated in the background, in batches; [`flush`](Self::flush) waits for
    /// that. From its first publication until it stops, the node stores a share of the table. If
    /// it holds several publications of one key, the newest applies.
    ///
    /// # Errors
    ///
    /// The [`Record`] exceeds a limit, or the node holds 131,072 publications, is hidden, or is
    /// shutting down.
    pub fn publish(&self, record: impl Into<Record>) -> Result<Publication, DhtError> {
        let record = record.into();
        if record.key.starts_with(RESERVED_PREFIX) {
            return Err(DhtError::ReservedKey);
        }
        record.check()?;
        self.publisher()?(record)
    }

    /// Returns a function that publishes valid records, also under reserved keys. It does not keep
    /// the node alive.
    pub(crate) fn publisher(
        &self,
    ) -> Result<impl Fn(Record) -> Result<Publication, DhtError> + use<>, DhtError> {
        self.participate()?;
        let state = self.state.clone();
        Ok(move |Record { key, value }| {
            let handle = state.participant.lock().publisher.insert(&key, value);
            let handle = handle.ok_or(DhtError::TooManyRecords)?;
            state.on_local_change(&key);
            Ok(Publication { state: state.clone(), key, handle })
        })
    }

    /// Waits until this node's earlier publications and removals are replicated, so that a
    /// [fresh lookup](Self::lookup_fresh) reflects them. A hidden or unresponsive node may take
    /// seconds longer to learn of this node's first publication.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`DhtError::NotReplicated`] if a node has neither acknowledged the changes nor been declared
    /// dead within 30 s, and [`DhtError::NodeStopped`].
    pub async fn flush(&self) -> Result<(), DhtError> {
        self.in_runtime(Box::pin(self.until_replicated())).await
    }

    /// Returns the providers of a key, from the cache if possible.
    ///
    /// An answer is cached for 10 s, or until one of its records expires or one of its providers
    /// leaves. Empty answers, and those for which a node failed to reply, are not cached. The cache
    /// holds up to 20,000 records.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// As for [`lookup_fresh`](Self::lookup_fresh).
    pub async fn lookup(&self, key: &str) -> Result<Providers, DhtError> {
        match self.cached(key) {
            Some(providers) => Ok(providers),
            None => self.lookup_fresh(key).await,
        }
    }

    /// Like [`lookup`](Self::lookup), but bypasses and refreshes the cache. This usually takes one
    /// request, and at most 8 s.
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// [`DhtError::Unavailable`] if no provider was found but one may exist. Also fails if the key
    /// is invalid, or if this node is a leaf or has stopped.
    pub async fn lookup_fresh(&self, key: &str) -> Result<Providers, DhtError> {
        self.in_runtime(Box::pin(self.resolve(key))).await
    }

    /// Provides the node's timers to a future that another executor polls.
    async fn in_runtime<T>(&self, mut work: BoxFuture<'_, T>) -> T {
        poll_fn(|cx| {
            let _entered = Handle::try_current().is_err().then(|| self.state.runtime.enter());
            work.as_mut().poll(cx)
        })
        .await
    }

    fn name_of(&self, node: &NodeId) -> String {
        self.mesh.record(node).map_or_else(|| node.short(), |record| record.name.clone())
    }
}

impl fmt::Debug for Dht {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Dht").field(&self.mesh).finish()
    }
}

/// Keeps a record [published](Dht::publish), and removes it when dropped. It has no task or timer.
#[must_use = "the record is removed when this handle is dropped"]
pub struct Publication {
    state: Arc<DhtState>,
    key: Arc<str>,
    handle: u64,
}

impl Drop for Publication {
    fn drop(&mut self) {
        self.state.participant.lock().publisher.remove(&self.key, self.handle);
        self.state.on_local_change(&self.key);
    }
}

impl fmt::Debug for Publication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Publication").field(&self.key).finish()
    }
}
