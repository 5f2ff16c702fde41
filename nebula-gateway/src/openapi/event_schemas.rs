//! Cache of the schemas of exposed events.

use std::collections::BTreeMap;

use macula::sync::Mutex;
use nebula::Node;
use serde_json::Value;
use tokio::time::{Instant, timeout};

use crate::descriptions::{DESCRIBE_TIMEOUT, MAX_AGE, RETRY_DELAY, SCHEMAS_TIMEOUT};

pub(super) struct EventSchemas {
    node: Node,
    /// Each schema, with the time at which it is due for a refresh.
    known: Mutex<BTreeMap<String, (Option<Value>, Instant)>>,
}

impl EventSchemas {
    pub(super) fn new(node: &Node) -> Self {
        Self { node: node.clone(), known: Mutex::default() }
    }

    pub(super) async fn get(&self, name: &str) -> Option<Value> {
        let old = match self.known.lock().get(name).cloned() {
            Some((schema, stale)) if Instant::now() < stale => return schema,
            old => old.and_then(|(schema, _)| schema),
        };
        let limit = if old.is_some() { DESCRIBE_TIMEOUT } else { SCHEMAS_TIMEOUT };
        let new = timeout(limit, self.node.cluster().describe_event(name)).await.ok().flatten();
        let stale = Instant::now() + if new.is_some() { MAX_AGE } else { RETRY_DELAY };
        // On failure, keep the old schema: the publishers may just be restarting.
        let schema = new.or(old);
        self.known.lock().insert(name.to_owned(), (schema.clone(), stale));
        schema
    }
}
