//! Runs the `before` hooks of a local or remote call, and starts its handler.

use std::sync::Arc;

use macula::rpc::RpcError;
use tokio::time::Instant;

use super::around::AroundCall;
use super::call_state::HookProgress;
use super::end::AfterHooksGuard;
use crate::context::Context;
use crate::service::failure::Failure;
use crate::service::payload::TypedPayload;
use crate::service::running::HandlerExecution;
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
    (values, local): (&mut dyn TypedPayload, bool),
) -> Result<(), Box<Failure>> {
    let (chain, info) = (served.chain(), served.info());
    let Some(method) = info.at(position) else { return Err(RpcError::UnknownMethod.into()) };
    let mut progress = HookProgress::new(local && info.is_global());
    let began = (!chain.after.is_empty()).then(Instant::now);
    let result = chain.before(method, &mut cx, values, &mut progress);
    let ends_here = result.is_err() || values.reply().is_some();
    if began.is_none() && !ends_here && !chain.has_around_hooks() {
        *execution =
            Some(HandlerExecution::Handler(served.dispatch().start_handler(position, cx, values)?));
        return Ok(());
    }
    let mut end = AfterHooksGuard { service: Arc::clone(served), method, cx, began };
    if ends_here {
        let ended = result.map_err(|refusal| Failure::refused(refusal, false));
        end.report_result(&ended, values);
        progress.restore_args(values);
        return ended;
    }
    *execution = Some(match chain.around.first() {
        Some(top) => {
            let call = AroundCall { end, values: values.take(), progress };
            HandlerExecution::Handler(Arc::clone(&top.plugin).wrap(call))
        }
        None => HandlerExecution::WithAfterHooks(
            served.dispatch().start_handler(position, end.cx.local_clone(), values)?,
            end,
        ),
    });
    Ok(())
}
