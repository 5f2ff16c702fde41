//! Writes a flag, and invalidates it in all caches.

use std::convert::Infallible;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use tokio_postgres::Error;

use crate::database::{Change, Database};
use crate::flags::FlagsClient;

/// How long a write retries its invalidation, before it leaves that to the background.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Writer {
    pub database: Database,
    pub flags: FlagsClient,
}

impl Writer {
    /// Returns whether no cache serves the old value any more. The new one is stored in either case.
    pub async fn write(&self, name: String, value: &str) -> Result<bool, Error> {
        // The database comes first, or a cache could reload the old value after its invalidation.
        let change = self.database.store(name, value).await?;

        let retry = async {
            while !self.invalidate(&change).await {
                sleep(RETRY_INTERVAL).await;
            }
        };
        if timeout(WRITE_TIMEOUT, retry).await.is_err() {
            return Ok(false);
        }
        self.database.mark_invalidated(&change).await?;
        Ok(true)
    }

    /// Finishes the invalidations whose writers have timed out or crashed. Every server runs this.
    pub async fn retry_pending(&self) -> Infallible {
        loop {
            sleep(SWEEP_INTERVAL).await;
            if let Err(error) = self.sweep().await {
                tracing::warn!(?error, "cannot retry the pending invalidations");
            }
        }
    }

    async fn sweep(&self) -> Result<(), Error> {
        for change in self.database.pending(WRITE_TIMEOUT.as_secs_f64()).await? {
            // An incomplete call has still reached the healthy caches, so continue with the others.
            if self.invalidate(&change).await {
                self.database.mark_invalidated(&change).await?;
            }
        }
        Ok(())
    }

    /// A retry repeats the whole call and not only its failed entries, because the nodes that it must
    /// reach change: a dead one stops counting, and a new one begins to.
    async fn invalidate(&self, change: &Change) -> bool {
        let name = &change.name;
        match self.flags.invalidate(name.clone()).all().await {
            Ok(replies) if replies.is_complete() => return true,
            Ok(replies) => {
                let failed = Vec::from_iter(replies.failures().map(|(node, _)| &node.name));
                let missing = replies.missing();
                tracing::info!(name, ?failed, ?missing, "the invalidation is incomplete");
            }
            Err(error) => tracing::info!(name, %error, "the invalidation has reached no cache"),
        }
        false
    }
}
