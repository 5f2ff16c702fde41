//! The gate of a service that [resynchronizes](crate::serve::instance::resync): it admits calls only
//! while the state is fresh, and the lease under which it was loaded lasts.

use std::sync::Arc;

use arc_swap::ArcSwapOption;

use crate::lease::tenure::Tenure;
use crate::serve::plugin::{Hooks, Inbound, Plugin, Refusal};

/// The outermost plugin of a service. Only services with a `resync` hook have it.
#[derive(Default)]
pub(crate) struct Freshness {
    /// `None` while the gate is closed. The tenure is `None` if the service has no lease.
    pass: ArcSwapOption<Option<Arc<Tenure>>>,
}

impl Freshness {
    pub(crate) fn open(&self, tenure: Option<Arc<Tenure>>) {
        self.pass.store(Some(Arc::new(tenure)));
    }

    pub(crate) fn close(&self) {
        self.pass.store(None);
    }
}

impl Plugin for Freshness {
    const HOOKS: Hooks = Hooks::BEFORE;

    fn before(&self, _: &mut Inbound<'_>) -> Result<(), Refusal> {
        // After a stall, a call may arrive before any task has noticed the lapse.
        match self.pass.load().as_deref() {
            Some(tenure) if tenure.as_ref().is_none_or(|tenure| tenure.is_held()) => Ok(()),
            _ => Err(Refusal::Unavailable("resynchronizing".into())),
        }
    }
}
