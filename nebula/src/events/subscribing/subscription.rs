//! The events of a subscription: [`Subscription`].

use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, poll_fn};
use std::marker::PhantomData;
use std::ops::Deref;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;

use super::logic::buffer::BufferedEvent;
use super::register::SubscriptionGuard;
use crate::call::reply::NodeRef;
use crate::contract::context::trace::TraceContext;
use crate::events::event::Event;
use crate::events::outcomes::missed::Missed;
use crate::events::topic::subscribers::BufferEntry;

/// An ordered stream of events. Dropping it unsubscribes.
///
/// Implements [`Stream`].
///
/// Reading the stream is cancel safe: a dropped `next()` loses no item.
#[must_use = "events stay buffered until `next` is awaited"]
pub struct Subscription<E> {
    registration: SubscriptionGuard,
    /// Entries taken from the buffer but not yet yielded.
    prefetched: VecDeque<BufferEntry>,
    event: PhantomData<fn() -> E>,
}

impl<E: Event> Subscription<E> {
    pub(crate) fn new(registration: SubscriptionGuard) -> Self {
        Self { registration, prefetched: VecDeque::new(), event: PhantomData }
    }

    /// Receives the next event, or the number of events missed at this position. Returns `None`
    /// once the node has stopped and the buffer is drained. This method is cancel safe.
    pub async fn next(&mut self) -> Option<Result<Received<E>, Missed>> {
        poll_fn(|cx| self.poll_event(cx)).await
    }

    fn poll_event(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Received<E>, Missed>>> {
        // A reading loop must yield to the tasks that receive events.
        ready!(pin!(tokio::task::coop::consume_budget()).poll(cx));

        loop {
            match self.prefetched.pop_front() {
                Some(Ok(incoming)) => {
                    let BufferedEvent { publisher, event, trace, cluster, .. } = incoming;
                    // The downcast cannot fail, because a topic has a single event type.
                    if let Ok(event) = event.downcast() {
                        let received = Received { event, publisher, trace, cluster };
                        return Poll::Ready(Some(Ok(received)));
                    }
                }
                Some(Err(missed)) => return Poll::Ready(Some(Err(missed))),
                None => {
                    let SubscriptionGuard { subscriber, topic, .. } = &self.registration;
                    let Some(was_full) = ready!(subscriber.poll_take(cx, &mut self.prefetched))
                    else {
                        return Poll::Ready(None);
                    };
                    // Wakes the publishers that a full lossless buffer has blocked. A leaf that
                    // catches up waits for capacity too.
                    if (was_full && subscriber.is_lossless) || topic.is_via_hub {
                        topic.notify_changed();
                    }
                }
            }
        }
    }
}

impl<E: Event> Stream for Subscription<E> {
    type Item = Result<Received<E>, Missed>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().poll_event(cx)
    }
}

impl<E> fmt::Debug for Subscription<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let topic = &self.registration.topic;
        f.debug_struct("Subscription").field("event", &topic.info.name).finish_non_exhaustive()
    }
}

/// A received event. It dereferences to the event and is cheap to clone, because all subscriptions
/// of a node share the event.
pub struct Received<E> {
    pub(crate) event: Arc<E>,
    pub(crate) publisher: Arc<NodeRef>,
    pub(crate) trace: Option<Box<TraceContext>>,
    pub(crate) cluster: Option<Arc<str>>,
}

/// These are associated functions, so that they do not shadow methods of the event.
impl<E> Received<E> {
    /// The node that published the event.
    pub fn publisher(this: &Self) -> &NodeRef {
        &this.publisher
    }

    /// The cluster from which a bridge has imported the event, or `None` for an event of this
    /// cluster. The name is proved if the bridges' outer realm has certificates.
    ///
    /// ```
    /// # use nebula::pubsub::Received;
    /// fn is_from_hq<E>(event: &Received<E>) -> bool {
    ///     Received::cluster(event) == Some("hq")
    /// }
    /// ```
    pub fn cluster(this: &Self) -> Option<&str> {
        this.cluster.as_deref()
    }

    /// The span in which the event was published, if it belongs to a trace. Calls continue the
    /// trace with the header `traceparent`.
    pub fn trace(this: &Self) -> Option<TraceContext> {
        this.trace.as_deref().copied()
    }
}

impl<E> Deref for Received<E> {
    type Target = E;

    fn deref(&self) -> &E {
        &self.event
    }
}

impl<E> Clone for Received<E> {
    fn clone(&self) -> Self {
        let event = Arc::clone(&self.event);
        let publisher = Arc::clone(&self.publisher);
        Self { event, publisher, trace: self.trace.clone(), cluster: self.cluster.clone() }
    }
}

impl<E: fmt::Debug> fmt::Debug for Received<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.event.fmt(f)
    }
}
