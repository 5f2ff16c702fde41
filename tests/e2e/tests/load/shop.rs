//! A service that tracks how many of its handlers are running.

use std::sync::Arc;
use std::time::Duration;

use nebula::prelude::*;
use tokio::sync::watch;
use tokio::time::sleep;

/// The per-method limits on concurrent and queued calls.
pub(crate) const MAX_CONCURRENT: usize = 8;
pub(crate) const MAX_QUEUED: usize = 16;

#[service(global)]
pub trait Shop {
    /// Returns twice the number after `wait`.
    #[api(idempotent, max_concurrent = 8, queue = 16)]
    async fn read(&self, call: u64, wait: Duration) -> u64;
    /// Like `read`, but not idempotent.
    #[api(max_concurrent = 8, queue = 16)]
    async fn write(&self, call: u64, wait: Duration) -> u64;
    /// Like `read`, with a limit that these tests do not reach.
    #[api(idempotent)]
    async fn look(&self, call: u64, wait: Duration) -> u64;
    /// Returns its argument.
    #[api(idempotent)]
    async fn carry(&self, bytes: Vec<u8>) -> Vec<u8>;
}

/// The number of handlers on a node, by state.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Count {
    pub(crate) running: usize,
    /// The peak number of concurrent handlers.
    pub(crate) most: usize,
    pub(crate) began: usize,
    pub(crate) ended: usize,
}

#[derive(Clone, Default)]
pub(crate) struct ShopHandler(Arc<watch::Sender<Count>>);

impl ShopHandler {
    pub(crate) fn count(&self) -> Count {
        *self.0.borrow()
    }

    /// Returns a watch receiver for the handler counts.
    pub(crate) fn watch(&self) -> watch::Receiver<Count> {
        self.0.subscribe()
    }

    async fn work(&self, call: u64, wait: Duration) -> u64 {
        let body = HandlerGuard::begin(&self.0);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        body.0.send_modify(|count| count.ended += 1);
        call * 2
    }
}

impl Shop for ShopHandler {
    async fn read(&self, call: u64, wait: Duration) -> u64 {
        self.work(call, wait).await
    }

    async fn write(&self, call: u64, wait: Duration) -> u64 {
        self.work(call, wait).await
    }

    async fn look(&self, call: u64, wait: Duration) -> u64 {
        self.work(call, wait).await
    }

    async fn carry(&self, bytes: Vec<u8>) -> Vec<u8> {
        bytes
    }
}

/// A guard that counts a handler as running.
struct HandlerGuard<'k>(&'k watch::Sender<Count>);

impl<'k> HandlerGuard<'k> {
    fn begin(count: &'k watch::Sender<Count>) -> Self {
        count.send_modify(|count| {
            count.began += 1;
            count.running += 1;
            count.most = count.most.max(count.running);
        });
        Self(count)
    }
}

impl Drop for HandlerGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| count.running -= 1);
    }
}
