//! A sharded, linearizable key-value store with three replicas per key.
//!
//! Each key is a multi-writer ABD register (Attiya, Bar-Noy and Dolev): an operation first reads a
//! majority, and then writes to a majority. Hinted handoff brings the third replica up to date.
//!
//! Limits: the list of nodes is fixed, and no replica may lose its table, although tables and hints
//! are in memory here. A replica that returns empty can make a read miss an acknowledged write;
//! [`store`](crate::store) syncs to disk, catches up and can be resized. A lost hint costs
//! redundancy, but not consistency.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use futures_util::{StreamExt, stream};
use nebula::call::{Configured, Threshold, scatter_each};
use nebula::prelude::*;
use serde::{Deserialize, Serialize};

const REPLICAS: usize = 3;
const MAX_HINTS: usize = 100_000;
const CONCURRENT_HINTS: usize = 16;

/// Ordered by version. The value breaks a tie between concurrent writers.
#[derive(Clone, Debug, Default, Deserialize, Eq, Ord, PartialEq, PartialOrd, Serialize)]
pub struct Versioned {
    pub version: u64,
    pub value: Option<String>,
}

#[service(global, timeout = "2s")]
pub trait Replica {
    #[api(idempotent)]
    async fn read(&self, key: &str) -> Versioned;
    /// Ignores an older version, so writes may be repeated and reordered.
    #[api(idempotent)]
    async fn write(&self, key: &str, new: Versioned);
}

#[derive(Default)]
pub struct Table(Mutex<BTreeMap<String, Versioned>>);

impl Replica for Table {
    async fn read(&self, key: &str) -> Versioned {
        self.0.lock().unwrap().get(key).cloned().unwrap_or_default()
    }

    async fn write(&self, key: &str, new: Versioned) {
        keep_newer(self.0.lock().unwrap().entry(key.to_owned()).or_default(), new);
    }
}

fn keep_newer(stored: &mut Versioned, new: Versioned) {
    if new > *stored {
        *stored = new;
    }
}

/// The writes that replicas may have missed, by node name and key.
type Hints = BTreeMap<(String, String), Versioned>;

/// The client of the store. Any number of them can run, on any node.
pub struct Store<Q> {
    client: ReplicaClient,
    nodes: Vec<String>,
    quorum: Q,
    hints: Arc<Mutex<Hints>>,
}

impl<Q: Threshold<Configured>> Store<Q> {
    /// All clients must have the same `nodes`. The store is linearizable if no table is lost and
    /// any two quorums overlap, as with `majority()`.
    pub fn new(node: &Node, nodes: &[&str], quorum: Q) -> Self {
        let nodes = nodes.iter().map(|name| name.to_string()).collect();
        Self { client: ReplicaClient::new(node), nodes, quorum, hints: Arc::default() }
    }

    /// Rendezvous hashing over the nodes that should exist, whether or not they are up.
    pub fn replicas(&self, key: &str) -> Vec<&str> {
        let mut names = Vec::from_iter(self.nodes.iter().map(String::as_str));
        names.sort_by_cached_key(|name| {
            *blake3::hash(format!("{name} {key}").as_bytes()).as_bytes()
        });
        names.truncate(REPLICAS);
        names
    }

    pub async fn get(&self, key: &str) -> nebula::Result<Option<String>> {
        let (newest, is_unanimous) = self.read(key).await?;
        if !is_unanimous {
            // Read repair. Otherwise a later read could miss the value that this one returns.
            self.write(key, newest.clone()).await?;
        }
        Ok(newest.value)
    }

    /// After an error, the value may still have been written.
    pub async fn put(&self, key: &str, value: &str) -> nebula::Result<()> {
        let (newest, _) = self.read(key).await?;
        self.write(key, Versioned { version: newest.version + 1, value: Some(value.into()) }).await
    }

    /// Returns the newest value of a quorum, and whether the whole quorum has it.
    async fn read(&self, key: &str) -> nebula::Result<(Versioned, bool)> {
        let read = self.client.read(key).among(self.replicas(key));
        let votes = read.quorum(self.quorum).hedge().await?;
        let values = || votes.successes().iter().map(|reply| &reply.value);
        Ok((values().max().cloned().unwrap_or_default(), values().min() == values().max()))
    }

    async fn write(&self, key: &str, new: Versioned) -> nebula::Result<()> {
        let write = self.client.write(key, new.clone()).among(self.replicas(key));
        let votes = write.quorum(self.quorum).await?;

        // A replica gets a hint if it is absent or has failed, or if it fails later.
        let mut others = stream::iter(votes.failures().to_vec()).chain(votes.stragglers());
        let hints = Arc::clone(&self.hints);
        let key = key.to_owned();
        tokio::spawn(async move {
            while let Some(Entry { node, result, .. }) = others.next().await {
                let mut hints = hints.lock().unwrap();
                if result.is_err() && hints.len() < MAX_HINTS {
                    let hint = hints.entry((node.name.to_string(), key.clone())).or_default();
                    keep_newer(hint, new.clone());
                }
            }
        });
        Ok(())
    }

    /// Delivers the hints for the replicas that are back, and returns their number. Call it
    /// periodically.
    pub async fn hand_off(&self) -> usize {
        let hints = self.hints.lock().unwrap().clone();
        let mut results = scatter_each(hints, CONCURRENT_HINTS, |((node, key), value)| {
            self.client.write(key, value.clone()).among([node]).no_wait()
        });
        let mut delivered = 0;
        while let Some(((place, value), result)) = results.next().await {
            let mut hints = self.hints.lock().unwrap();
            // A newer hint may have arrived meanwhile.
            if result.is_ok() && hints.get(&place) == Some(&value) {
                hints.remove(&place);
                delivered += 1;
            }
        }
        delivered
    }
}
