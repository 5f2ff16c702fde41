//! The methods of a node for events, shared state and locks.

#![expect(deprecated, reason = "only the methods here are to call these functions")]

use std::time::Duration;

use crate::Outcome;
use crate::call::NodeRef;
use crate::lock::{
    self, Acquire, FencingToken, HeldLock, Leader, LeaderWatch, LockError, RecurringJob,
};
use crate::node::Node;
use crate::node::cluster::ClusterHandle;
use crate::pubsub::{self, Event, Publish, Subscribe};
#[cfg(feature = "json")]
use crate::pubsub::{RawEvent, SomeKeys};
use crate::shared::{self, Key, SharedObject};

impl Node {
    /// Publishes an event to all subscriptions of its type in the cluster. It is ready as soon as the
    /// event is queued for each node that subscribes; see [`Publish`] for waiting longer.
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
    /// [`PublishError`](crate::pubsub::PublishError): nobody has the event, unless it is
    /// `NotReceived`.
    pub fn publish<E: Event>(&self, event: E) -> Publish<'_, E> {
        pubsub::publish(self, event)
    }

    /// Subscribes to the events of a type that any node publishes from now on. Awaiting it returns a
    /// [`Subscription`](crate::pubsub::Subscription) as soon as all nodes that publish know of it, or
    /// after two seconds.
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
        pubsub::subscribe(self)
    }
}

/// Events with a text topic and a JSON value, for tools and programs that do not know the types.
#[cfg(feature = "json")]
impl Node {
    /// Publishes a JSON value under a text topic, such as `sensors.kitchen`. Needs the feature
    /// `json`.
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
    /// The topic is empty, has wildcards, white space or an empty segment, or as for
    /// [`publish`](Self::publish).
    pub fn publish_raw(
        &self,
        topic: impl Into<String>,
        value: serde_json::Value,
    ) -> Publish<'_, RawEvent> {
        pubsub::publish_raw(self, topic, value)
    }

    /// Subscribes to the JSON values of a text topic, or of all topics that match a
    /// [pattern](crate::pubsub::Pattern) such as `sensors.#`. Needs the feature `json`.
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
        pubsub::subscribe_raw(self, pattern)
    }
}

impl ClusterHandle<'_> {
    /// The nodes that receive events of this type, this node included. Groups are not counted. A node stays listed for 30 seconds
    /// after its last subscription has ended.
    pub fn subscribers<E: Event>(self) -> Vec<NodeRef> {
        pubsub::subscribers::<E>(self.0)
    }
}

impl Node {
    /// Opens an object that all nodes share, such as a [`Presence`](crate::shared::Presence). The first call
    /// starts the exchange with the other nodes that use such objects.
    ///
    /// ```no_run
    /// use nebula::shared::{Key, Presence};
    ///
    /// const ONLINE: Key<Presence<u64, String>> = Key::new("online");
    ///
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let online = node.shared(ONLINE);
    /// let phone = online.track(42, "phone".into())?;
    /// println!("{} users are here", online.len());
    /// # Ok(())
    /// # }
    /// ```
    pub fn shared<T: SharedObject>(&self, key: Key<T>) -> T {
        shared::open(self, key)
    }

    /// Keeps a copy of all shared counters, registers, sets and maps in a directory of this node, and first
    /// loads what is there. So they survive that all nodes stop or crash, but for the last second before a
    /// crash. Needs the feature `persist`.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// node.persist_shared("/var/lib/shop/web-1").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`SharedError::Storage`](crate::shared::SharedError::Storage): the directory cannot be used, or another
    /// node uses it.
    #[cfg(feature = "persist")]
    pub async fn persist_shared(
        &self,
        dir: impl Into<std::path::PathBuf>,
    ) -> Result<(), shared::SharedError> {
        shared::persist(self, dir).await
    }
}

impl Node {
    /// Requests a lock that one node of the cluster has at a time. Awaiting it waits until this node has it. The name
    /// has 1 to 128 bytes.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn write(token: nebula::lock::FencingToken) {}
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let lock = node.lock("invoices").timeout(Duration::from_secs(30)).await?;
    /// // The database refuses a token that is smaller than the last one of this lock.
    /// lock.hold(write(lock.token())).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`LockError`]: for example the cluster has no voter, or the timeout is over.
    pub fn lock(&self, name: impl Into<String>) -> Acquire<'_> {
        lock::lock(self, name)
    }

    /// Runs a job on one node of the cluster at a time, and again after each `period`. Call it on each node that could
    /// run the job: one of them does, and another one goes on when that node stops or is cut off.
    ///
    /// The first run begins at once. A run that takes longer than the period delays the next one. A node that shuts down
    /// finishes its run. If it crashes, another one begins the run again. An error or a panic is logged, and the job goes on. It needs a
    /// voter, as [locks](Self::lock) do, and holds the lock with its name.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # use nebula::lock::FencingToken;
    /// # async fn send_invoices(token: FencingToken) -> std::io::Result<()> { Ok(()) }
    /// # fn example(node: &nebula::Node) {
    /// node.every("invoices", Duration::from_secs(60), send_invoices);
    /// # }
    /// ```
    pub fn every<F, R>(&self, name: impl Into<String>, period: Duration, job: F) -> RecurringJob
    where
        F: Fn(FencingToken) -> R + Send + Sync + 'static,
        R: Future<Output: Outcome> + Send + 'static,
    {
        lock::every(self, name, period, job)
    }
}

impl ClusterHandle<'_> {
    /// Returns who holds a lock, or runs the singleton of this name.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// match node.cluster().leader("invoices").await? {
    ///     Some(leader) => println!("{} does the invoices", leader.node),
    ///     None => println!("nobody does them"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// The voters cannot be asked.
    pub async fn leader(self, name: impl Into<String>) -> Result<Option<Leader>, LockError> {
        lock::leader(self.0, name).await
    }

    /// Returns all locks that somebody holds, and the singletons that run, by name. Without voters there are none.
    ///
    /// # Errors
    ///
    /// The voters cannot be asked, or run a release without this method.
    pub async fn held_locks(self) -> Result<Vec<HeldLock>, LockError> {
        lock::held_locks(self.0).await
    }

    /// Watches who holds a lock, or runs the singleton of this name.
    ///
    /// ```no_run
    /// # async fn example(node: &nebula::Node) {
    /// let mut leaders = node.cluster().watch_leader("Billing");
    /// while let Some(leader) = leaders.changed().await {
    ///     match leader {
    ///         Some(leader) => println!("{leader} runs it"),
    ///         None => println!("nobody runs it"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_leader(self, name: impl Into<String>) -> LeaderWatch {
        lock::watch_leader(self.0, name)
    }
}
