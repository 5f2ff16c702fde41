//! Runs a local or remote call through a service's plugin chain: the `before` hooks, then the
//! `around` hooks or the handler, and finally the `after` hooks.

// Most plugins need only `before` or `after`, and should not pay for the boxed future of `around`.
// The trade-off is that all `before` hooks run ahead of the first `around`.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{self, Poll, ready};

use macula::rpc::RpcError;
use nebula_util::panics::panic_message;
use tokio::time::Instant;

use super::around::AroundCall;
use super::call::{Ended, Finished, HookProgress, Inbound};
use super::erased::HostedPlugin;
use super::hooks::Hooks;
use super::in_flight::CallsInFlight;
use super::refusal::Refusal;
use crate::contract::context::Context;
use crate::contract::info::MethodInfo;
use crate::contract::payload::values::TypedPayload;
use crate::serve::execution::running::HandlerExecution;
use crate::serve::failure::Failure;
use crate::serve::input::ErasedHandlerFuture;
use crate::serve::served::ServedService;
use crate::serve::slot::ServiceSlot;

/// The plugins of a service in their order. A chain is immutable: if the plugins change, the
/// service gets a new chain, and running calls keep the old one.
#[derive(Default)]
pub(crate) struct PluginChain {
    /// The outermost first.
    before: Box<[HostedPlugin]>,
    /// The outermost first.
    pub(super) around: Box<[HostedPlugin]>,
    /// The innermost first.
    pub(super) after: Box<[HostedPlugin]>,
    /// For each plugin with call hooks, the count of its calls in flight. A plugin that is retired
    /// (removed, replaced or restarted) waits for those calls before it stops.
    in_flight: Box<[Arc<CallsInFlight>]>,
    /// The service's slot, in which a call finds the current chain if this one is outdated.
    slot: Weak<ServiceSlot>,
}

impl PluginChain {
    /// Creates a chain from plugins in their order, the outermost first.
    pub(crate) fn new(
        plugins: &[HostedPlugin],
        in_flight: Box<[Arc<CallsInFlight>]>,
        slot: Weak<ServiceSlot>,
    ) -> Self {
        let with_hook = |hook| {
            let with_hook =
                plugins.iter().filter(|hosted| hosted.plugin.hooks().has(hook)).cloned();
            with_hook.collect::<Vec<_>>()
        };
        let mut after = with_hook(Hooks::AFTER);
        after.reverse();
        let before = with_hook(Hooks::BEFORE);
        let around = with_hook(Hooks::AROUND);
        Self { before: before.into(), around: around.into(), after: after.into(), in_flight, slot }
    }

    /// Whether no plugin has a call hook.
    #[inline]
    pub(crate) fn has_no_call_hooks(&self) -> bool {
        self.before.is_empty() && self.around.is_empty() && self.after.is_empty()
    }

    /// Whether a plugin has an `around` hook, so that a call may wait for a plugin.
    pub(crate) fn has_around_hooks(&self) -> bool {
        !self.around.is_empty()
    }

    /// The counters of the plugins that must outlive their calls.
    #[inline]
    fn counters(&self) -> impl Iterator<Item = &Arc<CallsInFlight>> {
        self.in_flight.iter().filter(|counter| counter.is_counted())
    }

    /// Removes a call from the counters that `begin_with_plugins` has incremented.
    #[inline]
    fn exit(&self, method: &MethodInfo) {
        self.counters().for_each(|counter| counter.exit(method.has_streams()));
    }

    /// Runs the `before` hooks of a call, until one of them answers or rejects it.
    pub(super) fn before(
        &self,
        method: &'static MethodInfo,
        cx: &mut Context,
        values: &mut dyn TypedPayload,
        progress: &mut HookProgress,
    ) -> Result<(), Refusal> {
        for HostedPlugin { plugin, host } in &self.before {
            let mut call = Inbound { method, cx, host, values, progress };
            catch_unwind(AssertUnwindSafe(|| plugin.before(&mut call))).map_err(|panic| {
                let name = plugin.name();
                let message = panic_message(panic);
                Refusal::Failed(format!("the plugin `{name}` panicked: {message}"))
            })??;
            if call.is_answered() {
                break;
            }
        }
        Ok(())
    }
}

impl fmt::Debug for PluginChain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = |plugins: &[HostedPlugin]| {
            plugins.iter().map(|hosted| hosted.plugin.name()).collect::<Vec<_>>()
        };
        f.debug_struct("PluginChain")
            .field("before", &names(&self.before))
            .field("around", &names(&self.around))
            .field("after", &names(&self.after))
            .finish()
    }
}

/// The arguments and the reply of a call.
pub(crate) struct CallPayload<'a> {
    pub(crate) values: &'a mut dyn TypedPayload,
    /// Whether the caller is in this process.
    pub(crate) is_local: bool,
}

