//! The JSON schemas of the event types that a node knows, each computed lazily.

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use nebula_schema::standalone_schema;
use nebula_util::sync::Mutex;
use serde_json::Value;

use crate::events::event::{Event, EventInfo};
use crate::node::Node;

type LazySchema = Arc<LazyLock<Value>>;

/// The schemas by event name and version.
#[derive(Default)]
struct EventSchemas(Mutex<BTreeMap<(&'static str, u32), LazySchema>>);

/// Records that the node publishes or receives events of this type.
pub(crate) fn register_type<E: Event>(node: &Node) {
    register_schema(node, E::INFO, || standalone_schema::<E>(E::derived_schema()));
}

fn register_schema(node: &Node, info: EventInfo, infer: fn() -> Value) {
    let schemas = node.extensions().get_or_insert_with(EventSchemas::default);
    schemas
        .0
        .lock()
        .entry((info.name, info.version))
        .or_insert_with(|| Arc::new(LazyLock::new(infer)));
}

/// The schema of the highest version of the events with this name.
pub(crate) async fn event_schema(node: &Node, name: &str) -> Option<Value> {
    let schemas = node.extensions().get::<EventSchemas>()?;
    let schema = Arc::clone(schemas.0.lock().iter().rfind(|((known, _), _)| *known == name)?.1);
    node.runtime().spawn_blocking(move || (**schema).clone()).await.ok()
}
