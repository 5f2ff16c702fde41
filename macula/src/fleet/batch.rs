//! Combines the equal requests of a multicast call into one request per hub.
//!
//! Guarantee: each request gets its own response. If the hub is lost, the outcome of every request
//! that it has not answered is unknown.

use std::future::poll_fn;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use nebula_util::sync::Mutex;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::task::coop::consume_budget;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use super::MULTICAST;
use super::multicast::Deliveries;
use super::send::{Address, Recipient, hub_request};
use crate::identity::NodeId;
use crate::mesh::Mesh;
use crate::rpc::client::reply_to_result;
use crate::rpc::server::error_reply::handler_error_reply;
use crate::rpc::{
    DeadlineBudget, DeadlineExtension, Executed, Phase, ReplyItems, Request, Response,
    ResponseFuture, RpcError, SentFlag, error_response,
};
use crate::wire::Message;
use crate::wire::signed_call::{MAX_SEALS, MAX_TICKETS, Manifest, SealedTargets, encode};

/// The replies of one hub that may wait for the caller, before backpressure reaches the hub.
const BUFFERED_BYTES: u32 = 4 << 20;
/// Requests that are resent in another encoding come one by one, so their batch waits for more.
const RESEND_DELAY: Duration = Duration::from_millis(10);

/// The batches of one multicast call.
#[derive(Debug)]
pub struct Batches {
    mesh: Mesh,
    runtime: Handle,
    address: Address,
    open: Mutex<Vec<Weak<Batch>>>,
}

/// Owned by the futures of its requests, so that it is cancelled with the last of them.
#[derive(Debug)]
struct Batch {
    hub: NodeId,
    request: Request,
    tail: Vec<Bytes>,
    /// `None` once the batch is being sent.
    entries: Mutex<Option<Vec<Entry>>>,
    task: Mutex<Option<AbortOnDropHandle<()>>>,
}

#[derive(Debug)]
struct Entry {
    to: Recipient,
    budget: DeadlineBudget,
    extension: Option<DeadlineExtension>,
    sent: Option<SentFlag>,
    /// `None` once it has been used.
    respond: Option<oneshot::Sender<(Response, Option<OwnedSemaphorePermit>)>>,
}

impl Batches {
    /// Creates the batches of a call from a node that is not a leaf.
    pub fn new(mesh: Mesh, runtime: Handle, address: Address) -> Arc<Self> {
        Arc::new(Self { mesh, runtime, address, open: Mutex::default() })
    }

    /// Adds a request to a batch, which is sent when any of its futures is first polled.
    ///
    /// # Cancel safety
    ///
    /// Not cancel safe: the calls of a batch are cancelled when all of its futures are dropped.
    pub fn call(
        self: &Arc<Self>,
        to: &Recipient,
        mut request: Request,
        tail: Vec<Bytes>,
        is_resend: bool,
    ) -> ResponseFuture {
        let (respond, response) = oneshot::channel();
        let budget = request.term;
        let entry = Entry {
            to: to.clone(),
            budget,
            extension: request.moved.take(),
            sent: request.sent.take(),
            respond: Some(respond),
        };
        let batch = self.join(entry, request, tail);
        let this = Arc::clone(self);
        ResponseFuture::from_future(Box::pin(async move {
            batch.task.lock().get_or_insert_with(|| {
                let run = Arc::clone(&this).run(Arc::downgrade(&batch), is_resend);
                AbortOnDropHandle::new(this.runtime.spawn(run.boxed()))
            });
            response
                .await
                .map_or_else(|_| error_response(RpcError::Disconnected, budget), |reply| reply.0)
        }))
    }

    fn join(&self, entry: Entry, request: Request, tail: Vec<Bytes>) -> Arc<Batch> {
        let mut open = self.open.lock();
        for batch in open.iter().filter_map(Weak::upgrade).filter(|other| other.hub == entry.to.hub)
        {
            let mut entries = batch.entries.lock();
            if let Some(open) =
                entries.as_mut().filter(|entries| entries.len() < MAX_SEALS * MAX_TICKETS)
                && batch.has_content(&request, &tail)
            {
                open.push(entry);
                return Arc::clone(&batch);
            }
        }
        let hub = entry.to.hub;
        let batch = Arc::new(Batch {
            hub,
            request,
            tail,
            entries: Mutex::new(Some(vec![entry])),
            task: Mutex::default(),
        });
        open.push(Arc::downgrade(&batch));
        batch
    }

