//! Calls inside the `around` hooks of plugins.

use std::any::Any;
use std::fmt;
use std::future::poll_fn;
use std::ops::{Deref, DerefMut};
use std::panic::resume_unwind;
use std::pin::Pin;
use std::task::{self, Poll, ready};

use macula::rpc::StopReason;
use pin_project_lite::pin_project;

use super::call_state::{PluginCall, Progress};
use super::end::{AfterHooksGuard, HookedService};
use super::erased::PluginLink;
use super::finished::Ended;
use super::inbound::Inbound;
use super::refusal::Refusal;
use crate::context::{Context, HandlerReplyHeadersGuard};
use crate::service::failure::Failure;
use crate::service::handler::ErasedHandlerFuture;
use crate::service::info::MethodInfo;
use crate::service::payload::TypedArgsAndReply;
use crate::util::panics::panic_message;

/// A call inside an `around` hook: an [`Inbound`] that can continue with [`next`](Self::next).
pub struct Around<'c> {
    call: Inbound<'c>,
    /// The remaining plugins, the outermost first.
    rest: &'c [PluginLink],
    service: &'c dyn HookedService,
}

impl Around<'_> {
    /// Runs the remaining plugins and then the method, and returns once there is a reply. If the
    /// call has already been [answered](Inbound::answer), nothing runs. The method runs at most
    /// once: a second call of `next` is refused.
    ///
    /// Dropping the future cancels the remaining plugins and the method at their next await.
    ///
    /// # Errors
    ///
    /// A remaining plugin refused the call.
    pub async fn next(&mut self) -> Result<(), Refusal> {
        let Self { call: Inbound { method, cx, call, .. }, rest, service } = self;
        if call.is_answered() {
            return if call.progress.ran { Err(already_continued()) } else { Ok(()) };
        }
        let Some((PluginLink { plugin, host }, rest)) = rest.split_first() else {
            return run_method(*service, method, cx, call).await;
        };
        let inbound = Inbound { method, cx, host, call: call.reborrow() };
        plugin.around(Around { call: inbound, rest, service: *service }).await?;
        if call.is_answered() { Ok(()) } else { Err(unanswered(&plugin.name())) }
    }
}

/// Runs the method. Its context contains the values that plugins have added to `plugin_cx`.
async fn run_method(
    service: &dyn HookedService,
    method: &MethodInfo,
    plugin_cx: &Context,
    call: &mut PluginCall<'_>,
) -> Result<(), Refusal> {
    if call.values.args().is_none() {
        return Err(already_continued());
    }
    let mut cx = plugin_cx.local_clone();
    let watched = HandlerReplyHeadersGuard::new(&mut cx, plugin_cx);
    let Ok(mut handler) = service.dispatch().start_handler(method.position(), cx, call.values)
    else {
        return Err(Refusal::Unavailable("takes no calls now".into()));
    };
    call.progress.ran = true;
    // The handler of a method never refuses a call.
    let _ = poll_fn(|task| handler.as_mut().poll(task, call.values)).await;
    watched.returned();
    Ok(())
}

fn already_continued() -> Refusal {
    Refusal::Failed("a plugin went on with a call twice".into())
}

fn unanswered(plugin: &str) -> Refusal {
    let reason = format!("the plugin `{plugin}` neither answered the call nor went on with it");
    Refusal::Failed(reason)
}

/// A call with the state that its `around` hooks need.
pub(crate) struct AroundHooksState {
    end: AfterHooksGuard,
    values: Box<dyn TypedArgsAndReply>,
    progress: Progress,
}

/// The result of the `around` hooks, or the payload of a panic.
pub(super) type AroundHooksResult = Result<Result<(), Refusal>, Box<dyn Any + Send>>;

/// The values of a completed call, and its result.
pub(super) type CallValuesAndResult = (Box<dyn TypedArgsAndReply>, Result<(), Box<Failure>>);

pin_project! {
    /// The future of the `around` hooks of a call. It returns the values of the call at its end.
    struct AroundFuture<F> {
        #[pin]
        future: F,
    }
}

/// Converts the future of the `around` hooks of a call to a handler.
pub(super) fn around_future<F>(future: F) -> Pin<Box<dyn ErasedHandlerFuture>>
where
    F: Future<Output = CallValuesAndResult> + Send + 'static,
{
    Box::pin(AroundFuture { future })
}

impl AroundHooksState {
    /// Creates a call that takes ownership of the values.
    pub(super) fn new(
        end: AfterHooksGuard,
        values: &mut dyn TypedArgsAndReply,
        progress: Progress,
    ) -> Self {
        Self { end, values: values.take(), progress }
    }

    /// Returns the call for the outermost plugin.
    pub(super) fn around(&mut self) -> Option<Around<'_>> {
        let Self { end: AfterHooksGuard { service, method, cx, .. }, values, progress } = self;
        let (PluginLink { host, .. }, rest) = service.around().split_first()?;
        let call = PluginCall { values: &mut **values, progress };
        Some(Around { call: Inbound { method, cx, host, call }, rest, service: &**service })
    }

    /// Runs the `after` hooks, and returns the values and the result of the call.
    pub(super) fn ended(mut self, caught: AroundHooksResult) -> CallValuesAndResult {
        let executed = self.progress.ran;
        let refusal = match caught {
            Ok(Ok(())) if self.values.reply().is_some() => None,
            Ok(Ok(())) => {
                let top = self.end.service.around().first();
                Some(unanswered(&top.map(|link| link.plugin.name()).unwrap_or_default()))
            }
            Ok(Err(refusal)) => Some(refusal),
            Err(panic) => {
                let message = panic_message(panic);
                if executed {
                    self.end.report(Ended::Panicked(&message), None);
                    // The caller catches this panic, as it does for a method without plugins.
                    resume_unwind(Box::new(message));
                }
                Some(Refusal::Failed(format!("a plugin around it panicked: {message}")))
            }
        };
        let has_returned = self.values.reply().is_some();
        let ended = match refusal {
            None => Ok(()),
            Some(refusal @ Refusal::Unavailable(_))
                if executed && !has_returned && !cfg!(mutant = "stopped_method_has_panicked") =>
            {
                self.end.report(Ended::Refused(&refusal), None);
                // For a caller on another node, who gets this reason instead of the error.
                self.end.cx.control().set_stop_reason(StopReason::Closing);
                Err(StopReason::Closing.into())
            }
            Some(refusal) => Err(Failure::refused(refusal, executed)),
        };
        self.end.report_result(&ended, &mut *self.values);
        if ended.is_err() {
            self.progress.restore_args(&mut *self.values);
        }
        (self.values, ended)
    }
}

impl<F: Future<Output = CallValuesAndResult> + Send> ErasedHandlerFuture for AroundFuture<F> {
    fn poll(
        self: Pin<&mut Self>,
        task: &mut task::Context<'_>,
        values: &mut dyn TypedArgsAndReply,
    ) -> Poll<Result<(), Box<Failure>>> {
        let (mut own, ended) = ready!(self.project().future.poll(task));
        values.swap(&mut *own);
        Poll::Ready(ended)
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
