//! [`Runner`]: the part of a handler that a connection keeps between its calls of one method.

use std::sync::Arc;
use std::task::{Context, Poll, ready};

use super::{Answer, Handler, HandlerError, HandlerFuture, Incoming};

/// Runs the calls of one peer to one method, one after the other. See [`Handler::runner`].
///
/// A runner is used again only after its call has returned. It is dropped to cancel a call, after a
/// panic, and when it has been idle for at most 200 ms.
pub trait Runner: Send {
    /// Starts a call. With a `task`, also polls it once. Without one, the call may block, and so
    /// must only be prepared for [`poll`](Self::poll).
    fn start(
        &mut self,
        call: Incoming,
        task: Option<&mut Context<'_>>,
    ) -> Poll<Result<Answer, HandlerError>>;

    /// Polls the call that is pending.
    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Result<Answer, HandlerError>>;

    /// Announces that the pending call is worth listing for operators. That happens after its first
    /// poll. For a method whose calls take under 2 ms, it happens only if the call turns out to be
    /// slower, within 200 ms.
    fn track(&mut self) {}
}

/// The runner of a handler that has none of its own.
pub(super) struct FutureRunner {
    handler: Arc<dyn Handler>,
    running: Option<HandlerFuture>,
}

impl FutureRunner {
    pub(super) fn new(handler: Arc<dyn Handler>) -> Self {
        Self { handler, running: None }
    }
}

impl Runner for FutureRunner {
    fn start(
        &mut self,
        call: Incoming,
        task: Option<&mut Context<'_>>,
    ) -> Poll<Result<Answer, HandlerError>> {
        self.running = Some(self.handler.handle(call));
        task.map_or(Poll::Pending, |task| self.poll(task))
    }

    fn poll(&mut self, task: &mut Context<'_>) -> Poll<Result<Answer, HandlerError>> {
        let Some(running) = &mut self.running else { return Poll::Pending };
        let result = ready!(running.as_mut().poll(task));
        self.running = None;
        Poll::Ready(result)
    }
}
