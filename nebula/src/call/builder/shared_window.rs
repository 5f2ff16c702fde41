//! The window that all providers of a cast share.
//!
//! Only a node that prefers its own service has one, because all its peers may do so too. If each
//! of them filled the windows of all providers, casts would time out in queues, after `Ok`.

use std::sync::Arc;

use crate::call::plan::cast_window::Window;
use crate::call::plan::routing::CallRouting;
use crate::call::plan::spec::{CallSpec, CallTarget};
use crate::contract::info::policy::Policy;

/// The shared window of a cast to a plain service, each of whose providers has `size` slots.
///
/// The cast takes its slot before it is routed, so that the wait sends no cast to another provider.
pub(crate) fn shared_window(spec: &CallSpec<'_>, size: usize) -> Option<Arc<Window>> {
    let node = spec.client_state.backend.node()?;
    if !matches!(spec.target, CallTarget::Unset) || spec.policy() != Policy::LocalFirst {
        return None;
    }

    let has_rules = CallRouting::may_apply(spec, node) && CallRouting::rules(spec, node).is_some();
    let contract = spec.method.contract();
    let queue = contract.and_then(|(service, method)| method.queue_len().or(service.queue_len()));
    let local = node.local_service_for(&spec.method);
    let prefers_local = local.is_some_and(|served| !served.is_closed())
        && spec.selector().is_none_or(|on| on.matches(&node.name, &node.tags))
        && !has_rules
        && queue != Some(0);
    if !prefers_local {
        return None;
    }

    let method = spec.method.wire_id();
    let shared = |size| node.cast_windows.get((method, "shared", spec.selector()), size);

    // Under a declared limit, a cast beyond it would wait for a whole call on another node.
    if declared_concurrency(spec).is_some() {
        return Some(shared(size));
    }

    // A quarter more than the local window leaves some slots for the other providers.
    let is_hung = node.cast_windows.of_provider(method, node.id(), size).is_hung();
    (!is_hung).then(|| shared(size + size.div_ceil(4)))
}

/// The contract's `max_concurrent` for the cast's method.
pub(crate) fn declared_concurrency(spec: &CallSpec<'_>) -> Option<usize> {
    let (service, method) = spec.method.contract()?;
    method.concurrency().or(service.concurrency()).map(|limit| limit as usize)
}
