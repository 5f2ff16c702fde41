//! Publishing an event: [`Publish`].
//!
//! The first poll tries the fast path, `publish_now`, which encodes and queues the event
//! synchronously. If anything requires waiting, a span or an error report, the event becomes a
//! `PendingPublish` in a boxed future. That slow path starts the publisher if needed, encodes the
//! event, and then waits for subscribers, for capacity and for receipts, all within one timeout.

use std::fmt;
use std::future::Future;
use std::marker::PhantomData;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::future::BoxFuture;
use macula::trust::access::Permission;
use nebula_codec::Format;
use tokio::time::{Instant, timeout_at};
use tracing::Instrument as _;

use super::receivers::start_publishing;
use super::span::{are_spans_enabled, begin_span, end_span};
use crate::contract::codec;
use crate::contract::context::trace::TraceContext;
use crate::events::error::{NotReceived, PublishError};
use crate::events::event::{Event, SharedEvent};
use crate::events::leaves::held::hold;
use crate::events::outcomes::logic::receipt::{DeliveryOutcome, EventDestination};
use crate::events::topic::logic::outbox::{
    NeededEncodings, OutgoingEvent, PublishSummary, Published,
};
use crate::events::topic::registry::Topics;
use crate::events::topic::{NotPublished, Topic};
use crate::events::wire::batch::MAX_EVENT_BYTES;
use crate::events::wire::frames::EncodedEvent;
use crate::events::wire::key_bytes::{MAX_KEY_BYTES, encode_key, key_bytes};
use crate::node::Node;
use crate::node::support::{in_runtime, run_in_task};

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
struct Options {
    required_groups: Vec<String>,
    waits_for_capacity: bool,
    min_receivers: usize,
    needs_acks: bool,
    timeout: Duration,
}

impl Options {
    const DEFAULT: Self = Self {
        required_groups: Vec::new(),
        waits_for_capacity: false,
        min_receivers: 0,
        needs_acks: false,
        timeout: DEFAULT_TIMEOUT,
    };
}

impl<'n, E: Event> Publish<'n, E> {
    /// Creates a builder from an event, or from the error that prevents publishing it.
    pub(crate) fn new(node: &'n Node, event: Result<E, PublishError>) -> Self {
        Self { node, event, options: Options::DEFAULT }
    }

