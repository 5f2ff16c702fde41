//! Delivers one signed call to many leaves of this hub, and streams their replies to the caller.
//!
//! The items of the stream are the messages `Reply` and `Extend`, whose id is the position of the
//! leaf in the request. No leaf is called while the caller does not read.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::time::{Instant, sleep_until};

use super::send::hub_request;
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::rpc::channel::Channel;
use crate::rpc::client::ChannelProvider;
use crate::rpc::server::error_reply::{forwarded_error_reply, handler_error_reply};
use crate::rpc::signed::{DELIVER, denied, malformed};
use crate::rpc::{
    Answer, DeadlineBudget, DeadlineExtension, HandlerError, Incoming, ItemBuffer, Response,
    ResponseFuture, RpcError, VectoredRequest,
};
use crate::wire::signed_call::{Claims, Manifest, encode, split};
use crate::wire::{Message, ReplyStatus};

/// The requests in flight, and their number until a reply has shown its size.
const MAX_WINDOW: usize = 1024;
const INITIAL_WINDOW: usize = 128;
/// The window shrinks so that its requests, or its replies, take about this much memory.
const WINDOW_BYTES: usize = 32 << 20;
/// After this time a request frees its slot, so that unresponsive leaves do not delay the others.
const SLOT_TIME: Duration = Duration::from_millis(250);

impl Mesh {
    /// Serves a request to the method `multicast`.
    ///
    /// # Errors
    ///
    /// The request is invalid or denied, and no leaf was called; or the caller has gone.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: dropping the future cancels the calls in flight.
    pub async fn serve_multicast(self, call: Incoming) -> Result<Answer, HandlerError> {
        let (manifest, payload) = split(&call.body).map_err(malformed)?;
        let mut deliveries =
            Deliveries::new(self, call.caller.node, manifest, payload, call.lease.budget())?;
        let mut writer = call.lease.reply_items().map_err(|_| HandlerError::Draining)?;
        let mut buffer = ItemBuffer::default();
        let mut is_finished = false;
        while !is_finished {
            let mut next = Some(deliveries.next().await);
            while let Some(Some(message)) = next {
                let (head, body) = message.split();
                let Ok(()) = buffer.push(|out| {
                    out.extend_from_slice(&head);
                    out.extend_from_slice(&body);
                    Ok::<_, Infallible>(None)
                });
                next = if buffer.is_full() { None } else { deliveries.next().now_or_never() };
            }
            is_finished = next.is_some();
            if is_finished {
                buffer.push_end();
            }
            poll_fn(|cx| writer.poll_flush(&mut buffer, cx))
                .await
                .map_err(|_| HandlerError::Overran)?;
        }
        writer.finish().await.map_err(|_| HandlerError::Overran)?;
        Ok(Answer::default())
    }
}

/// The calls of one multicast request. Dropping it cancels them.
pub(super) struct Deliveries {
    mesh: Mesh,
    payload: Bytes,
    budget: DeadlineBudget,
    /// The position, the id and the encoded seal of each leaf that was not called yet.
    unsent: std::vec::IntoIter<(u64, (NodeId, Bytes))>,
    in_flight: FuturesUnordered<BoxFuture<'static, (u64, Response)>>,
    /// When each request in the window frees its slot.
    slots: BTreeMap<u64, Instant>,
    /// The number of replies so far, and their total size.
    replies: (usize, usize),
    on_extension: UnboundedSender<(u64, Duration)>,
    extensions: UnboundedReceiver<(u64, Duration)>,
}

