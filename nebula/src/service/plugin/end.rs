//! Runs the `after` hooks of plugins at the end of a call.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};

use tokio::time::Instant;

use super::erased::PluginLink;
use super::finished::{CompletedCall, Ended};
use crate::context::Context;
use crate::service::failure::Failure;
use crate::service::handler::ErasedHandlerFuture;
use crate::service::info::MethodInfo;
use crate::service::payload::TypedArgsAndReply;
use crate::service::serve::Dispatch;
use crate::util::panics::panic_message;

/// A service whose calls pass through hooks, as far as a running call needs it.
pub(crate) trait HookedService: Send + Sync {
    /// The plugins with an `around` hook, the outermost first.
    fn around(&self) -> &[PluginLink];
    /// Runs the `after` hooks of a call.
    fn after(&self, call: &mut CompletedCall<'_>);
    /// The dispatcher of its methods.
    fn dispatch(&self) -> &dyn Dispatch;
}

/// Runs the `after` hooks of a call exactly once, even if the call is dropped.
pub(crate) struct AfterHooksGuard {
    pub(super) service: Arc<dyn HookedService>,
    pub(super) method: &'static MethodInfo,
    pub(super) cx: Context,
    /// The start of the call, until the `after` hooks have run. `None` if there are no such hooks.
    pub(super) began: Option<Instant>,
}

impl AfterHooksGuard {
    /// Polls the handler of the call, and runs the `after` hooks at its end.
    #[inline(never)]
    pub(crate) fn watch(
        &mut self,
        handler: Pin<&mut dyn ErasedHandlerFuture>,
        values: &mut dyn TypedArgsAndReply,
        task: &mut task::Context<'_>,
    ) -> Poll<Result<(), Box<Failure>>> {
        match catch_unwind(AssertUnwindSafe(|| handler.poll(task, values))) {
            Ok(polled) => {
                let ended = ready!(polled);
                self.report_result(&ended, values);
                Poll::Ready(ended)
            }
            Err(panic) => {
                let message = panic_message(panic);
                self.report(Ended::Panicked(&message), None);
                // The caller catches this panic, as it does without `after` hooks.
                resume_unwind(Box::new(message))
            }
        }
    }

    /// Runs the `after` hooks with the result of the call.
    pub(super) fn report_result(
        &mut self,
        ended: &Result<(), Box<Failure>>,
        values: &mut dyn TypedArgsAndReply,
    ) {
        if self.began.is_none() {
            return;
        }
        match ended.as_ref().map_err(Box::as_ref) {
            Ok(()) if values.is_error() => self.report(Ended::Failed, Some(values)),
            Ok(()) => self.report(Ended::Replied, Some(values)),
            Err(Failure::Refused { refusal, .. }) => self.report(Ended::Refused(refusal), None),
            Err(_) => self.report(Ended::Cancelled, None),
        }
    }

    pub(super) fn report(&mut self, ended: Ended<'_>, values: Option<&mut dyn TypedArgsAndReply>) {
        if let Some(began) = self.began.take() {
            let Self { service, method, cx, .. } = &*self;
            service.after(&mut CompletedCall {
                method,
                cx,
                elapsed: began.elapsed(),
                ended,
                values,
            });
        }
    }
}

impl Drop for AfterHooksGuard {
    fn drop(&mut self) {
        self.report(Ended::Cancelled, None);
    }
}
