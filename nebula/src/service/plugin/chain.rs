//! The plugins of a service in their order, grouped by their call hooks.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

use super::call_state::HookProgress;
use super::erased::HostedPlugin;
use super::hooks::Hooks;
use super::inbound::Inbound;
use super::refusal::Refusal;
use crate::context::Context;
use crate::service::info::MethodInfo;
use crate::service::payload::TypedPayload;
use crate::util::panics::panic_message;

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
}

impl PluginChain {
    /// Creates a chain from plugins in their order, the outermost first.
    pub(crate) fn new(links: &[HostedPlugin]) -> Self {
        let having = |hook| {
            let having = links.iter().filter(|link| link.plugin.hooks().has(hook)).cloned();
            having.collect::<Vec<_>>()
        };
        let mut after = having(Hooks::AFTER);
        after.reverse();
        let (before, around) = (having(Hooks::BEFORE), having(Hooks::AROUND));
        Self { before: before.into(), around: around.into(), after: after.into() }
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

    /// Runs the `before` hooks of a call, until one of them answers or refuses it.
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
                let (name, message) = (plugin.name(), panic_message(panic));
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
        let names = |links: &[HostedPlugin]| {
            links.iter().map(|link| link.plugin.name()).collect::<Vec<_>>()
        };
        f.debug_struct("PluginChain")
            .field("before", &names(&self.before))
            .field("around", &names(&self.around))
            .field("after", &names(&self.after))
            .finish()
    }
}
