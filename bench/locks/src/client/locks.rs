//! [`LockClient`]: a common interface to nebula and etcd locks.

use harness::Failure;
use nebula::Node;
use nebula::lock::Lock;

use super::etcd::EtcdClient;

/// A client that acquires locks.
#[derive(Clone, Debug)]
pub enum LockClient {
    /// A node.
    Nebula(Node),
    /// A client of etcd.
    Etcd(EtcdClient),
}

/// A lock that is held.
#[derive(Debug)]
pub enum HeldLock {
    /// Held by a node.
    Nebula(Lock),
    /// Held by an etcd client, with the lock's etcd key.
    Etcd(Vec<u8>),
}

impl LockClient {
    /// Acquires a lock, waiting in its queue if necessary.
    ///
    /// # Errors
    /// The servers do not grant the lock.
    pub async fn take(&self, name: &str) -> Result<HeldLock, Failure> {
        Ok(match self {
            Self::Nebula(node) => HeldLock::Nebula(node.lock(name).await?),
            Self::Etcd(client) => HeldLock::Etcd(client.take(name).await?),
        })
    }

    /// Acquires a free lock as soon as the servers can grant it.
    ///
    /// # Errors
    /// The servers do not grant the lock.
    pub async fn take_free(&self, name: &str) -> Result<HeldLock, Failure> {
        match self {
            Self::Nebula(_) => self.take(name).await,
            Self::Etcd(client) => Ok(HeldLock::Etcd(client.take_free(name).await)),
        }
    }

    /// Releases a lock, and waits for the servers to acknowledge the release.
    ///
    /// # Errors
    /// The servers do not respond.
    pub async fn release(&self, lock: HeldLock) -> Result<(), Failure> {
        match (self, lock) {
            (Self::Etcd(client), HeldLock::Etcd(key)) => client.release(key).await?,
            (_, HeldLock::Nebula(lock)) => lock.release().await,
            (Self::Nebula(_), HeldLock::Etcd(_)) => {
                return Err("a node cannot release an etcd lock".into());
            }
        }
        Ok(())
    }
}
