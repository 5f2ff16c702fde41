//! Lets the application's closure pick among the candidates, with their last known load and health.
//!
//! The closure of `Call::pick`, a `RepeatedPick`, runs again on failover, and the driver keeps it in
//! `repick` in between. The call's `choice` is `Pending` until the closure has picked a node.
//!
//! A node is *within its share* unless a traffic split (`Call::share`) keeps this call from it.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use nebula_util::panics::panic_message;
use tokio::time::Instant;

use super::{Candidates, NoCandidates};
use crate::call::error::candidate_report::CandidateReport;
use crate::call::options::picker::{NodePicker, RepeatedPick};
use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::outgoing::{Choice, OutgoingCall};
use crate::call::plan::roster::CallRoster;
use crate::call::reply::NodeRef;
use crate::call::routing::candidate::Candidate;
use crate::cluster::live::{node_facts, remote_load};
use crate::cluster::{NodeInfo, Nodes};

impl RepeatedPick {
    /// Returns the closure for a new round over all providers.
    pub(crate) fn restart(mut self: Box<Self>, call: &mut OutgoingCall) -> NodePicker<'static> {
        self.tried.clear();
        self.unused.clear();
        call.choice = Choice::Pending;
        NodePicker::One(self)
    }
}

impl NodePicker<'_> {
    /// Offers the untried nodes that are healthy and within their share, then also the unhealthy
    /// ones, and then all untried nodes, until the closure picks some.
    fn choose_healthy(&mut self, mut choices: Vec<PickCandidate>) -> Vec<NodeInfo> {
        if let Self::One(pick) = self {
            choices.retain(|choice| !pick.tried.contains(&choice.info.id()));
        }
        let infos = |keep: fn(&&PickCandidate) -> bool| {
            Vec::from_iter(choices.iter().filter(keep).map(|choice| choice.info.clone()))
        };
        let healthy = infos(|choice| choice.candidate.is_available());
        let within_share = infos(|choice| choice.candidate.is_reachable_within_share());
        let mut sets = vec![healthy, within_share, infos(|_| true)];
        // Each set contains the previous one, so sets of equal size are equal.
        sets.dedup_by_key(|set| set.len());

        let sets = sets.into_iter().filter(|set| !set.is_empty());
        let mut picks = sets.map(|set| self.choose(Nodes::new(set)));
        let chosen = picks.find(|chosen| !chosen.is_empty()).unwrap_or_default();

        if let Self::One(pick) = self {
            pick.tried.extend(chosen.iter().map(NodeInfo::id));
            pick.unused.extend(chosen.iter().map(NodeInfo::id));
            pick.has_untried = choices.len() > 1;
        }
        chosen
    }
}

/// A candidate as the closure sees it.
struct PickCandidate {
    info: NodeInfo,
    candidate: Candidate,
}

/// What becomes of earlier choices that got no attempt, because they did not answer a ping.
#[derive(Clone, Copy, Eq, PartialEq)]
pub(crate) enum UnusedPicks {
    /// The closure gets them again.
    Offer,
    /// The closure gets them again only if no untried node remains.
    Skip,
}

impl Candidates {
    /// Runs the pick closure of a multicast call. It sees all candidates, because hiding one would
    /// lower the majority threshold.
    pub(crate) fn pick_targets(
        self,
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        picker: &mut NodePicker<'_>,
    ) -> Result<Self, NoCandidates> {
        self.pick_with(local_node, call, |choices| {
            picker.choose(Nodes::new(choices.into_iter().map(|choice| choice.info).collect()))
        })
    }

    /// Finds the candidates of a unicast call, and waits until its closure picks some.
    pub(crate) async fn find_and_pick(
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        picker: &mut NodePicker<'_>,
    ) -> Result<Self, NoCandidates> {
        let began = Instant::now();
        loop {
            let revision = local_node.live.revision();
            match Self::find_settled(local_node, call).await?.pick(local_node, call, picker) {
                Err(why) => Self::wait_to_pick(local_node, call, began, revision, why).await?,
                picked => return picked,
            }
        }
    }

    /// Runs the pick closure of a unicast call.
    pub(crate) fn pick(
        self,
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        picker: &mut NodePicker<'_>,
    ) -> Result<Self, NoCandidates> {
        // Afterwards, only the picked node is a candidate.
        if let NodePicker::One(pick) = picker {
            pick.has_missing = call.failover_if.is_some()
                && CallRoster::for_unicast(local_node, call, &self.nodes)
                    .is_some_and(|roster| !roster.is_complete(local_node));
        }
        self.pick_with(local_node, call, |choices| picker.choose_healthy(choices))
    }

