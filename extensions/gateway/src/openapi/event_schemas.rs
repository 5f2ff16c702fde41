//! Cache of the schemas of exposed events.

use std::collections::BTreeMap;

use nebula::Node;
use nebula::extend::util::Mutex;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use crate::descriptions::{DESCRIBE_TIMEOUT, MAX_AGE, RETRY_DELAY, SCHEMAS_TIMEOUT};

pub(crate) struct EventSchemas {
    node: Node,
    /// Each schema, with the time at which it is due for a refresh.
    cached: Mutex<BTreeMap<String, (Option<Value>, Instant)>>,
}

impl EventSchemas {
    pub(crate) fn new(node: &Node) -> Self {
        Self { node: node.clone(), cached: Mutex::default() }
    }

    pub(super) async fn get(&self, name: &str) -> Option<Value> {
        let old = match self.cached.lock().get(name).cloned() {
            Some((schema, refresh_at)) if Instant::now() < refresh_at => return schema,
            old => old.and_then(|(schema, _)| schema),
        };
        let max_wait = if old.is_some() { DESCRIBE_TIMEOUT } else { SCHEMAS_TIMEOUT };
        let new = timeout(max_wait, self.node.cluster().describe_event(name)).await.ok().flatten();
        let refresh_at = Instant::now() + if new.is_some() { MAX_AGE } else { RETRY_DELAY };
        // On failure, keep the old schema: the publishers may just be restarting.
        let schema = new.or(old);
        self.cached.lock().insert(name.to_owned(), (schema.clone(), refresh_at));
        schema
    }
}
