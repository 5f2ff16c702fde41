//! Events: typed, brokerless pub/sub.
//!
//! A type marked with [`#[event]`](macro@nebula::event) is a topic.
//! [`node.publish(..)`](nebula::Node::publish) sends a value to every subscription of that type in
//! the cluster, and [`node.subscribe()`](nebula::Node::subscribe) creates a subscription.
//!
//! ```
//! use nebula::event;
//! use nebula::prelude::*;
//! use serde::{Deserialize, Serialize};
//!
//! #[event(key = room)]
//! #[derive(Debug, Deserialize, Serialize)]
//! struct Message {
//!     room: String,
//!     text: String,
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> nebula::Result<()> {
//! let node = Node::builder("chat").realm("doc-events").start().await?;
//! let mut lobby = node.subscribe::<Message>().key("lobby").await?;
//! node.publish(Message { room: "lobby".into(), text: "hello".into() }).await?;
//!
//! match lobby.next().await {
//!     Some(Ok(message)) => assert_eq!(message.text, "hello"),
//!     Some(Err(missed)) => println!("{missed}"),
//!     None => println!("the node has stopped"),
//! }
//! # node.shutdown().await
//! # }
//! ```
//!
//! Guarantee: delivery is at most once, and each node's events arrive in the order in which it
//! published them. Events lost while both nodes are alive are reported as [`Missed`], at the
//! position of the gap. A slow subscription does not affect publishers or other subscriptions,
//! unless it is [`lossless`](Subscribe::lossless).
//!
//! See the guide page [Events](crate::guide::events) for more.
//!
//! An event is encoded once, and sent once to each node that subscribes to its key. Subscriptions
//! on the publishing node share the original value. The routing table lists subscribers as the
//! service `event:Sold`, and a queue group as `event:Sold@billing`.
//!
//! # Retained events
//!
//! With `keep_last`, a new subscription first receives the retained events, after a [`Missed`] if
//! keys were evicted. After an interruption, it receives the number of missed events, and then the
//! retained ones. Among several publishers of a key, their clocks decide which event is the last.
//! The events of a node that does not respond within a second may be missing until it updates them.
//!
//! The publishers of such a type connect to each other. A node that takes over a key tells the
//! others, which drop their older event, so a new subscription gets the newest event or none. An
//! older event survives only if its successor's node stops before it has reached another publisher
//! (for leaves, also a hub), or if either event comes from a bridge.
//!
//! A value stays while any node that published an equal one runs. Values are compared in serialized
//! form, so avoid `HashMap` and `HashSet` in them.
//!
//! # Leaves
//!
//! `nebula events` shows a leaf's event with its hub as the publisher, and the leaf's name as the
//! key.
//!
//! A subscription that a leaf creates offline starts when it attaches. If all hubs and another
//! member restart while a leaf is offline, the leaf gets a [`Missed`] with the reason
//! `HistoryLost`, because no node knows what was published.
//!
//! Events can vanish unreported if their publisher and all hubs that have them stop during a
//! partition, or if the only hub is their publisher. A member that was partitioned may learn of a
//! gap only with the leaf's next event.
//!
//! When a leaf changes its hub, its events wait for up to a minute until all subscribers have those
//! that the previous hub has queued. They do not wait for a subscriber that has stalled for 20 s, nor
//! if that hub is unresponsive, or the leaf stops or has 2 MiB queued. A subscriber that is behind
//! may then get a [`Missed`].
//!
//! A leaf holds events for a queue group without workers only if the leaf or its hub has seen that
//! group. Newer events may overtake the held ones, and the leaf logs what it drops.
//!
//! A hub that crashes costs a group what it had queued: up to 6 MiB of each type, or 24 MiB if it
//! has taken over from hubs that stopped. A leaf also withholds its one batch in transit, unless
//! the type is `idempotent`. Each leaf logs an upper bound of its own share, and adds it to
//! `nebula_events_dropped_total` and to its own record of work. The bound may include the leaf's last
//! batch of the last 30 s. It omits the events that were sent to a worker, that waited in a backlog
//! which changed nodes, or whose leaf has moved on to another hub.
//!
//! Under an access policy, hubs trust each other for the events that they may subscribe to.

pub use crate::events::*;
