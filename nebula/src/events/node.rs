//! The pub/sub methods of `Node`.

#[cfg(feature = "json")]
use super::error::PublishError;
use super::event::Event;
use super::publishing::publish::Publish;
#[cfg(feature = "json")]
use super::raw::RawEvent;
#[cfg(feature = "json")]
use super::subscribing::subscribe::SomeKeys;
use super::subscribing::subscribe::Subscribe;
#[cfg(feature = "json")]
use super::wire::keys::Pattern;
use crate::cluster::logic::snapshot::NodeRef;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;
use crate::node::support::node_of;

impl Node {
    /// Publishes an event to all subscriptions of its type in the cluster. Completes as soon as the
    /// event is queued for each subscribing node; see [`Publish`] to wait longer.
    ///
    /// ```no_run
    /// # use nebula::{Node, event};
    /// # use serde::{Deserialize, Serialize};
    /// #[event]
    /// #[derive(Deserialize, Serialize)]
    /// struct OrderPlaced { id: u64 }
    ///
    /// # async fn example(node: &Node) -> nebula::Result<()> {
    /// node.publish(OrderPlaced { id: 7 }).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`PublishError`](crate::pubsub::PublishError). The event was not published, unless the error
    /// is `NotReceived`.
    pub fn publish<E: Event>(&self, event: E) -> Publish<'_, E> {
        Publish::new(self, Ok(event))
    }

    /// Subscribes to the events of a type that any node publishes from now on. Resolves to a
    /// [`Subscription`](crate::pubsub::Subscription) once all publishing nodes know of it, or after
    /// two seconds.
    ///
    /// A publisher that does not respond within a second learns of the subscription later, so its
    /// first events may be missed. A [`Missed`](crate::pubsub::Missed) then reports them, unless
    /// they came through a bridge. It can omit the first second of a node's first subscription, or
    /// more after a partition of several minutes. With keys or patterns, this report also counts
    /// the events of other keys.
    ///
    /// ```no_run
    /// # use nebula::{Node, event};
    /// # use serde::{Deserialize, Serialize};
    /// # #[event]
    /// # #[derive(Deserialize, Serialize)]
    /// # struct OrderPlaced { id: u64 }
    /// # async fn example(node: &Node) -> nebula::Result<()> {
    /// let mut orders = node.subscribe::<OrderPlaced>().await?;
    /// while let Some(order) = orders.next().await {
    ///     match order {
    ///         Ok(order) => println!("order {}", order.id),
    ///         Err(missed) => println!("{missed}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`SubscribeError`](crate::pubsub::SubscribeError), for example for an invalid pattern.
    pub fn subscribe<E: Event>(&self) -> Subscribe<'_, E> {
        Subscribe::new(self)
    }
}

/// Untyped events with a string topic and a JSON value, for tools and programs that do not know the
/// types.
#[cfg(feature = "json")]
impl Node {
    /// Publishes a JSON value to a string topic, such as `sensors.kitchen`. Requires the `json`
    /// feature.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// node.publish_raw("sensors.kitchen", serde_json::json!({ "celsius": 21.5 })).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the topic is empty or contains wildcards, whitespace or an empty segment, and
    /// otherwise as for [`publish`](Self::publish).
    pub fn publish_raw(
        &self,
        topic: impl Into<String>,
        value: serde_json::Value,
    ) -> Publish<'_, RawEvent> {
        let event = RawEvent { topic: topic.into(), value };
        // A topic is a pattern without wildcards.
        let valid = match event.topic.parse::<Pattern>() {
            Ok(pattern) if pattern.has_wildcards() => {
                Err(PublishError::TopicWithWildcards(event.topic))
            }
            Ok(_) => Ok(event),
            Err(error) => Err(PublishError::Topic(error)),
        };
        Publish::new(self, valid)
    }

    /// Subscribes to the JSON values of a string topic, or of all topics that match a
    /// [pattern](crate::pubsub::Pattern) such as `sensors.#`. Requires the `json` feature.
    ///
    /// It does not receive typed events.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let mut sensors = node.subscribe_raw("sensors.#").await?;
    /// while let Some(Ok(event)) = sensors.next().await {
    ///     println!("{}: {}", event.topic, event.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The pattern is invalid, or as for [`subscribe`](Self::subscribe).
    pub fn subscribe_raw(&self, pattern: &str) -> Subscribe<'_, RawEvent, SomeKeys> {
        Subscribe::new(self).matching(pattern)
    }
}

impl ClusterHandle<'_> {
    /// The nodes that receive events of this type, this node included. Groups are not counted. A
    /// node stays listed for 30 seconds after its last subscription has ended. Only the hubs know the
    /// subscriptions of leaves: see [`leaf_subscribers`](Self::leaf_subscribers).
    pub fn subscribers<E: Event>(self) -> Vec<NodeRef> {
        self.instances(&E::INFO.service()).into_iter().map(node_of).collect()
    }
}
