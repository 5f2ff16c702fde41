//! The streams of a call that a service of this process runs.

use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::rpc::{CallControl, Executed, Phase, RpcError};
use tokio::sync::oneshot;
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep_until};

use super::local_handler::LocalEnd;
use crate::client::plan::StreamOptions;
use crate::client::streams::source::OpenedItems;
use crate::context::Context as CallContext;
use crate::service::failure::Failure;
use crate::service::served::ServedService;
use crate::service::streams::idle::IdleTimer;
use crate::service::streams::input::InputSlot;
use crate::service::streams::output::{EncodeItems, HandlerOutput};
use crate::service::streams::stop::StopRule;

/// The streams of one attempt.
pub(super) struct LocalStreams {
    /// Resolves when the handler begins to send items.
    opened: oneshot::Receiver<Box<dyn EncodeItems>>,
    /// The number of items that it has sent.
    sent: Arc<AtomicU64>,
    stop: StopRule,
    upload: Option<UploadLimits>,
}

/// The limits of a caller that sends a stream, until the method replies or opens its own.
struct UploadLimits {
    input: Arc<dyn InputSlot>,
    idle: IdleTimer,
    reply_timeout: Duration,
    /// Runs once the handler has read all of its input.
    reply: Option<Pin<Box<Sleep>>>,
}

impl UploadLimits {
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Box<Failure>> {
        let progress = self.input.progress();
        let Some(read_at) = progress.read_at() else {
            return self.idle.poll(progress.items(), task).map(|()| RpcError::Idle.into());
        };
        let deadline = || Box::pin(sleep_until(read_at + self.reply_timeout));
        ready!(unconstrained(self.reply.get_or_insert_with(deadline)).poll_unpin(task));
        Poll::Ready(Box::new(Failure::Late(Phase::Run, Executed::Yes)))
    }
}

impl LocalStreams {
    /// Adds the place for the items of the handler to its context.
    pub(super) fn new(
        options: StreamOptions,
        (served, position): (&Arc<ServedService>, u16),
        cx: &mut CallContext,
        input: Option<Arc<dyn InputSlot>>,
    ) -> Self {
        let (sent, opened) = HandlerOutput::for_caller(cx);
        let stop = StopRule::new(served, position, input.clone());
        let StreamOptions { idle, reply_timeout } = options;
        let limits =
            |input| UploadLimits { input, idle: IdleTimer::new(idle), reply_timeout, reply: None };
        Self { opened, sent, stop, upload: input.map(limits) }
    }

    /// Runs the handler until it ends or begins to send items.
    pub(super) async fn run(
        self,
        mut handler: BoxFuture<'static, LocalEnd>,
        control: CallControl,
    ) -> LocalEnd {
        let Self { opened, sent, mut stop, mut upload } = self;
        // The handler may send its items and end with the last of the task's budget.
        let mut opened = unconstrained(opened).fuse();
        let begun = poll_fn(|task| {
            let ended = poll_handler(&mut handler, &stop, task);
            if let Poll::Ready(Ok(items)) = opened.poll_unpin(task) {
                return Poll::Ready(Ok((items, ended)));
            }
            let failure = match (ended, stop.poll(None, task), &mut upload) {
                (Poll::Ready(ended), ..) => return Poll::Ready(Err(ended)),
                (_, Poll::Ready(reason), _) => reason.into(),
                (.., Some(upload)) => ready!(upload.poll(task)),
                (.., None) => return Poll::Pending,
            };
            Poll::Ready(Err(LocalEnd::Failed(None, failure)))
        });
        let (items, ended) = match begun.await {
            Ok(opened) => opened,
            Err(ended) => return ended,
        };
        if let Poll::Ready(ended) = ended {
            handler = ready(ended).boxed();
        }
        let call = poll_fn(move |task| match poll_handler(&mut handler, &stop, task) {
            Poll::Ready(LocalEnd::Failed(_, failure)) => Poll::Ready(Err(failure)),
            Poll::Ready(_) => Poll::Ready(Ok(())),
            Poll::Pending => {
                stop.poll(Some(sent.load(Relaxed)), task).map(|reason| Err(reason.into()))
            }
        });
        let items = OpenedItems::Here { items, call: call.boxed() };
        LocalEnd::Opened(Box::new(items), control.reply_headers())
    }
}

fn poll_handler(
    handler: &mut BoxFuture<'static, LocalEnd>,
    stop: &StopRule,
    task: &mut Context<'_>,
) -> Poll<LocalEnd> {
    let polled = handler.poll_unpin(task);
    match stop.poll_input(task) {
        Poll::Ready(reason) => Poll::Ready(LocalEnd::Failed(None, reason.into())),
        Poll::Pending => polled,
    }
}
