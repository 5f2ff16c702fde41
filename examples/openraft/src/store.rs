//! The public service. Only the leader serves it, so callers need no target and no redirects.

use nebula::prelude::*;
use openraft::ReadPolicy;

use crate::{Put, Replica};

/// Keeps a batch of 300 entries, openraft's maximum, far below nebula's `max_body`.
const MAX_ENTRY_BYTES: usize = 4096;

#[derive(Debug, thiserror::Error, serde::Serialize, serde::Deserialize)]
pub enum StoreError {
    #[error("key and value must be at most {MAX_ENTRY_BYTES} bytes together")]
    TooLarge,
    /// For example, the leader was deposed. A write may still be committed.
    #[error("cannot reach consensus: {0}")]
    Unavailable(String),
}

/// `wait_for_provider` makes a call wait for the end of an election.
#[service(global, wait_for_provider)]
pub trait Store {
    /// Not `idempotent`, because a retry could overwrite another client's later write.
    #[api]
    async fn put(&self, key: String, value: String) -> Result<(), StoreError>;

    #[api(idempotent)]
    async fn get(&self, key: String) -> Result<Option<String>, StoreError>;
}

impl Store for Replica {
    async fn put(&self, key: String, value: String) -> Result<(), StoreError> {
        if key.len() + value.len() > MAX_ENTRY_BYTES {
            return Err(StoreError::TooLarge);
        }
        self.raft.client_write(Put { key, value }).await.map_err(unavailable)?;
        Ok(())
    }

    async fn get(&self, key: String) -> Result<Option<String>, StoreError> {
        // Routing does not fence: a deposed leader gets calls until it learns of its successor.
        self.raft.ensure_linearizable(ReadPolicy::ReadIndex).await.map_err(unavailable)?;
        Ok(self.machine.get(&key))
    }
}

fn unavailable(error: impl ToString) -> StoreError {
    StoreError::Unavailable(error.to_string())
}