    async fn run(self: Arc<Self>, batch: Weak<Batch>, is_resend: bool) {
        if is_resend {
            sleep(RESEND_DELAY).await;
        }
        self.open.lock().retain(|other| !other.ptr_eq(&batch));
        let take = |batch: Arc<Batch>| {
            Some((
                batch.hub,
                batch.request.clone(),
                batch.tail.clone(),
                batch.entries.lock().take()?,
            ))
        };
        let Some((hub, request, tail, mut entries)) = batch.upgrade().and_then(take) else {
            return;
        };
        // In this order, a request whose caller has seen it unsent is left out.
        entries.iter().flat_map(|entry| &entry.sent).for_each(SentFlag::set);
        entries.retain(|entry| entry.respond.as_ref().is_some_and(|sender| !sender.is_closed()));
        let deadline = request.term.deadline();
        let error = match self.send(hub, request, tail, &entries).await {
            Err(error) if error.executed() == Executed::No => error,
            Err(error) => unknown_outcome(error),
            Ok(replies) => unknown_outcome(distribute(replies, &mut entries, deadline).await),
        };
        for entry in &mut entries {
            entry.finish(error_response(error.clone(), entry.budget), None);
        }
    }

    async fn send(
        &self,
        hub: NodeId,
        mut request: Request,
        mut payload: Vec<Bytes>,
        entries: &[Entry],
    ) -> Result<Replies, RpcError> {
        let mesh = &self.mesh;
        let hash = mesh.wrap(&self.address, &mut request, &mut payload);
        let mut manifest = Manifest(Vec::new());
        for entries in entries.chunks(MAX_TICKETS) {
            let seal =
                mesh.seal(&hash, entries.iter().map(|entry| &entry.to), request.term.deadline());
            manifest.0.push(SealedTargets {
                nodes: entries.iter().map(|entry| entry.to.node).collect(),
                seal,
            });
            consume_budget().await;
        }
        if hub == mesh.id() {
            let local =
                Deliveries::new(mesh.clone(), hub, manifest, payload.concat().into(), request.term);
            return local.map(|replies| Replies::Local(Box::new(replies))).map_err(|error| {
                let (status, reason) = handler_error_reply(error);
                reply_to_result(status, reason).err().unwrap_or(RpcError::Draining)
            });
        }
        let request = hub_request(MULTICAST, encode(&manifest), request.term);
        let mut opening = mesh.open_vectored(hub, request, payload, None);
        (&mut opening).await.result?;
        opening.take_items().map(Replies::Remote).ok_or(RpcError::Aborted)
    }
}

impl Batch {
    fn has_content(&self, request: &Request, tail: &[Bytes]) -> bool {
        let is_same = |(a, b): (&Bytes, &Bytes)| std::ptr::eq(&**a, &**b) || a == b;
        let own = &self.request;
        (own.key, &own.headers, self.tail.len()) == (request.key, &request.headers, tail.len())
            && self.tail.iter().zip(tail).chain([(&own.body, &request.body)]).all(is_same)
    }
}

impl Entry {
    fn finish(&mut self, response: Response, permit: Option<OwnedSemaphorePermit>) {
        // The call may have been decided without this leaf.
        let _ = self.respond.take().map(|respond| respond.send((response, permit)));
    }
}

enum Replies {
    /// This node is the hub.
    Local(Box<Deliveries>),
    Remote(Box<ReplyItems>),
}

impl Replies {
    /// The end of the stream is an error for the requests that are still unanswered.
    async fn next(&mut self) -> Result<Message, RpcError> {
        let message = match self {
            Self::Local(deliveries) => deliveries.next().await,
            Self::Remote(items) => {
                poll_fn(|cx| items.poll_next(cx)).await?.and_then(|item| Message::decode(item).ok())
            }
        };
        message.ok_or(RpcError::Aborted)
    }
}

/// Passes each reply to its request, and returns why no more will come.
async fn distribute(
    mut replies: Replies,
    entries: &mut [Entry],
    mut deadline: Instant,
) -> RpcError {
    let buffer = Arc::new(Semaphore::new(BUFFERED_BYTES as usize));
    loop {
        let message = match timeout_at(deadline, replies.next()).await {
            Ok(Ok(message)) => message,
            Ok(Err(error)) => return error,
            Err(_) => return RpcError::Deadline { phase: Phase::Run },
        };
        let (Message::Reply { id, .. } | Message::Extend { id, .. }) = message else {
            return RpcError::Aborted;
        };
        let Some(entry) = usize::try_from(id).ok().and_then(|at| entries.get_mut(at)) else {
            return RpcError::Aborted;
        };
        if let Message::Reply { status, headers, body, load, .. } = message {
            let bytes = u32::try_from(body.len() + headers.block_len()).unwrap_or(u32::MAX);
            let permit = Arc::clone(&buffer).acquire_many_owned(bytes.min(BUFFERED_BYTES)).await;
            let result = reply_to_result(status, body);
            entry.finish(
                Response { result, headers, load: Some(load), term: entry.budget },
                permit.ok(),
            );
        } else if let Message::Extend { by, .. } = message
            && let Ok(granted) = entry.budget.extend(by, Instant::now())
        {
            entry.extension.iter().for_each(|extension| extension.add(granted));
            deadline = deadline.max(entry.budget.deadline());
        }
    }
}

fn unknown_outcome(error: RpcError) -> RpcError {
    match error {
        RpcError::Deadline { phase: Phase::Run } => error,
        error => RpcError::OutcomeUnknown(format!("at the leaf's hub: {error}")),
    }
}
