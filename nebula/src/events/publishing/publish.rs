//! Publishing an event: [`Publish`].
//!
//! The first poll tries the fast path, `publish_now`, which encodes and queues the event
//! synchronously. If anything requires waiting, a span or an error report, the event becomes a
//! `PendingPublish` in a boxed future.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::trust::access::Permission;

use super::encode::{drop_invalid, encode, encode_shared};
use super::pending::PendingPublish;
use super::span::are_spans_enabled;
use crate::contract::context::trace::TraceContext;
use crate::events::error::PublishError;
use crate::events::event::{Event, SharedEvent};
use crate::events::topic::logic::outbox::Published;
use crate::events::topic::registry::Topics;
use crate::events::topic::{Queueing, Topic};
use crate::node::Node;
use crate::node::support::in_runtime;

/// How long `wait`, `at_least` and `acknowledged` wait by default.
pub(crate) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest timeout.
const MAX_TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

/// Builder for publishing an event: see [`Node::publish`](nebula::Node::publish). Awaiting it
/// publishes the event.
///
/// # Cancel safety
///
/// If the future is dropped, the event is either queued for all its receivers or not published.
#[must_use = "an event is not published until it is awaited: `.await`"]
pub struct Publish<'n, E> {
    node: &'n Node,
    event: Result<E, PublishError>,
    options: Options,
}

#[derive(Clone, Debug)]
pub(super) struct Options {
    pub(super) required_groups: Vec<String>,
    pub(super) min_receivers: usize,
    pub(super) queueing: Queueing,
    pub(super) timeout: Duration,
}

impl<'n, E: Event> Publish<'n, E> {
    /// Creates a builder from an event, or from the error that prevents publishing it.
    pub(crate) fn new(node: &'n Node, event: Result<E, PublishError>) -> Self {
        let options = Options {
            required_groups: Vec::new(),
            min_receivers: 0,
            queueing: Queueing::default(),
            timeout: DEFAULT_TIMEOUT,
        };
        Self { node, event, options }
    }

    /// Waits for capacity if a queue is full, instead of dropping the oldest events.
    pub fn wait(mut self) -> Self {
        self.options.queueing.waits_for_capacity = true;
        self
    }

    /// Waits until at least this many receivers are subscribed to the event. Receivers are nodes
    /// with subscriptions, including this node, and groups with workers.
    pub fn at_least(mut self, nodes: usize) -> Self {
        self.options.min_receivers = nodes;
        self
    }

    /// Waits until all subscribers have the event in their buffers, and one worker of each group
    /// has handled it.
    ///
    /// The [timeout](Self::timeout) covers both the wait for a worker and its handler. If no worker
    /// has started by then, the event is removed from the queue, and the error says so.
    ///
    /// While an access policy denies the event on all workers of a group, or on a leaf's hub, the
    /// event waits too, and the error has the reason.
    ///
    /// A subscriber that cannot decode the event makes it fail too. Browsers and leaves count
    /// neither here nor for [`at_least`](Self::at_least).
    ///
    /// On a leaf, it also fails if there is no receiver, and the outcome is unknown after 30 s.
    pub fn acknowledged(mut self) -> Self {
        self.options.queueing.needs_receipts = true;
        self
    }

    /// Like [`acknowledged`](Self::acknowledged), and first waits until the queue group with this
    /// name has a worker. `Ok` then means that a worker of that group has handled the event,
    /// regardless of other subscribers. Call it once for each group that must get the event.
    ///
    /// ```
    /// # #[nebula::event(idempotent)]
    /// # #[derive(serde::Deserialize, serde::Serialize)]
    /// # struct Sold { order: u32 }
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// node.publish(Sold { order: 7 }).acknowledged_by("billing").await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Without a worker, publishing fails with [`PublishError::NoWorker`] after the timeout. A leaf
    /// does not wait for a worker: the other receivers get the event, and publishing fails with
    /// [`PublishError::NotReceived`].
    pub fn acknowledged_by(mut self, group: impl Into<String>) -> Self {
        self.options.required_groups.push(group.into());
        self.acknowledged()
    }

    /// Sets the timeout for [`wait`](Self::wait), [`at_least`](Self::at_least),
    /// [`acknowledged`](Self::acknowledged), and backpressure from a
    /// [lossless](crate::events::Subscribe::lossless) subscriber. The default is 5 seconds.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.options.timeout = timeout.min(MAX_TIMEOUT);
        self
    }
}

