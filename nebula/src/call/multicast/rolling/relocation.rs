//! Lets a rolling call follow a target behind a proxy, which may restart or move before its turn.
//!
//! When the attempt on a target fails because the target was not found or its connection was lost,
//! the rolling call asks `after_failure` for a search. If the search finds the target, and `claim`
//! allows it, the call makes another attempt there. `successors` does the same job for members of
//! this node's cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use macula::identity::NodeId;
use tokio_util::sync::CancellationToken;

use crate::call::error::CallError;
use crate::call::error::attempt::Executed;
use crate::call::multicast::prepared::PreparedCall;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::plan::proxy::{ProxyRoute, Relocated};
use crate::call::reply::NodeRef;

/// How often a rolling call looks one target up again.
const MAX_RELOCATIONS: u8 = 4;

pub(crate) struct Relocator {
    local_node: Arc<CallingNode>,
    call: OutgoingCall,
    route: Arc<dyn ProxyRoute>,
    /// The targets that have been looked up again, by index.
    history: BTreeMap<usize, Relocations>,
    /// The new ids of restarted nodes, each of which is called once.
    successors: BTreeSet<NodeId>,
    /// Cancels the searches when the rolling call stops.
    pub(crate) stop: CancellationToken,
}

/// The searches for one target so far.
#[derive(Default)]
struct Relocations {
    count: u8,
    /// The error of an earlier attempt in which the method may have run.
    earlier: Option<CallError>,
}

impl Relocator {
    /// Returns `None` unless the targets are behind an exclusive proxy.
    pub(crate) fn new(prepared: &PreparedCall) -> Option<Self> {
        Some(Self {
            call: prepared.shared_call().filter(|call| call.via.is_exclusive())?.clone(),
            route: Arc::clone(prepared.call.targets.route(0)?),
            local_node: prepared.call.local_node.clone()?,
            history: BTreeMap::new(),
            successors: BTreeSet::new(),
            stop: CancellationToken::new(),
        })
    }

    /// Returns a search for the target, or the target's final error if it must not be retried.
    ///
    /// The search resolves with the target's new location, if it finds one, and with the error to
    /// report if no further attempt is made.
    pub(crate) fn after_failure(
        &mut self,
        index: usize,
        target: &NodeRef,
        error: CallError,
    ) -> Result<BoxFuture<'static, (Option<Relocated>, CallError)>, CallError> {
        let Relocations { count, earlier } = self.history.remove(&index).unwrap_or_default();
        let may_retry = matches!(error, CallError::NoProvider(_) | CallError::Disconnected(_))
            && (error.executed() == Executed::No || self.call.idempotent);
        // An earlier attempt that may have run must not be hidden by one that has not.
        let error = earlier.filter(|_| error.executed() == Executed::No).unwrap_or(error);

        let route = (may_retry && count < MAX_RELOCATIONS).then(|| Arc::clone(&self.route));
        let relocate = |route: Arc<dyn ProxyRoute>| {
            route.relocate(Arc::clone(&self.local_node), &self.call, target)
        };
        let Some(search) = route.and_then(relocate) else { return Err(error) };

        let may_have_run = error.executed() != Executed::No;
        let earlier = may_have_run.then(|| error.clone());
        self.history.insert(index, Relocations { count: count + 1, earlier });
        let search = self.stop.clone().run_until_cancelled_owned(search);
        Ok(search.map(|found| (found.flatten(), error)).boxed())
    }

    /// Reserves `found` for the turn of `target`. Returns false if it has a new id that has already
    /// replaced a target, because that node would be called twice.
    pub(crate) fn claim(&mut self, target: &NodeRef, found: &NodeRef) -> bool {
        found.id == target.id || self.successors.insert(found.id)
    }
}
