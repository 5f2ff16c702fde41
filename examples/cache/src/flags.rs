//! The service that each web server runs.

use std::sync::Arc;

use nebula::plugin::{Host, Plugin};
use nebula::prelude::*;
use nebula::{Service, Status};

use crate::database::Database;
use crate::entries::Entries;

#[service(global)]
pub trait Flags {
    /// Returns the flag's value, which is no older than its last complete invalidation.
    #[api(idempotent)]
    async fn get(&self, name: String) -> Result<Option<String>, Status>;

    /// Drops the flag from this node's cache.
    #[api(idempotent, timeout = "1s")]
    async fn invalidate(&self, name: String);
}

pub struct Cache {
    entries: Arc<Entries>,
    database: Database,
}

impl Cache {
    pub fn service(database: Database) -> Service {
        let entries = Arc::new(Entries::default());
        Service::new(Self { entries: Arc::clone(&entries), database }).plugin(Flush(entries))
    }
}

impl Flags for Cache {
    async fn get(&self, name: String) -> Result<Option<String>, Status> {
        let value = self.entries.get_or_load(&name, self.database.load(&name)).await;
        value.map_err(crate::database::status)
    }

    async fn invalidate(&self, name: String) {
        self.entries.remove(&name);
    }
}

/// Empties the cache whenever it may have missed an invalidation, and before it serves again.
struct Flush(Arc<Entries>);

#[nebula::plugin]
impl Plugin for Flush {
    async fn resync(&self, _: &Host) -> nebula::Result<()> {
        self.0.clear();
        Ok(())
    }
}
