//! Runs the `after` hooks of plugins at the end of a call.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{self, Poll, ready};

use tokio::time::Instant;

use super::erased::HostedPlugin;
use super::finished::{Ended, Finished};
use crate::context::Context;
use crate::service::failure::Failure;
use crate::service::handler::ErasedHandlerFuture;
use crate::service::info::MethodInfo;
use crate::service::payload::TypedPayload;
use crate::service::served::ServedService;
use crate::util::panics::panic_message;

/// Runs the `after` hooks of a call exactly once, even if the call is dropped.
pub(crate) struct AfterHooksGuard {
    pub(super) service: Arc<ServedService>,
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
        values: &mut dyn TypedPayload,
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
        values: &mut dyn TypedPayload,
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

    /// Runs the `after` hooks, unless they have run.
    pub(super) fn report(&mut self, ended: Ended<'_>, mut values: Option<&mut dyn TypedPayload>) {
        let Some(began) = self.began.take() else { return };
        let (method, cx, elapsed) = (self.method, &self.cx, began.elapsed());
        for HostedPlugin { plugin, host } in &self.service.chain().after {
            let values = values.as_mut().map(|values| &mut **values as _);
            let mut finished = Finished { method, cx, host, elapsed, ended, values };
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| plugin.after(&mut finished))) {
                let (plugin, message) = (plugin.name(), panic_message(panic));
                tracing::error!(%plugin, %message, "a plugin panicked after a call");
            }
        }
    }
}

impl Drop for AfterHooksGuard {
    fn drop(&mut self) {
        self.report(Ended::Cancelled, None);
    }
}
