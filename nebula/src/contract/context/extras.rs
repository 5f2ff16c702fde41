//! Rarely used parts of a [`Context`](super::Context): its span, values attached by plugins, reply
//! headers, and the signal that its service closes.

use std::any::Any;
use std::sync::Arc;

use macula::rpc::{CallControl, Field, Headers};
use tokio_util::sync::CancellationToken;

use super::{Context, with_call_state};
use crate::contract::context::errors::ReplyHeaderError;
use crate::contract::context::trace::TraceContext;

/// Allocated when the first of these values is set.
#[derive(Clone, Default)]
pub(super) struct ContextExtras {
    /// The span in which this node serves the call, if spans are enabled.
    pub(super) span: Option<TraceContext>,
    /// Values that plugins attached for the handler, one per type.
    extensions: Vec<Arc<dyn Any + Send + Sync>>,
}

impl ContextExtras {
    pub(super) fn insert<T: Send + Sync + 'static>(&mut self, value: T) {
        self.extensions.retain(|extension| !extension.as_ref().is::<T>());
        self.extensions.push(Arc::new(value));
    }

    pub(super) fn get<T: Send + Sync + 'static>(&self) -> Option<&T> {
        self.extensions.iter().find_map(|extension| extension.as_ref().downcast_ref())
    }
}

/// The extension of a call with streams that [`Context::closing`] waits for.
struct ClosingSignal(CancellationToken);

impl Context {
    /// Resolves when a stream should end, because its service no longer accepts calls or retires a
    /// plugin. That includes a shutdown, a drain, a pause and a failed readiness check.
    ///
    /// Let an endless stream end then, so that its caller reopens it, usually on another node.
    /// Otherwise it delays a shutdown for the grace period, is aborted, and fails the shutdown. A
    /// finite stream should not use this, because its caller would take the early end for the
    /// complete stream. In a method without streams, this never resolves.
    ///
    /// ```
    /// use nebula::prelude::*;
    /// use nebula::stream::{self, StreamExt};
    ///
    /// #[service(global)]
    /// trait Prices {
    ///     #[api]
    ///     async fn watch(&self, cx: &Context) -> impl Stream<Item = u32>;
    /// }
    ///
    /// struct Ticker;
    ///
    /// impl Prices for Ticker {
    ///     async fn watch(&self, cx: &Context) -> impl Stream<Item = u32> {
    ///         stream::iter(0..).take_until(cx.closing())
    ///     }
    /// }
    /// ```
    ///
    /// This method is cancel safe.
    pub async fn closing(&self) {
        match self.unrecorded_extension::<ClosingSignal>() {
            Some(signal) => signal.0.cancelled().await,
            None => std::future::pending().await,
        }
    }

    pub(crate) fn set_closing_signal(&mut self, signal: CancellationToken) {
        self.insert_extension(ClosingSignal(signal));
    }

    /// Adds a header to the reply, even if the method returns an application error. Replaces an
    /// earlier value of the same key. Callers read it with [`Call::reply`](crate::Call::reply), or
    /// for each node with [`Replies::headers`](crate::call::Replies::headers). The limits are those of
    /// [`Call::header`](crate::Call::header).
    ///
    /// Headers can be added until the method and the plugins around it have returned: in the
    /// handler, in a task with a clone of the context, and in any plugin hook. No header is sent if
    /// the call is rejected, panics, or otherwise finishes without a result from the method. If a
    /// plugin drops the method before it returns and replies instead, the method's headers are
    /// discarded, and tasks with a clone of its context can add no more
    /// ([`ReplyHeaderError::Over`]); the plugins' headers are still sent. Calls without reply
    /// headers have no overhead.
    ///
    /// A reply stream sends its headers at its start, so it does not carry those added later.
    ///
    /// # Errors
    ///
    /// [`ReplyHeaderError`] says which limit was exceeded, or why the header cannot be sent. The
    /// headers are unchanged, and the call continues.
    pub fn reply_header(
        &self,
        key: impl AsRef<str>,
        value: impl AsRef<str>,
    ) -> Result<(), ReplyHeaderError> {
        let control = self.reply_control()?;
        let key = key.as_ref();
        let value = value.as_ref();
        let is_set = if self.is_preemptible {
            control.reply_header_of_body(key, value)?
        } else {
            control.reply_header(key, value)?
        };
        if is_set { Ok(()) } else { Err(ReplyHeaderError::Over) }
    }

