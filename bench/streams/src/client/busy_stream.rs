use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use harness::Failure;
use tokio::task::JoinHandle;

use crate::candidates::{Items, Peer, ReadItems};

/// An endless stream that a task reads at full speed until this value is dropped.
#[derive(Debug)]
pub(super) struct BusyStream {
    bytes: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl BusyStream {
    /// Opens a stream of items of this size.
    pub(super) async fn open(peer: &impl Peer, size: u64) -> Result<Self, Failure> {
        let mut reader = peer.download(Items { size, count: u64::MAX }).await?;
        let bytes = Arc::<AtomicU64>::default();
        let counter = bytes.clone();
        let task = tokio::spawn(async move {
            let mut sum = 0;
            while let Ok(bytes @ 1..) = reader.read().await {
                sum += bytes as u64;
                // This task is the only writer, and a store is cheaper than an atomic add.
                counter.store(sum, Relaxed);
            }
        });
        Ok(Self { bytes, task })
    }

    /// The number of bytes that were read so far.
    pub(super) fn bytes(&self) -> Result<u64, Failure> {
        match self.task.is_finished() {
            true => Err("the endless stream closed unexpectedly".into()),
            false => Ok(self.bytes.load(Relaxed)),
        }
    }
}

impl Drop for BusyStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}
