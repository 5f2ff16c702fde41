//! Adapts `tower` layers as plugins.
//!
//! A layer wraps owned `'static` requests, but a call is borrowed and cannot be moved into one. The
//! innermost service therefore only asks the plugin, over a channel, to run the call. The plugin
//! polls the call concurrently with the layer's future, and sends the result back. The method is
//! always polled by the plugin, whether the layer keeps, drops or spawns its futures, and is
//! dropped when the layer stops waiting for it.

use std::borrow::Cow;
use std::error::Error;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::task::{self, Poll};

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use nebula_util::sync::Mutex;
use tokio::sync::{mpsc, oneshot};
use tower_layer::Layer;
use tower_service::Service;

use crate::contract::context::header_reads::HeaderReads;
use crate::serve::plugin::{Around, Plugin, Refusal};

/// The error type that `tower` services convert into.
type BoxError = Box<dyn Error + Send + Sync>;

/// Wraps the calls of a service in a `tower` [`Layer`]. Needs the feature `tower`.
///
/// The layer is applied once, and the resulting service is cloned for each call, as is usual with
/// `tower`; state such as counters must therefore be shared between clones. The layer receives a
/// [`TowerCall`] and returns a [`TowerReply`]. The call itself is not moved, and nothing is encoded.
/// The method runs at most once; a layer that retries receives an error the second time. A layer
/// that drops its inner future cancels the method.
///
/// An error from the layer rejects the call. A [`Refusal`] is passed through, and any other error
/// becomes [`Refusal::Failed`].
///
/// Each call needs additional channels in both directions, so a custom plugin is cheaper if it
/// covers your use case.
///
/// ```
/// use nebula::plugins::TowerPlugin;
///
/// let plugin = TowerPlugin::new("as_it_is", tower_layer::Identity::new());
/// # drop(plugin);
/// ```
pub struct TowerPlugin<S> {
    name: Cow<'static, str>,
    /// In a mutex because services need not be `Sync`.
    service: Mutex<S>,
}

/// A call, as a layer receives it. A clone refers to the same call.
#[derive(Clone, Debug)]
pub struct TowerCall {
    service: &'static str,
    method: &'static str,
    idempotent: bool,
    caller: Option<NodeId>,
    /// Tells a `Cache` whether the layer has read the caller.
    reads: Option<HeaderReads>,
    requests: mpsc::Sender<TowerReplySender>,
}

/// Sends the result of the call to the innermost service.
type TowerReplySender = oneshot::Sender<Result<TowerReply, Refusal>>;

/// The outcome of a call, which a layer receives and returns. The reply itself stays in the call.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct TowerReply {
    /// Whether the reply is an application error.
    pub is_error: bool,
}

/// The innermost service, which continues the call.
#[derive(Clone, Copy, Debug, Default)]
pub struct TowerNext;

impl<S> TowerPlugin<S>
where
    S: Service<TowerCall, Response = TowerReply> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
{
    /// Creates a plugin with this name that applies the layer to all calls.
    pub fn new(
        name: impl Into<Cow<'static, str>>,
        layer: impl Layer<TowerNext, Service = S>,
    ) -> Self {
        let service = Mutex::new(layer.layer(TowerNext));
        Self { name: name.into(), service }
    }
}

impl TowerCall {
    /// The wire name of the service.
    pub fn service(&self) -> &'static str {
        self.service
    }

    /// The wire name of the method.
    pub fn method(&self) -> &'static str {
        self.method
    }

    /// Whether the method is idempotent.
    pub fn is_idempotent(&self) -> bool {
        self.idempotent
    }

    /// The authenticated id of the calling node; `None` if the client has no node.
    pub fn caller(&self) -> Option<NodeId> {
        self.reads.iter().for_each(HeaderReads::record_caller);
        self.caller
    }
}

impl Service<TowerCall> for TowerNext {
    type Response = TowerReply;
    type Error = Refusal;
    type Future = BoxFuture<'static, Result<TowerReply, Refusal>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Refusal>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, call: TowerCall) -> Self::Future {
        async move {
            let already_finished = || Refusal::Failed("the call has already finished".into());
            let (sender, result) = oneshot::channel();
            call.requests.send(sender).await.map_err(|_| already_finished())?;
            result.await.unwrap_or_else(|_| Err(already_finished()))
        }
        .boxed()
    }
}

/// Downcasts the error to a `Refusal`, or wraps its message in one.
fn into_refusal(error: BoxError) -> Refusal {
    match error.downcast() {
        Ok(refusal) => *refusal,
        Err(error) => Refusal::Failed(error.to_string()),
    }
}

#[macula_macros::plugin]
impl<S> Plugin for TowerPlugin<S>
where
    S: Service<TowerCall, Response = TowerReply> + Clone + Send + 'static,
    S::Future: Send,
    S::Error: Into<BoxError>,
{
    fn name(&self) -> Cow<'static, str> {
        self.name.clone()
    }

    async fn around(&self, mut call: Around<'_>) -> Result<(), Refusal> {
        let (requests, mut receiver) = mpsc::channel(1);
        let request = TowerCall {
            service: call.service(),
            method: call.method(),
            idempotent: call.is_idempotent(),
            caller: call.context().unrecorded_caller().map(|caller| caller.id),
            reads: call.context().unrecorded_extension().cloned(),
            requests,
        };
        let mut service = self.service.lock().clone();
        let mut response = pin!(async move {
            poll_fn(|cx| service.poll_ready(cx)).await?;
            service.call(request).await
        });
        let result = loop {
            let mut sender: TowerReplySender = tokio::select! {
                biased;
                result = &mut response => break result,
                Some(sender) = receiver.recv() => sender,
            };
            let inner_result = tokio::select! {
                biased;
                result = &mut response => break result,
                // The layer has dropped its inner future, so the call is dropped too.
                () = sender.closed() => continue,
                inner_result = call.next() => inner_result,
            };
            let inner_result = inner_result.map(|()| TowerReply { is_error: call.is_error() });
            sender.send(inner_result).discard("the layer has its own result");
        };
        result.map(drop).map_err(|error| into_refusal(error.into()))
    }
}

impl<S> fmt::Debug for TowerPlugin<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TowerPlugin").field("name", &self.name).finish_non_exhaustive()
    }
}
