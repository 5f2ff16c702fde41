//! Locks of nebula and of etcd: [`LockClient`].

use harness::Failure;
use nebula::Node;
use nebula::lock::Lock;

use super::etcd::EtcdClient;

/// Somebody who takes locks.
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
    /// By a node.
    Nebula(Lock),
    /// By a client of etcd: its key.
    Etcd(Vec<u8>),
}

impl LockClient {
    /// Takes a lock, when it is its turn.
    ///
    /// # Errors
    /// The servers do not grant it.
    pub async fn take(&self, name: &str) -> Result<HeldLock, Failure> {
        Ok(match self {
            Self::Nebula(node) => HeldLock::Nebula(node.lock(name).await?),
            Self::Etcd(client) => HeldLock::Etcd(client.take(name).await?),
        })
    }

    /// Takes a lock that is free, as soon as the servers can grant it.
    ///
    /// # Errors
    /// The servers do not grant it.
    pub async fn take_free(&self, name: &str) -> Result<HeldLock, Failure> {
        match self {
            Self::Nebula(_) => self.take(name).await,
            Self::Etcd(client) => Ok(HeldLock::Etcd(client.take_free(name).await)),
        }
    }

    /// Gives a lock back, and returns when the servers know.
    ///
    /// # Errors
    /// The servers do not answer.
    pub async fn release(&self, lock: HeldLock) -> Result<(), Failure> {
        match (self, lock) {
            (Self::Etcd(client), HeldLock::Etcd(key)) => client.release(key).await?,
            (_, HeldLock::Nebula(lock)) => lock.release().await,
            (Self::Nebula(_), HeldLock::Etcd(_)) => return Err("a lock of etcd".into()),
        }
        Ok(())
    }
}
