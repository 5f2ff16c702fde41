//! Runs handlers of this process in the first poll of their call.

use std::hint::cold_path;
use std::sync::Arc;
use std::task::Context as Task;

use macula::rpc::Headers;

use super::local::LocalStart;
use super::round_trip::{is_encoded, round_trip_args, round_trip_reply};
use crate::client::outside::is_in_runtime;
use crate::client::plan::CallStart;
use crate::client::runtime::CallingNode;
use crate::context::{Context, HandlerScope};
use crate::service::payload::CallPayload;
use crate::service::running::{Unfinished, poll_in_place};
use crate::service::served::ServedService;
use crate::trace::wanted;

/// Runs a handler of this process at once. Most calls need nothing else: nothing is merged, cloned,
/// boxed or timed in case it is needed later.
///
/// # Errors
///
/// Returns the point from which the call goes on, or its error.
#[inline(always)]
pub(crate) fn run_in_place(
    (served, position): (&Arc<ServedService>, u16),
    own_node: Option<&Arc<CallingNode>>,
    start: &CallStart,
    payload: &mut dyn CallPayload,
    task: &mut Task<'_>,
) -> Result<Headers, LocalStart> {
    // The work of plugins and of the handler belongs to the client span of the call, if it has one.
    // A handler may need a runtime, which the attempt enters.
    let Some(values) = payload.values().filter(|_| !wanted() && is_in_runtime()) else {
        cold_path();
        return Err(LocalStart::New(None));
    };
    let Some(place) = served.gate(position).pass() else {
        cold_path();
        return Err(LocalStart::New(None));
    };
    if served.is_closed() {
        cold_path();
        // The service may have been closed as idle after the lookup, before this permit was taken.
        return Err(LocalStart::New(None));
    }
    let is_encoded = is_encoded(own_node.map(|own| &**own), served);
    if is_encoded {
        round_trip_args(values).map_err(LocalStart::Failed)?;
    }
    let CallStart { term, headers, .. } = start;
    let scope = HandlerScope::new(*term, None, headers.clone());
    let caller = || own_node.map(|own| Arc::clone(&own.caller));
    let cx = || Context::new(caller(), *term, None, headers.clone());
    let polled = poll_in_place((served, position, true), cx, scope, values, task);
    if is_encoded && polled.is_ok() {
        round_trip_reply(values).map_err(LocalStart::Failed)?;
    }
    polled.map_err(|why| match why {
        Unfinished::Pending(call) => LocalStart::Running(call, place.keep()),
        Unfinished::Failed(error) => LocalStart::Failed(error),
    })
}