    /// Runs the closure in `repick` again. Returns `None`, and leaves the call's choice as it
    /// was, if there is no such closure or it picks no node.
    pub(crate) fn pick_again(
        call: &mut OutgoingCall,
        repick: &mut Option<Box<RepeatedPick>>,
        unused: UnusedPicks,
    ) -> Option<Self> {
        let mut pick = repick.take()?;
        let local_node = &call.local_node.clone()?;
        if unused == UnusedPicks::Offer || !pick.has_untried {
            let unused = std::mem::take(&mut pick.unused);
            pick.tried.retain(|node| !unused.contains(node));
        }

        let picked = std::mem::replace(&mut call.choice, Choice::Pending);
        let mut picker = NodePicker::One(pick);
        let found = Self::find_now(local_node, call);
        let next = found.and_then(|found| found.pick(local_node, call, &mut picker)).ok();

        *repick = picker.into_repeated();
        if next.is_none() {
            call.choice = picked;
        }
        next
    }

    /// Narrows the candidates and the call's targets to the nodes that `choose` returns. Fails if
    /// it returns no candidate, or panics.
    fn pick_with(
        self,
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        choose: impl FnOnce(Vec<PickCandidate>) -> Vec<NodeInfo>,
    ) -> Result<Self, NoCandidates> {
        let choices = self.choices(local_node, call);
        let report = |reason: &str| {
            let add = |why: CandidateReport, node: &NodeRef| why.node(&node.name, reason);
            self.nodes.iter().fold(call.empty_report(), add)
        };
        let chosen = catch_unwind(AssertUnwindSafe(|| choose(choices))).map_err(|panic| {
            let message = panic_message(panic);
            NoCandidates::Final(report(&format!("the `pick` closure panicked: {message}")))
        })?;

        // The closure may return a node twice, or a node that is no candidate. Taking each pick out
        // of this map ignores both.
        let mut unpicked: BTreeMap<_, _> =
            self.nodes.iter().map(|node| (node.id, Some(node))).collect();
        let chosen = chosen.iter().filter_map(|info| unpicked.get_mut(&info.id())?.take().cloned());
        let chosen: Vec<_> = chosen.collect();
        if chosen.is_empty() {
            return Err(NoCandidates::Transient(report("was not picked")));
        }

        call.choice = Choice::Picked(chosen.iter().map(|node| node.id).collect());
        Ok(Self::new(local_node, call, chosen.into()))
    }

    /// Returns the candidates with their health, and a load that includes this node's calls.
    fn choices(&self, local_node: &CallingNode, call: &OutgoingCall) -> Vec<PickCandidate> {
        let mesh = &local_node.mesh;
        let snapshot = local_node.live.nodes();
        let view = mesh.view();
        let infos = self.nodes.iter().filter_map(|node| {
            // A node may be too new for the snapshot.
            let record = || view.node(&node.id)?.record.as_ref();
            snapshot.get(node.id).or_else(|| Some(NodeInfo::new(node_facts(mesh, record()?, None))))
        });
        let (mut infos, mut candidates): (Vec<_>, Vec<_>) = infos
            .enumerate()
            .map(|(index, info)| (info.clone(), Candidate::new(index, info.id())))
            .unzip();

        if let Some(rules) = &call.routing {
            candidates
                .iter_mut()
                .for_each(|candidate| rules.apply(local_node, call.method.names().0, candidate));
        }

        // The snapshot's load may be seconds old, so add what this node knows now. The same pass
        // marks the unresponsive nodes.
        if let Some(router) = call.router().filter(|router| router.is_adaptive) {
            let now = Instant::now();
            let with_load = |(info, candidate): (NodeInfo, &mut Candidate)| {
                let load = if info.is_self() {
                    call.local.as_ref().map_or(0, |served| served.load()).max(mesh.serving())
                } else {
                    let peer = mesh.peer(&info.id());
                    candidate.is_unreachable = peer.suspect;
                    let in_flight =
                        peer.in_flight.max(router.status(&info.id(), now).in_flight as usize);
                    remote_load(mesh, &info.id(), in_flight, info.runtime())
                };
                info.with_load(load)
            };
            infos = infos.into_iter().zip(&mut candidates).map(with_load).collect();
            router.mark_failing(&mut candidates, now);
        }

        let pairs = infos.into_iter().zip(candidates);
        pairs.map(|(info, candidate)| PickCandidate { info, candidate }).collect()
    }
}