    /// Waits for capacity if a queue is full, instead of dropping the oldest events.
    pub fn wait(mut self) -> Self {
        self.options.waits_for_capacity = true;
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
        self.options.needs_acks = true;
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

    let must_wait = options.needs_acks || options.min_receivers > 0;
    let waits_for_capacity = options.waits_for_capacity;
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

    // If the topic rejects the event, the slow path tries again, and waits or reports the error.
    let needs_receipts = false;

    // Without local subscribers, the event need not be shared, which saves an allocation.
    if !topic.has_subscribers() {
        return Ok(
            match topic.publish(&outgoing, None, trace, waits_for_capacity, needs_receipts) {
                Ok(queued) => FastPath::Published(queued.published),
                Err(_) => defer(Arc::new(event)),
            },
        );
    }

    let event: SharedEvent = Arc::new(event);
    Ok(match topic.publish(&outgoing, Some(&event), trace, waits_for_capacity, needs_receipts) {
        Ok(queued) => FastPath::Published(queued.published),
        Err(_) => defer(event),
    })
}

/// Drops an event that failed to encode, and returns the error. An event that is nested too deeply
/// goes to `drop_nested`, because its recursive drop could overflow the stack.
fn drop_invalid(event: impl Send + 'static, error: PublishError) -> PublishError {
    if matches!(&error, PublishError::Unencodable(error) if error.is_too_deep()) {
        codec::drop_nested(event);
    }
    error
}

/// Encodes a shared event.
type EncodeEventFn = fn(
    &SharedEvent,
    &Topic,
    NeededEncodings,
    Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError>;

/// Publishes an event with the default options, using `encode` to serialize it.
pub(crate) async fn publish_encoded(
    node: &Node,
    topic: Arc<Topic>,
    event: SharedEvent,
    encode: EncodeEventFn,
) -> Result<(), PublishError> {
    // A publishing loop must yield to the tasks that send events.
    tokio::task::coop::consume_budget().await;
    let options = Options::DEFAULT;
    PendingPublish { topic, event, encode, options }.publish_in_span(node, None).await.map(drop)
}

/// Checks that the node may publish, and opens the queues of a topic before its first event.
pub(crate) async fn ensure_publishing(
    node: &Node,
    topic: &Arc<Topic>,
    deadline: Instant,
) -> Result<(), PublishError> {
    let authorized = node.mesh().authorize(node.id(), Permission::Publish(topic.info.name));
    authorized.map_err(|denial| PublishError::Denied(denial.to_string().into()))?;

    if topic.is_via_hub && !topic.info.from_leaves {
        let reason =
            format!("a leaf cannot publish `{}`; add `#[event(from_leaves)]`", topic.info.name);
        return Err(PublishError::Denied(reason.into()));
    }

    if !topic.is_published() {
        let begin = start_publishing(Topics::for_node(node), Arc::clone(topic), node.clone());
        let started = timeout_at(deadline, run_in_task(node, begin)).await;
        started.map_err(|_| PublishError::Service("timed out starting the publisher".into()))??;
    }
    Ok(())
}

/// An event that cannot be published immediately.
struct PendingPublish {
    topic: Arc<Topic>,
    event: SharedEvent,
    encode: EncodeEventFn,
    options: Options,
}

impl PendingPublish {
    async fn publish(self, node: &Node) -> Result<Published, PublishError> {
        let (span, trace) = begin_span(node, self.topic.info.name);
        let published = self.publish_in_span(node, trace).instrument(span.clone()).await;
        end_span(&span, &published);
        published
    }

    async fn publish_in_span(
        self,
        node: &Node,
        trace: Option<TraceContext>,
    ) -> Result<Published, PublishError> {
        let deadline = Instant::now() + self.options.timeout;
        ensure_publishing(node, &self.topic, deadline).await?;

        let needed_encodings = self.topic.outbox.lock().needed_encodings();
        let outgoing = match (self.encode)(&self.event, &self.topic, needed_encodings, trace) {
            Ok(outgoing) => outgoing,
            Err(error) => return Err(drop_invalid(self.event, error)),
        };

        self.wait_for_subscribers(&outgoing.key, deadline).await?;
        let uploaded = outgoing.cbor.as_ref().filter(|_| self.topic.is_via_hub).cloned();
        let queued = self.wait_for_capacity(outgoing, trace, deadline).await?;
        let published = queued.published;
        let absent_groups = self.wait_for_receipts(queued, deadline).await?;

        // A leaf holds the event for the groups that lack it. It does so only on success, because
        // after an error it is up to the publisher to repeat the event.
        for group in absent_groups {
            hold(node, &self.topic, &group, uploaded.as_slice());
        }
        Ok(published)
    }

    /// Waits until there are `min_receivers`, and each required group has a worker. A leaf sees
    /// neither: it rejects the first option, and checks the groups only in `wait_for_receipts`.
    async fn wait_for_subscribers(
        &self,
        key: &[u8],
        deadline: Instant,
    ) -> Result<(), PublishError> {
        let wanted = self.options.min_receivers;
        let groups = if self.topic.is_via_hub { &[] } else { &self.options.required_groups[..] };
        if wanted > 0 && self.topic.is_via_hub {
            let reason = "a leaf cannot count subscribers; use `.acknowledged()`, which fails if there is none";
            return Err(PublishError::Service(reason.into()));
        }

        loop {
            let changed = self.topic.changed.notified();
            let found = self.topic.count_receivers(key);
            let error = match groups.iter().find(|g| !self.topic.outbox.lock().has_workers(g)) {
                Some(group) => PublishError::NoWorker { group: group.as_str().into() },
                None if found < wanted => PublishError::NoSubscribers { wanted, found },
                None => return Ok(()),
            };
            timeout_at(deadline, changed).await.map_err(|_| error)?;
        }
    }

    /// Publishes the event as soon as the queues have capacity.
    async fn wait_for_capacity(
        &self,
        mut outgoing: OutgoingEvent,
        trace: Option<TraceContext>,
        deadline: Instant,
    ) -> Result<PublishSummary, PublishError> {
        let Options { waits_for_capacity, needs_acks, timeout, .. } = self.options;
        loop {
            let changed = self.topic.changed.notified();
            let event = Some(&self.event);
            match self.topic.publish(&outgoing, event, trace, waits_for_capacity, needs_acks) {
                Ok(queued) => return Ok(queued),
                Err(NotPublished::Stopped) => return Err(PublishError::NodeStopped),
                Err(NotPublished::MissingEncoding) => {
                    // The receivers have changed since the event was encoded.
                    let all = NeededEncodings { compact: true, cbor: true };
                    outgoing = (self.encode)(&self.event, &self.topic, all, trace)?;
                }
                Err(NotPublished::QueueFull) => {
                    if timeout_at(deadline, changed).await.is_err() {
                        return Err(PublishError::NoRoom { waited: timeout });
                    }
                }
            }
        }
    }

    /// Waits until all receivers have the event. On a leaf, returns the groups that lack it.
    async fn wait_for_receipts(
        &self,
        queued: PublishSummary,
        deadline: Instant,
    ) -> Result<Vec<String>, PublishError> {
        let mut absent_groups = Vec::new();
        let mut missing = Vec::new();
        // The groups for which the event was queued, here or by the hub.
        let mut groups = Vec::new();
        for (receiver, receipt) in queued.receipts {
            let (delivery, relayed_to) = receipt.wait_relayed(deadline).await;
            groups.extend(relayed_to.queued);
            absent_groups.extend(relayed_to.absent);
            if let EventDestination::Group(group) = &receiver {
                groups.push(group.clone());
            }
            if delivery != DeliveryOutcome::Done {
                missing.push(NotReceived { receiver, delivery });
            }
        }

        // A group may have lost its last worker just before the event was queued.
        for group in self.options.required_groups.iter().filter(|group| !groups.contains(group)) {
            let delivery = if self.topic.is_via_hub {
                DeliveryOutcome::Unknown
            } else {
                DeliveryOutcome::NotDelivered
            };
            missing
                .push(NotReceived { receiver: EventDestination::Group(group.clone()), delivery });
        }

        if missing.is_empty() { Ok(absent_groups) } else { Err(PublishError::NotReceived(missing)) }
    }
}

/// Encodes an event for its receivers. Local subscriptions also need the encoding, because their
/// buffers are limited by encoded size. Builds with debug assertions always encode, so that tests
/// catch events that cannot be sent.
fn encode<E: Event>(
    event: &E,
    topic: &Topic,
    needed_encodings: NeededEncodings,
    trace: Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError> {
    let key = |out: &mut Vec<u8>| encode_key(event.key(), out);
    let time =
        if topic.info.keep_last { topic.next_timestamp(&key_bytes(event.key())?) } else { 0 };

    // The encoder discards what exceeds the size limit, but counts it for the error below.
    let mut discarded = 0;
    let mut encode = |format| {
        let body = |out: &mut Vec<u8>| {
            codec::encode_at_most(event, format, MAX_EVENT_BYTES, out)
                .map(|bytes| discarded = bytes.max(discarded))
        };
        EncodedEvent::encode(format, trace, time, key, body)
    };

    let needs_compact =
        needed_encodings.compact || topic.has_subscribers() || cfg!(debug_assertions);
    let compact = match needs_compact.then(|| encode(topic.compact_format())) {
        Some(Err(error)) if error.needs_field_names() => Some(encode(Format::Cbor)?),
        compact => compact.transpose()?,
    };
    let cbor = if needed_encodings.cbor { Some(encode(Format::Cbor)?) } else { None };

    let key = match compact.as_ref().or(cbor.as_ref()) {
        Some(encoded) => encoded.key(),
        None => key_bytes(event.key())?.into(),
    };
    if key.len() > MAX_KEY_BYTES {
        return Err(PublishError::KeyTooLarge { bytes: key.len(), limit: MAX_KEY_BYTES });
    }

    if topic.is_via_hub {
        let checked = topic.info.check_owner(&topic.this_node.name, &key);
        checked.map_err(|reason| PublishError::Denied(reason.into()))?;
    }

    let outgoing = OutgoingEvent { key, compact, cbor };
    match outgoing.len() + discarded {
        bytes if bytes > MAX_EVENT_BYTES => {
            Err(PublishError::TooLarge { bytes, limit: MAX_EVENT_BYTES })
        }
        _ => Ok(outgoing),
    }
}

fn encode_shared<E: Event>(
    event: &SharedEvent,
    topic: &Topic,
    needed_encodings: NeededEncodings,
    trace: Option<TraceContext>,
) -> Result<OutgoingEvent, PublishError> {
    match event.downcast_ref::<E>() {
        Some(event) => encode(event, topic, needed_encodings, trace),
        // Unreachable: the event was created with this type.
        None => Err(PublishError::NodeStopped),
    }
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
