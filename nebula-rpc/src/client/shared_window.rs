//! The window that all providers of a cast share.
//!
//! A bulk sender may rely on its size. If there are many senders, or the providers share a
//! database, more casts in flight would time out in queues, after `Ok`. From the behaviour version
//! 0.1.5 on, only a node that prefers its own service has one, because all its peers may do so too.

use std::sync::Arc;

use super::cast_window::{MAX_METHOD_WINDOW, Window};
use crate::client::call_spec::{CallSpec, CallTarget};
use crate::client::routing::CallRouting;
use crate::contract::policy::Policy;

/// When a cast takes its slot in that window.
pub(super) enum SharedWindow {
    /// The wait then sends no cast to another provider, and a `pick` closure sees the current nodes.
    BeforeRouting(Arc<Window>),
    /// After its provider's slot, so that the casts that wait for a hung provider hold none.
    AfterRouting { size: usize },
}

impl SharedWindow {
    /// The shared window of a cast to a plain service, each of whose providers has `size` slots.
    pub(super) fn of(spec: &CallSpec<'_>, size: usize) -> Option<Self> {
        let node = spec.client_state.backend.node()?;
        let is_older = !node.behavior.options_bound_cast_wait;
        let before_routing = |names, size| {
            let target = (spec.method.wire_id(), "shared", names, spec.selector());
            Some(Self::BeforeRouting(node.cast_windows.get(target, size)))
        };
        match &spec.target {
            CallTarget::Among(set) if is_older => return before_routing(Some(&set.names), size),
            CallTarget::Pick(_) if is_older => return before_routing(None, size),
            CallTarget::Node(_) | CallTarget::Among(_) | CallTarget::Pick(_) => return None,
            CallTarget::Unset => {}
        }

        let rules = CallRouting::may_apply(spec, node).then(|| CallRouting::rules(spec, node));
        let rules = rules.flatten();
        let contract = spec.method.contract();
        let queue =
            contract.and_then(|(service, method)| method.queue_len().or(service.queue_len()));
        let local =
            node.local_service_for(&spec.method).filter(|_| spec.policy() == Policy::LocalFirst);

        if !is_older {
            let prefers_local = local.is_some_and(|served| !served.is_closed())
                && spec.selector().is_none_or(|on| on.matches(&node.name, &node.tags))
                && rules.is_none()
                && queue != Some(0);
            if !prefers_local {
                return None;
            }
            // Under a declared limit, a cast beyond it would wait for a whole call on another node.
            if declared_concurrency(spec).is_some() {
                return before_routing(None, size);
            }
            let window = node.cast_windows.of_provider(spec.method.wire_id(), node.id(), size);
            return if window.is_hung() { None } else { before_routing(None, with_reserve(size)) };
        }

        let has_canary = rules.as_ref().is_some_and(|rules| rules.share.is_some());
        let is_balanced = match spec.policy() {
            Policy::Sticky(_) => return Some(Self::AfterRouting { size: with_reserve(size) }),
            // A provider without a queue rejects what it cannot run, and the cast fails over.
            _ if queue == Some(0) => true,
            _ if has_canary => return Some(Self::AfterRouting { size: with_reserve(size) }),
            Policy::Closest | Policy::StickyBounded(_) => false,
            _ => local.is_none() && rules.is_none(),
        };
        before_routing(None, if is_balanced { MAX_METHOD_WINDOW } else { size })
    }
}

/// The contract's `max_concurrent` for the cast's method.
pub(super) fn declared_concurrency(spec: &CallSpec<'_>) -> Option<usize> {
    let (service, method) = spec.method.contract()?;
    method.concurrency().or(service.concurrency()).map(|limit| limit as usize)
}

/// A quarter more than one provider's window, so that one that hangs leaves slots for the others.
pub(super) fn with_reserve(size: usize) -> usize {
    size + size.div_ceil(4)
}