/// Runs the `before` hooks of a call. If no plugin answers or rejects the call, this starts the
/// `around` hooks, or the handler if there are none. If a plugin rejects the call of a local
/// caller, the original arguments are restored, since the caller may retry on another node.
///
/// The future to poll is stored in `execution`, which stays `None` if a `before` hook has answered.
#[inline(never)]
pub(crate) fn begin_with_plugins(
    execution: &mut Option<HandlerExecution>,
    served: &Arc<ServedService>,
    method_index: u16,
    mut cx: Context,
    payload: CallPayload<'_>,
) -> Result<(), Box<Failure>> {
    let chain = served.chain();
    let info = served.info();
    let Some(method) = info.at(method_index) else { return Err(RpcError::UnknownMethod.into()) };

    // Enter every counter, even after one has rejected the call, because `exit` decrements all.
    let mut is_counted = false;
    let mut is_admitted = true;
    for counter in chain.counters() {
        is_counted = true;
        is_admitted &= counter.enter(method.has_streams());
    }
    // A plugin was retired after this call had looked up the chain.
    if !is_admitted {
        chain.exit(method);
        let current = current_chain(served).ok_or(RpcError::Draining)?;
        return begin_with_plugins(execution, &current, method_index, cx, payload);
    }

    let CallPayload { values, is_local } = payload;
    let may_retry_elsewhere = is_local && info.is_global();
    let mut progress = HookProgress::new(may_retry_elsewhere);
    let has_after_hooks = !chain.after.is_empty();
    let started_at = has_after_hooks.then(Instant::now);
    let result = chain.before(method, &mut cx, values, &mut progress);
    let is_short_circuited = result.is_err() || values.reply().is_some();

    // The usual case needs no guard, because nothing has to run after the handler.
    if !has_after_hooks && !is_counted && !is_short_circuited && !chain.has_around_hooks() {
        *execution = Some(HandlerExecution::Handler(served.dispatch().start_handler(
            method_index,
            cx,
            values,
        )?));
        return Ok(());
    }

    let mut after_hooks = AfterHooksGuard { service: Arc::clone(served), method, cx, started_at };
    if is_short_circuited {
        let executed = false;
        let result = result.map_err(|refusal| Failure::refused(refusal, executed));
        after_hooks.report_result(&result, values);
        progress.restore_args(values);
        return result;
    }

    *execution = Some(match chain.around.first() {
        Some(outermost) => {
            let call = AroundCall { after_hooks, values: values.take(), progress };
            HandlerExecution::Handler(Arc::clone(&outermost.plugin).wrap(call))
        }
        None => HandlerExecution::WithAfterHooks(
            served.dispatch().start_handler(method_index, after_hooks.cx.local_clone(), values)?,
            after_hooks,
        ),
    });
    Ok(())
}

/// Returns the service with its current plugins, for a call that has looked up `stale` but had not
/// begun when one of its plugins was retired. Returns `None` while that plugin restarts.
#[cold]
fn current_chain(stale: &Arc<ServedService>) -> Option<Arc<ServedService>> {
    let current = stale.chain().slot.upgrade()?.get_if_open()?.into_arc();
    (current.is_same_service(stale) && !Arc::ptr_eq(&current, stale)).then_some(current)
}

/// Runs the `after` hooks of a call exactly once, even if the call is dropped. The call counts as
/// in flight until the guard is dropped.
pub(crate) struct AfterHooksGuard {
    pub(super) service: Arc<ServedService>,
    pub(super) method: &'static MethodInfo,
    pub(super) cx: Context,
    /// The start time of the call, until the `after` hooks have run. `None` if there are no such
    /// hooks.
    pub(super) started_at: Option<Instant>,
}

impl AfterHooksGuard {
    /// Polls the handler of the call, and runs the `after` hooks at its end.
    #[inline(never)]
    pub(crate) fn poll_handler(
        &mut self,
        handler: Pin<&mut dyn ErasedHandlerFuture>,
        values: &mut dyn TypedPayload,
        cx: &mut task::Context<'_>,
    ) -> Poll<Result<(), Box<Failure>>> {
        match catch_unwind(AssertUnwindSafe(|| handler.poll(cx, values))) {
            Ok(polled) => {
                let result = ready!(polled);
                self.report_result(&result, values);
                Poll::Ready(result)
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
        result: &Result<(), Box<Failure>>,
        values: &mut dyn TypedPayload,
    ) {
        if self.started_at.is_none() {
            return;
        }
        match result.as_ref().map_err(Box::as_ref) {
            Ok(()) if values.is_error() => self.report(Ended::Failed, Some(values)),
            Ok(()) => self.report(Ended::Replied, Some(values)),
            Err(Failure::Refused { refusal, .. }) => self.report(Ended::Refused(refusal), None),
            Err(_) => self.report(Ended::Cancelled, None),
        }
    }

    /// Runs the `after` hooks, unless they have already run.
    pub(super) fn report(&mut self, ended: Ended<'_>, mut values: Option<&mut dyn TypedPayload>) {
        let Some(started_at) = self.started_at.take() else { return };
        let method = self.method;
        let cx = &self.cx;
        let elapsed = started_at.elapsed();

        for HostedPlugin { plugin, host } in &self.service.chain().after {
            // Reborrows the values, so that the next hook can have them too.
            let values = values.as_mut().map(|values| &mut **values as _);
            let mut finished = Finished { method, cx, host, elapsed, ended, values };
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| plugin.after(&mut finished))) {
                let plugin = plugin.name();
                let message = panic_message(panic);
                tracing::error!(
                    target: "nebula::service::plugin::chain",
                    %plugin,
                    %message,
                    "a plugin's `after` hook panicked"
                );
            }
        }
    }
}

impl Drop for AfterHooksGuard {
    fn drop(&mut self) {
        self.report(Ended::Cancelled, None);
        self.service.chain().exit(self.method);
    }
}
