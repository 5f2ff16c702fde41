//! The candidates of a call with `failover_if`. A reply that matches the predicate is *declined*,
//! and the call returns such a reply only if every member has given one.
//!
//! For example, a lookup that fails over on `None` returns `None` only if no replica has the value.
//! The *members* are the nodes of the call's roster, which includes providers that are down.

use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout_at};

use super::names::with_name;
use super::{Candidates, NoCandidates};
use crate::call::error::attempt::{Attempt, Outcome};
use crate::call::error::attempt_log::AttemptLog;
use crate::call::options::picker::RepeatedPick;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::proxy::ProviderQuery;
use crate::call::plan::roster::{CallRoster, JOIN_TIMEOUT};
use crate::call::reply::NodeRef;

impl Candidates {
    /// Like [`find`](Self::find), but also waits while this node may still [learn of more
    /// members](Self::members_due_at), for up to half of the remaining time.
    pub(crate) async fn find_settled(
        local_node: &CallingNode,
        call: &mut OutgoingCall,
    ) -> Result<Self, NoCandidates> {
        let limit = Instant::now() + call.remaining() / 2;
        loop {
            let revision = local_node.live.revision();
            let found = Self::find(local_node, call).await;

            let due_at = Self::members_due_at(&found, local_node, call).map(|at| at.min(limit));
            let Some(until) = due_at.filter(|at| *at > Instant::now()) else { return found };
            timeout_at(until, local_node.live.changed_since(revision))
                .await
                .discard("the loop checks again");
        }
    }

    /// Returns the time until which this node may still learn of more members, because it is
    /// joining or is fetching their list. Returns `None` if the call need not wait for that, which
    /// only a call with `failover_if` must.
    #[inline]
    pub(crate) fn members_due_at(
        found: &Result<Self, NoCandidates>,
        local_node: &CallingNode,
        call: &OutgoingCall,
    ) -> Option<Instant> {
        let found = found
            .as_ref()
            .ok()
            .filter(|found| call.failover_if.is_some() && found.route.is_none())?;
        let roster = CallRoster::for_unicast(local_node, call, &found.nodes)?;

        let CallingNode { mesh, live, .. } = local_node;
        let is_joining = mesh.view().nodes().len() > 1 && !live.has_synced(mesh);
        let synced_at = is_joining.then(|| live.joined_at().unwrap_or(call.started) + JOIN_TIMEOUT);
        roster.settles_at().max(synced_at).filter(|at| *at > Instant::now())
    }

    /// Whether every member but `last`, whose reply has just arrived, has given a reply that
    /// matched `failover_if`. If so, the call returns the reply of `last` even if it matches too.
    #[cold]
    pub(crate) fn have_others_declined(
        &self,
        last: &NodeRef,
        call: &OutgoingCall,
        repick: Option<&RepeatedPick>,
        log: &AttemptLog,
    ) -> bool {
        let has_declined = |node| {
            let is_declined = |attempt: &Attempt| {
                attempt.node == Some(node) && attempt.outcome == Outcome::Declined
            };
            node == last.id || log.attempts().iter().any(is_declined)
        };

        // A member that is not among the candidates has not declined.
        let has_untried = match &call.targets {
            // Some names of the replica set have a candidate, but not all.
            TargetFilter::Among(set) if call.filter.is_none() && repick.is_none() => {
                (1..set.names.len()).contains(&self.nodes.len())
            }
            _ => repick.is_some_and(|pick| {
                pick.has_untried
                    || pick.has_missing
                    || !pick.tried.iter().copied().all(has_declined)
            }),
        };
        let has_all_members = |local_node| {
            if repick.is_some() && matches!(call.targets, TargetFilter::Among(_)) {
                return self.are_all_selected(local_node, call);
            }
            CallRoster::for_unicast(local_node, call, &self.nodes)
                .is_none_or(|roster| roster.is_complete(local_node))
                && (!call.is_narrowed() || self.are_all_selected(local_node, call))
        };

        // The roster knows whether providers of this cluster are missing. For the candidates of a
        // proxy, its route knows.
        !has_untried
            && self.nodes.iter().all(|node| has_declined(node.id))
            && call
                .local_node
                .as_deref()
                .filter(|_| self.route.is_none())
                .is_none_or(has_all_members)
            && self.route.as_ref().is_none_or(|route| route.is_complete(call))
    }

    /// Whether the labels and the filter of the call exclude each of its other providers, and no
    /// member of its replica set is absent.
    fn are_all_selected(&self, local_node: &CallingNode, call: &OutgoingCall) -> bool {
        let query = ProviderQuery { local_node, call };
        let providers = query.providers(&local_node.mesh.view());
        let is_accounted_for =
            |node: &NodeRef| self.nodes.contains(node) || query.selects(&node.id) == Some(false);
        let has_all_replicas = match &call.targets {
            TargetFilter::Among(set) => {
                set.names.iter().all(|name| !with_name(&providers, name).is_empty())
            }
            _ => true,
        };
        has_all_replicas && providers.iter().all(is_accounted_for)
    }
}