    /// Like [`reply_header`](Self::reply_header), for a field.
    pub(crate) fn reply_field(&self, field: &impl Field) -> Result<(), ReplyHeaderError> {
        let control = self.reply_control()?;
        let is_set = if self.is_preemptible {
            control.reply_field_of_body(field)
        } else {
            control.reply_field(field)
        };
        if is_set { Ok(()) } else { Err(ReplyHeaderError::Over) }
    }

    fn reply_control(&self) -> Result<&CallControl, ReplyHeaderError> {
        self.shared_control().filter(|_| !self.is_detached_clone).ok_or(ReplyHeaderError::Elsewhere)
    }

    /// The reply headers that the method and the plugins have [added](Self::reply_header) so far.
    /// Tests read them from a [detached](Self::detached) context. Empty for a context that was
    /// cloned on a thread that is not running the call.
    pub fn reply_headers(&self) -> Headers {
        match self.control.get() {
            Some(control) => control.reply_headers(),
            None => with_call_state(|state| Some(state.control.as_ref()?.reply_headers()))
                .flatten()
                .unwrap_or_default(),
        }
    }
}

/// Guards a handler that a plugin may drop in order to reply itself. If the guard is dropped before
/// [`disarm`](Self::disarm) is called, the handler's reply headers are discarded.
pub(crate) struct ReplyHeadersGuard<'c>(Option<&'c Context>);

impl<'c> ReplyHeadersGuard<'c> {
    /// Creates the guard. `handler_cx` is the handler's context, and `cx` is the call's.
    pub(crate) fn new(handler_cx: &mut Context, cx: &'c Context) -> Self {
        handler_cx.is_preemptible = true;
        Self(Some(cx))
    }

    pub(crate) fn disarm(mut self) {
        self.0 = None;
    }
}

impl Drop for ReplyHeadersGuard<'_> {
    fn drop(&mut self) {
        let Some(cx) = self.0 else { return };
        match cx.control.get() {
            Some(control) => control.give_up_body(),
            // Without a `CallControl` there are no reply headers, and no context clone that could
            // add one.
            None => {
                with_call_state(|state| state.control.as_ref().map(CallControl::give_up_body));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use macula::rpc::DeadlineBudget;
    use tokio::time::Instant;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn reply_headers_are_shared_by_all_contexts_of_a_call() {
        let time_budget = DeadlineBudget::new(Instant::now() + SECOND, SECOND, 3);
        let cx = Context::new(None, time_budget, None, Headers::new());
        let elsewhere = |cx: &Context| {
            std::thread::scope(|scope| scope.spawn(|| cx.reply_header("k", "v")).join().unwrap())
        };
        assert_eq!(elsewhere(&cx), Err(ReplyHeaderError::Elsewhere));
        let off_thread = std::thread::scope(|scope| scope.spawn(|| cx.clone()).join().unwrap());
        let mut scope = cx.scope();
        let entered = scope.enter(|| {
            assert!(cx.reply_headers().is_empty(), "no reply header was set yet");
            let twin = cx.local_clone();
            twin.reply_header("twin", "1").unwrap();
            (twin, cx.clone())
        });
        let (twin, clone) = entered.unwrap();
        assert_eq!(elsewhere(&clone), Ok(()), "a clone must work on any thread");
        assert_eq!(off_thread.reply_header("k", "v"), Err(ReplyHeaderError::Elsewhere));
        assert!(off_thread.reply_headers().is_empty());
        let sent = scope.end();
        assert_eq!(sent.iter().collect::<Vec<_>>(), [("k", "v"), ("twin", "1")]);
        assert_eq!(twin.reply_headers(), sent);
        assert_eq!(clone.reply_header("late", "1"), Err(ReplyHeaderError::Over));
        // A test reads the reply headers of a handler.
        let alone = Context::detached(SECOND);
        alone.reply_header("k", "v").unwrap();
        assert_eq!(alone.reply_headers().get("k"), Some("v"));
        let wrong = alone.reply_header("K", "v").unwrap_err();
        assert!(wrong.to_string().starts_with("header key must be 1 to 64 bytes"), "{wrong}");
    }
}
