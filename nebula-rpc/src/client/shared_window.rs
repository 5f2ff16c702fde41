//! The window that all providers of a cast share, before the behaviour version 0.1.5.
//!
//! A bulk sender may rely on its size. If there are many senders, or the providers share a
//! database, more casts in flight would time out in queues, after `Ok`.

use std::sync::Arc;

use super::cast_window::{MAX_METHOD_WINDOW, Window};
use crate::client::call_spec::{CallSpec, CallTarget};
use crate::client::routing::CallRouting;
use crate::contract::policy::Policy;

/// When a cast takes its slot in that window.
pub(super) enum SharedWindow {
    /// The cast then gets its first choice, and a `pick` closure sees the current nodes.
    BeforeRouting(Arc<Window>),
    /// After its provider's slot, so that the casts that wait for a hung provider hold none.
    AfterRouting { size: usize },
}

impl SharedWindow {
    /// The shared window of a cast to a plain service, each of whose providers has `size` slots.
    pub(super) fn of(spec: &CallSpec<'_>, size: usize) -> Option<Self> {
        let node = spec.client_state.backend.node();
        let node = node.filter(|node| !node.behavior.options_bound_cast_wait)?;
        let before_routing = |names, size| {
            let target = (spec.method.wire_id(), "shared", names, spec.selector());
            Some(Self::BeforeRouting(node.cast_windows.get(target, size)))
        };
        match &spec.target {
            CallTarget::Node(_) => return None,
            CallTarget::Among(replicas) => return before_routing(Some(&replicas.names), size),
            CallTarget::Pick(_) => return before_routing(None, size),
            CallTarget::Unset => {}
        }

        let rules = CallRouting::may_apply(spec, node).then(|| CallRouting::rules(spec, node));
        let rules = rules.flatten();
        let has_canary = rules.as_ref().is_some_and(|rules| rules.share.is_some());
        let contract = spec.method.contract();
        let queue =
            contract.and_then(|(service, method)| method.queue_len().or(service.queue_len()));

        let is_balanced = match spec.policy() {
            Policy::Sticky(_) => return Some(Self::AfterRouting { size: with_reserve(size) }),
            // A provider without a queue rejects what it cannot run, and the cast fails over.
            _ if queue == Some(0) => true,
            _ if has_canary => return Some(Self::AfterRouting { size: with_reserve(size) }),
            Policy::Closest | Policy::StickyBounded(_) => false,
            Policy::LocalFirst if node.local_service_for(&spec.method).is_some() => false,
            _ => rules.is_none(),
        };
        before_routing(None, if is_balanced { MAX_METHOD_WINDOW } else { size })
    }
}

/// A quarter more than one provider's window, so that one that hangs leaves slots for the others.
pub(super) fn with_reserve(size: usize) -> usize {
    size + size.div_ceil(4)
}