impl<'n, E: Event> IntoFuture for Publish<'n, E> {
    type Output = Result<Published, PublishError>;
    type IntoFuture = Publishing<'n, E>;

    fn into_future(self) -> Publishing<'n, E> {
        Publishing(PublishState::New(Some(self)))
    }
}

/// The future of a [`Publish`].
///
/// # Cancel safety
///
/// If the future is dropped, the event is either queued for all its receivers or not published.
#[must_use = "futures do nothing unless they are awaited"]
pub struct Publishing<'n, E>(PublishState<'n, E>);

enum PublishState<'n, E> {
    /// `None` once the fast path has consumed the builder.
    New(Option<Publish<'n, E>>),
    Waiting(BoxFuture<'n, Result<Published, PublishError>>),
}

// The event is never pinned.
impl<E> Unpin for Publishing<'_, E> {}

impl<E: Event> Future for Publishing<'_, E> {
    type Output = Result<Published, PublishError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let PublishState::New(publish) = &mut self.0 {
            // A publishing loop must yield to the tasks that send events.
            ready!(pin!(tokio::task::coop::consume_budget()).poll(cx));
            let Some(Publish { node, event, options }) = publish.take() else {
                return Poll::Pending;
            };
            match event.and_then(|event| publish_now(node, event, options)) {
                Err(error) => return Poll::Ready(Err(error)),
                Ok(FastPath::Published(published)) => return Poll::Ready(Ok(published)),
                Ok(FastPath::Deferred(event)) => {
                    self.0 = PublishState::Waiting(Box::pin(in_runtime(node, event.publish(node))));
                }
            }
        }

        match &mut self.0 {
            PublishState::Waiting(publishing) => publishing.as_mut().poll(cx),
            PublishState::New(_) => Poll::Pending,
        }
    }
}

/// The topic for the event type `E`, cached in the node's extensions.
struct CachedTopic<E>(Arc<Topic>, PhantomData<fn() -> E>);

/// The result of the fast path.
enum FastPath {
    Published(Published),
    /// The event is not published yet, and must take the slow path.
    Deferred(PendingPublish),
}

/// Publishes an event without waiting, if that is possible.
fn publish_now<E: Event>(
    node: &Node,
    event: E,
    options: Options,
) -> Result<FastPath, PublishError> {
    let topic = match node.extensions().get::<CachedTopic<E>>() {
        Some(topic) => topic,
        None => {
            let topic = Topics::for_node(node).topic::<E>(node)?;
            node.extensions().get_or_insert_with(|| CachedTopic::<E>(topic, PhantomData))
        }
    };
    let topic = &topic.0;

    let queueing = options.queueing;
    let must_wait = queueing.needs_receipts || options.min_receivers > 0;
    let defer = |event: SharedEvent| {
        let topic = Arc::clone(topic);
        let encode = encode_shared::<E>;
        FastPath::Deferred(PendingPublish { topic, event, encode, options })
    };

    let is_granted = node.mesh().is_granted(node.id(), Permission::Publish(topic.info.name));
    if must_wait || !is_granted || !topic.is_published() || are_spans_enabled() {
        return Ok(defer(Arc::new(event)));
    }

    let trace = TraceContext::current();
    let needed_encodings = topic.needed_encodings();
    let outgoing = match encode(&event, topic, needed_encodings, trace) {
        Ok(outgoing) => outgoing,
        Err(error) => return Err(drop_invalid(event, error)),
    };

    // Without local subscribers, the event need not be shared, which saves an allocation. If the
    // topic rejects the event, the slow path tries again, and waits or reports the error.
    if !topic.has_subscribers() {
        return Ok(match topic.publish(&outgoing, None, trace, queueing) {
            Ok(queued) => FastPath::Published(queued.published),
            Err(_) => defer(Arc::new(event)),
        });
    }

    let event: SharedEvent = Arc::new(event);
    Ok(match topic.publish(&outgoing, Some(&event), trace, queueing) {
        Ok(queued) => FastPath::Published(queued.published),
        Err(_) => defer(event),
    })
}

impl<E> fmt::Debug for Publish<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Publish").field("options", &self.options).finish_non_exhaustive()
    }
}

impl<E> fmt::Debug for Publishing<'_, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Publishing")
    }
}
