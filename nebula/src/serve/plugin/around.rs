//! The view of a call that a plugin's `around` hook receives.

use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::panic::resume_unwind;
use std::pin::Pin;
use std::task::{self, Poll, ready};
use std::{fmt, thread};

use macula::rpc::StopReason;
use nebula_util::panics::panic_message;
use pin_project_lite::pin_project;

use super::call::{Ended, HookProgress, Inbound};
use super::chain::AfterHooksGuard;
use super::erased::HostedPlugin;
use super::refusal::Refusal;
use crate::contract::context::ReplyHeadersGuard;
use crate::contract::payload::values::TypedPayload;
use crate::serve::failure::Failure;
use crate::serve::input::ErasedHandlerFuture;
use crate::serve::served::ServedService;

/// A call inside an `around` hook: an [`Inbound`] that can continue with [`next`](Self::next).
pub struct Around<'c> {
    call: Inbound<'c>,
    /// The remaining plugins, the outermost first.
    remaining_plugins: &'c [HostedPlugin],
    service: &'c ServedService,
}

impl Around<'_> {
    /// Runs the remaining plugins and then the method, and returns once there is a reply. If the
    /// call has already been [answered](Inbound::answer), nothing runs. The method runs at most
    /// once: a second call of `next` is rejected.
    ///
    /// # Errors
    ///
    /// A remaining plugin rejected the call.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the remaining plugins and the method at their next await.
    pub async fn next(&mut self) -> Result<(), Refusal> {
        if self.call.is_answered() {
            return if self.call.progress.method_started {
                Err(next_called_twice())
            } else {
                Ok(())
            };
        }
        let Some((HostedPlugin { plugin, host }, remaining_plugins)) =
            self.remaining_plugins.split_first()
        else {
            return run_method(self.service, &mut self.call).await;
        };
        let Inbound { method, cx, values, progress, .. } = &mut self.call;
        let call = Inbound { method, cx, host, values: &mut **values, progress };
        plugin.around(Around { call, remaining_plugins, service: self.service }).await?;
        if self.call.is_answered() { Ok(()) } else { Err(unanswered(&plugin.name())) }
    }
}

/// Runs the method. Its context contains the extensions that plugins have added to `call`.
async fn run_method(service: &ServedService, call: &mut Inbound<'_>) -> Result<(), Refusal> {
    if call.values.args().is_none() {
        return Err(next_called_twice());
    }
    let mut cx = call.cx.local_clone();
    let headers_guard = ReplyHeadersGuard::new(&mut cx, call.cx);
    let method_index = call.method.position();
    let Ok(mut handler) = service.dispatch().start_handler(method_index, cx, call.values) else {
        return Err(Refusal::Unavailable("is not accepting calls".into()));
    };
    call.progress.method_started = true;
    // Only the handler of a keyed service can reject a call or stop its method.
    if let Err(failure) = poll_fn(|cx| handler.as_mut().poll(cx, call.values)).await {
        let Failure::Refused { refusal, executed } = *failure else {
            return Err(Refusal::Unavailable("aborted the method".into()));
        };
        call.progress.method_started = executed;
        return Err(refusal);
    }
    headers_guard.disarm();
    Ok(())
}

fn next_called_twice() -> Refusal {
    Refusal::Failed("a plugin called `next` twice for one call".into())
}

fn unanswered(plugin: &str) -> Refusal {
    let reason = format!("plugin `{plugin}` neither answered the call nor called `next`");
    Refusal::Failed(reason)
}

/// The state of a call while its `around` hooks run. It owns the call's values until the hooks
/// finish.
pub(crate) struct AroundCall {
    pub(super) after_hooks: AfterHooksGuard,
    pub(super) values: Box<dyn TypedPayload>,
    pub(super) progress: HookProgress,
}

pin_project! {
    /// Adapts the `around` hooks of a call to a handler. The future's output is that of
    /// [`AroundCall::finish`].
    pub(super) struct AroundHandler<F> {
        #[pin]
        pub(super) future: F,
    }
}

impl AroundCall {
    /// Returns the call for the outermost plugin.
    pub(super) fn around(&mut self) -> Option<Around<'_>> {
        let Self { after_hooks: AfterHooksGuard { service, method, cx, .. }, values, progress } =
            self;
        let (HostedPlugin { host, .. }, remaining_plugins) =
            service.chain().around.split_first()?;
        let call = Inbound { method, cx, host, values: &mut **values, progress };
        Some(Around { call, remaining_plugins, service })
    }

    /// Runs the `after` hooks, and returns the values and the result of the call.
    pub(super) fn finish(
        mut self,
        caught: thread::Result<Result<(), Refusal>>,
    ) -> (Box<dyn TypedPayload>, Result<(), Box<Failure>>) {
        let executed = self.progress.method_started;
        let refusal = match caught {
            Ok(Ok(())) if self.values.reply().is_some() => None,
            Ok(Ok(())) => {
                let outermost = self.after_hooks.service.chain().around.first();
                Some(unanswered(&outermost.map(|hosted| hosted.plugin.name()).unwrap_or_default()))
            }
            Ok(Err(refusal)) => Some(refusal),
            Err(panic) => {
                let message = panic_message(panic);
                if executed {
                    self.after_hooks.report(Ended::Panicked(&message), None);
                    // The caller catches this panic, as it does for a method without plugins.
                    resume_unwind(Box::new(message));
                }
                Some(Refusal::Failed(format!("a plugin's `around` hook panicked: {message}")))
            }
        };
        let has_returned = self.values.reply().is_some();
        let result = match refusal {
            None => Ok(()),
            Some(refusal @ Refusal::Unavailable(_)) if executed && !has_returned => {
                self.after_hooks.report(Ended::Refused(&refusal), None);
                // A remote caller receives the stop reason instead of the handler error.
                self.after_hooks.cx.control().set_stop_reason(StopReason::Closing);
                Err(StopReason::Closing.into())
            }
            Some(refusal) => Err(Failure::refused(refusal, executed)),
        };
        self.after_hooks.report_result(&result, &mut *self.values);
        if result.is_err() {
            self.progress.restore_args(&mut *self.values);
        }
        (self.values, result)
    }
}

impl<F> ErasedHandlerFuture for AroundHandler<F>
where
    F: Future<Output = (Box<dyn TypedPayload>, Result<(), Box<Failure>>)> + Send,
{
    fn poll(
        self: Pin<&mut Self>,
        cx: &mut task::Context<'_>,
        values: &mut dyn TypedPayload,
    ) -> Poll<Result<(), Box<Failure>>> {
        let (mut final_values, result) = ready!(self.project().future.poll(cx));
        values.swap(&mut *final_values);
        Poll::Ready(result)
    }
}

impl<'c> Deref for Around<'c> {
    type Target = Inbound<'c>;

    fn deref(&self) -> &Inbound<'c> {
        &self.call
    }
}

impl DerefMut for Around<'_> {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.call
    }
}

impl fmt::Debug for Around<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Around").field(&self.call).finish()
    }
}