impl Deliveries {
    pub(super) fn new(
        mesh: Mesh,
        sender: NodeId,
        manifest: Manifest,
        payload: Bytes,
        budget: DeadlineBudget,
    ) -> Result<Self, HandlerError> {
        let (claims, _) = Claims::read(&payload).map_err(malformed)?;
        mesh.check_sender(sender, &claims)?;
        if claims.is_leaf {
            return Err(denied("a leaf cannot delegate a multicast call"));
        }
        let targets = manifest.0.into_iter().flat_map(|targets| {
            let seal = encode(&targets.seal);
            targets.nodes.into_iter().map(move |node| (node, seal.clone()))
        });
        let (on_extension, extensions) = unbounded_channel();
        Ok(Self {
            mesh,
            payload,
            budget,
            unsent: Vec::from_iter((0..).zip(targets)).into_iter(),
            in_flight: FuturesUnordered::new(),
            slots: BTreeMap::new(),
            replies: (0, 0),
            on_extension,
            extensions,
        })
    }

    /// Returns the next message for the caller, until each leaf has had its reply. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Message> {
        loop {
            let now = Instant::now();
            while let Some(slot) = self.slots.first_entry().filter(|slot| *slot.get() <= now) {
                slot.remove();
            }
            while self.slots.len() < self.window()
                && let Some((id, (leaf, seal))) = self.unsent.next()
            {
                if let Err(error) = self.send(id, leaf, seal) {
                    let (status, body) = handler_error_reply(error);
                    return Some(Answer::from(body).reply(id, 0, status));
                }
                self.slots.insert(id, now + SLOT_TIME);
            }
            let next_slot = self.slots.values().next().copied().filter(|_| self.unsent.len() > 0);
            tokio::select! {
                biased;
                Some((id, by)) = self.extensions.recv() => return Some(Message::Extend { id, by }),
                reply = self.in_flight.next() => return reply.map(|(id, response)| self.on_response(id, response)),
                () = sleep_until(next_slot.unwrap_or(now)), if next_slot.is_some() => {}
            }
        }
    }

    /// Uses the mean size of the replies, so that one leaf cannot throttle the call.
    fn window(&self) -> usize {
        let (count, bytes) = self.replies;
        let size = (bytes / count.max(1)).max(self.payload.len());
        (WINDOW_BYTES / size).clamp(1, if count == 0 { INITIAL_WINDOW } else { MAX_WINDOW })
    }

    fn send(&mut self, id: u64, leaf: NodeId, seal: Bytes) -> Result<(), HandlerError> {
        let target =
            self.mesh.check_leaf(&leaf, &Claims::read(&self.payload).map_err(malformed)?.0)?;
        let mut request = hub_request(DELIVER, seal, self.budget);
        request.moved = Some(DeadlineExtension::observed(self.on_extension.clone(), id));
        let request = VectoredRequest { request, tail: vec![self.payload.clone()] };
        let max_body = self.mesh.0.core.local.limits.max_body;
        let channel = Arc::new(UnwatchedChannel { channel: target.channel, max_body });
        let response = ResponseFuture::new(channel, leaf, request);
        self.in_flight.push(response.map(move |response| (id, response)).boxed());
        Ok(())
    }

    fn on_response(&mut self, id: u64, Response { result, headers, .. }: Response) -> Message {
        self.slots.remove(&id);
        if let Ok(body) = &result {
            self.replies = (self.replies.0 + 1, self.replies.1.saturating_add(body.len()));
        }
        let (status, body) =
            result.map_or_else(forwarded_error_reply, |body| (ReplyStatus::Done, body));
        Answer { body, headers }.reply(id, 0, status)
    }
}

/// Calls a leaf without starting its health checks before the hub's next sweep. A multicast call
/// cannot fail over, and pings to all leaves in the window would add to the load that delays them.
struct UnwatchedChannel {
    channel: Arc<Channel>,
    max_body: usize,
}

impl ChannelProvider for UnwatchedChannel {
    fn channel(&self, _: &NodeId) -> Option<Arc<Channel>> {
        self.channel.is_open().then(|| Arc::clone(&self.channel))
    }

    fn connect(self: Arc<Self>, _: NodeId) -> BoxFuture<'static, Result<Arc<Channel>, RpcError>> {
        std::future::ready(Err(RpcError::Unreachable("the leaf has disconnected".into()))).boxed()
    }

    fn max_body(&self) -> usize {
        self.max_body
    }
}
