//! The members that a call to all cannot reach, and their entries in its result.
//!
//! They come from the roster, except for a service that
//! [resynchronizes](crate::serve::instance::resync). Its absent providers reload their state before
//! they serve, so they matter only while they may hold its lease.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use macula::directory::standing::service_hash;
use macula::identity::NodeId;

use super::targets::Targets;
use crate::call::error::CallError;
use crate::call::error::candidate_report::CandidateReport;
use crate::call::method::CalledMethod;
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::OutgoingCall;
use crate::call::reply::{Entry, NodeRef};
use crate::cluster::logic::departures::qualified_name;
use crate::lease::handle::Purpose;

/// The name of a member that is known to exist, but not by name, such as a replica that never joined.
const UNNAMED: &str = "(unnamed)";

impl Targets {
    pub(super) fn needs_lease(&self) -> bool {
        self.roster.as_ref().is_some_and(|roster| roster.resyncs)
    }

    /// Replaces the missing providers by the holders of the lease that are no targets, and omits the
    /// targets that cannot serve without it.
    pub(super) async fn apply_lease(&mut self, call: &OutgoingCall) {
        let (Some(roster), Some(local_node)) = (&self.roster, &call.local_node) else { return };
        let (service, _) = call.method.names();
        let lease = Purpose::Resync.lease_name(service);
        let providers = Vec::from_iter(self.nodes.iter().map(|node| node.id));
        let holders = local_node.leases.holders(&lease);
        let holders = tokio::time::timeout(call.remaining() / 2, holders).await.ok().flatten();

        let Some(holders) = holders else {
            // A provider that this node has never heard of may be serving.
            self.coverage.total = self.coverage.total.max(self.nodes.len() + 1);
            return;
        };
        let required = roster.nodes.required.as_deref().unwrap_or(&roster.nodes.missing);
        let mut excused = roster.nodes.missing.len() - required.len();

        // A lease may expire long before its node is declared dead.
        let held = BTreeSet::from_iter(&holders);
        let resyncs = |id: &NodeId| {
            local_node.mesh.record(id).is_some_and(|it| it.resyncs(service_hash(service)))
        };
        let may_serve = |node: &&NodeRef| held.contains(&node.id) || !resyncs(&node.id);
        let serving: Arc<[NodeRef]> = self.nodes.iter().filter(may_serve).cloned().collect();
        if !serving.is_empty() && roster.topology.is_none() {
            excused += self.nodes.len() - serving.len();
            self.nodes = serving;
        }

        // A target stands for only one run of its node.
        let mut reached = BTreeSet::from_iter(providers.iter().chain(&self.excluded).copied());
        let unreached = holders.iter().filter(|id| !reached.remove(id));
        let mut absent = Vec::from_iter(unreached.filter_map(|id| holder(local_node, call, *id)));
        absent.retain(|holder| !required.iter().any(|name| *name == *holder.name));

        let names = absent.iter().map(|holder| holder.name.to_string());
        self.coverage.set_missing(names.chain(required.iter().cloned()).collect());
        let total = self.coverage.total - excused + absent.len();
        self.coverage.total = total.max(roster.nodes.replicas.saturating_sub(self.excluded.len()));
        self.absent_holders = Some(absent);
    }

    /// The members that are missing and no targets. Only those that hold a lease have an id.
    pub(super) fn absent(&self) -> Vec<NodeRef> {
        let vacancies = self.coverage.total.saturating_sub(self.nodes.len());
        if vacancies == 0 && self.coverage.missing.is_empty() {
            return Vec::new();
        }

        // A target that is missing has an entry already, unless it is only the member's namesake.
        let mut absent = self.absent_holders.clone().unwrap_or_default();
        let named = BTreeSet::from_iter(self.nodes.iter().chain(&absent).map(|node| &*node.name));
        let others = self.coverage.missing.iter().filter(|name| !named.contains(name.as_str()));
        let others = Vec::from_iter(others.map(|name| NodeRef::placeholder(name.as_str().into())));
        absent.extend(others);
        absent.resize(vacancies.max(absent.len()), NodeRef::placeholder(UNNAMED.into()));
        absent
    }
}

/// The holder with this id, unless the call's selector is known to exclude it.
fn holder(local_node: &CallingNode, call: &OutgoingCall, id: NodeId) -> Option<NodeRef> {
    let departed = || {
        let departures = local_node.live.departures.lock();
        let departure = departures.iter().find(|departure| departure.id == id)?;
        Some((departure.name.clone(), departure.tags.iter().cloned().collect()))
    };
    let record = local_node.mesh.record(&id);
    let known = record.map(|record| (record.name.clone(), record.tags.clone())).or_else(departed);
    let Some((name, tags)) = known else {
        return Some(NodeRef { id, name: qualified_name(UNNAMED, id).into() });
    };

    let is_selected = call
        .targets
        .selector()
        .is_none_or(|selector| selector.without_labels().matches(&name, &tags));
    is_selected.then(|| NodeRef { id, name: Arc::from(name) })
}

/// The error of a member that was not called.
pub(super) fn not_up<E>(node: &NodeRef, method: &CalledMethod) -> CallError<E> {
    let (service, method) = method.names();
    let problem = format!("{node} is not up, or does not accept calls to this method");
    CallError::NoProvider(CandidateReport::new(service, method).with_fatal_error(&problem))
}

pub(super) fn absent_entry<T, E>(node: NodeRef, method: &CalledMethod) -> Entry<T, E> {
    Entry { result: Err(not_up(&node, method)), node, elapsed: Duration::ZERO }
}

/// The only entry of a call that knows no member.
pub(super) fn no_target_entry<T, E>(why: CandidateReport) -> Entry<T, E> {
    let node = NodeRef::placeholder(UNNAMED.into());
    Entry { node, result: Err(CallError::NoProvider(why)), elapsed: Duration::ZERO }
}
