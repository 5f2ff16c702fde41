//! The registry of all event types that a node publishes or subscribes to.

use std::any::{TypeId, type_name};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use nebula_util::sync::RwLock;
use tokio_util::sync::CancellationToken;

use super::Topic;
use crate::events::error::SameName;
use crate::events::event::{Event, EventInfo};
use crate::node::Node;

/// The topics of a node.
#[derive(Default)]
pub(crate) struct Topics {
    /// By event name and version.
    topics: RwLock<BTreeMap<(&'static str, u32), Arc<Topic>>>,
    /// Whether the publisher service is running. Locked while the service starts.
    pub(crate) is_publishing: tokio::sync::Mutex<bool>,
    /// Whether the task that announces subscriptions to new publishers has been started.
    pub(crate) is_watching_publishers: AtomicBool,
    pub(crate) closed: CancellationToken,
}

impl Topics {
    /// The registry of a node.
    pub(crate) fn for_node(node: &Node) -> Arc<Self> {
        node.extensions().get_or_insert_with(Self::default)
    }

    /// The topic for events of the type `E`.
    pub(crate) fn topic<E: Event>(&self, node: &Node) -> Result<Arc<Topic>, SameName> {
        self.get_or_create_topic::<E>(E::INFO, || {
            #[cfg(feature = "json")]
            super::schemas::register_type::<E>(node);
            Topic::new::<E>(node)
        })
    }

    /// The topic with the name and version of `info`, whose local event type is `E`.
    pub(crate) fn get_or_create_topic<E: Event>(
        &self,
        info: EventInfo,
        create: impl FnOnce() -> Topic,
    ) -> Result<Arc<Topic>, SameName> {
        let name = (info.name, info.version);
        let known = self.topics.read().get(&name).cloned();
        let topic = known.unwrap_or_else(|| {
            // Created outside the lock, because this runs application code.
            let topic = Arc::new(create());
            Arc::clone(self.topics.write().entry(name).or_insert(topic))
        });
        if topic.type_id != TypeId::of::<E>() {
            return Err(SameName(type_name::<E>(), topic.type_name));
        }
        Ok(topic)
    }

    pub(crate) fn topics_where(&self, is_wanted: impl Fn(&Topic) -> bool) -> Vec<Arc<Topic>> {
        self.topics.read().values().filter(|topic| is_wanted(topic)).cloned().collect()
    }

    pub(crate) fn published(&self) -> Vec<Arc<Topic>> {
        self.topics_where(Topic::is_published)
    }

    /// Closes all queues and subscriptions on node shutdown.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.topics.read().values().for_each(|topic| topic.close());
    }
}
