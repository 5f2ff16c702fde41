//! Runs the `before` hooks of a local or remote call, and starts its handler.

use std::sync::Arc;

use macula::rpc::RpcError;
use tokio::time::Instant;

use super::around::AroundHooksState;
use super::call_state::{PluginCall, Progress};
use super::end::{AfterHooksGuard, HookedService};
use super::erased::PluginLink;
use super::finished::CompletedCall;
use crate::context::Context;
use crate::service::failure::Failure;
use crate::service::payload::TypedArgsAndReply;
use crate::service::running::HandlerExecution;
use crate::service::serve::Dispatch;
use crate::service::served::ServedService;

/// Runs the `before` hooks of a call. If no plugin answers or refuses the call, this starts the
/// `around` hooks, or the handler if there are none. If a plugin refuses the call of a `local`
/// caller, the original arguments are restored, since the caller may retry on another node.
#[inline(never)]
pub(crate) fn begin_with_plugins(
    execution: &mut Option<HandlerExecution>,
    served: &Arc<ServedService>,
    position: u16,
    mut cx: Context,
    (values, local): (&mut dyn TypedArgsAndReply, bool),
) -> Result<(), Box<Failure>> {
    let (chain, info) = (served.chain(), served.info());
    let Some(method) = info.at(position) else { return Err(RpcError::UnknownMethod.into()) };
    let mut progress = Progress::new(local && info.is_global());
    let began = chain.has_after_hooks().then(Instant::now);
    let call = PluginCall { values: &mut *values, progress: &mut progress };
    let result = chain.before(method, &mut cx, call);
    let ends_here = result.is_err() || values.reply().is_some();
    if began.is_none() && !ends_here && !chain.has_around_hooks() {
        *execution =
            Some(HandlerExecution::Handler(served.dispatch().start_handler(position, cx, values)?));
        return Ok(());
    }
    let mut end = AfterHooksGuard { service: Arc::clone(served) as _, method, cx, began };
    if ends_here {
        let ended = result.map_err(|refusal| Failure::refused(refusal, false));
        end.report_result(&ended, values);
        progress.restore_args(values);
        return ended;
    }
    *execution = Some(match chain.around().first() {
        Some(top) => {
            let call = AroundHooksState::new(end, values, progress);
            HandlerExecution::Handler(Arc::clone(&top.plugin).wrap(call))
        }
        None => HandlerExecution::WithAfterHooks(
            served.dispatch().start_handler(position, end.cx.local_clone(), values)?,
            end,
        ),
    });
    Ok(())
}

impl HookedService for ServedService {
    fn around(&self) -> &[PluginLink] {
        self.chain().around()
    }

    fn after(&self, call: &mut CompletedCall<'_>) {
        self.chain().after(call);
    }

    fn dispatch(&self) -> &dyn Dispatch {
        self.dispatch()
    }
}
