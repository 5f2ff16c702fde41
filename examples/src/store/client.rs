//! Majority reads and writes. Each key is a multi-writer ABD register, as in [`kv`](crate::kv).

use nebula::prelude::*;

use super::{Entries, StoreReadsClient, StoreWritesClient, Versioned, WRITE_TIMEOUT, newest};

/// A result, and the majority that it rests on.
#[derive(Clone, Debug)]
pub struct Acknowledged<T> {
    pub value: T,
    pub nodes: Vec<String>,
    /// The number of declared replicas.
    pub total: usize,
}

impl<T> Acknowledged<T> {
    fn new<V, E>(value: T, votes: &Votes<V, E>) -> Self {
        let nodes = votes.successes().iter().map(|reply| reply.node.name.to_string()).collect();
        Self { value, nodes, total: votes.total() }
    }
}

/// The client of the store. Its node needs no topology, because it uses that of the replicas.
#[derive(Clone)]
pub struct Store {
    reads: StoreReadsClient,
    writes: StoreWritesClient,
}

impl Store {
    pub fn new(node: &Node) -> Self {
        Self { reads: StoreReadsClient::new(node), writes: StoreWritesClient::new(node) }
    }

    /// Returns the version of the write. After an error, the value may still have been written.
    pub async fn put(&self, key: &str, value: &str) -> nebula::Result<Acknowledged<u32>> {
        // This read also prevents any write before a majority has caught up.
        let votes = self.reads.get(key).quorum(majority()).await?;
        let stored = votes.successes().iter().filter_map(|reply| reply.value.as_ref()).max();
        let version = stored.map_or(1, |entry| entry.version + 1);
        self.write(key, Versioned { version, value: value.to_owned() }).await
    }

    pub async fn get(&self, key: &str) -> nebula::Result<Acknowledged<Option<Versioned>>> {
        let votes = self.reads.get(key).quorum(majority()).await?;
        let values = || votes.successes().iter().map(|reply| reply.value.as_ref());
        let newest = values().max().flatten();
        if let Some(entry) = newest.filter(|_| values().any(|value| value != newest)) {
            // Read repair. Otherwise a later read could miss the value that this one returns.
            self.write(key, entry.clone()).await?;
        }
        Ok(Acknowledged::new(newest.cloned(), &votes))
    }

    /// Returns all acknowledged writes. Without read repair, a write that has failed or is in
    /// flight may be in one scan and not in the next.
    pub async fn scan(&self) -> nebula::Result<Acknowledged<Entries>> {
        let votes = self.reads.entries().quorum(majority()).await?;
        Ok(Acknowledged::new(newest(votes.successes()), &votes))
    }

    async fn write(&self, key: &str, entry: Versioned) -> nebula::Result<Acknowledged<u32>> {
        let version = entry.version;
        let write = self.writes.merge(Entries::from([(key.to_owned(), entry)]));
        let votes = write.timeout(WRITE_TIMEOUT).quorum(majority()).await?;
        Ok(Acknowledged::new(version, &votes))
    }
}
