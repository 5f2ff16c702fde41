//! Lets the application's closure pick among the candidates, with their last known load and health.
//!
//! The closure of `Call::pick` runs once. That of `pick_with_failover`, a `RepeatedPick`, runs
//! again on failover, and the driver keeps it in `repick` in between. The call's `targets` are
//! `PickPending` until the closure has run, and `Picked` afterwards.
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
use crate::call::plan::outgoing::{OutgoingCall, TargetFilter};
use crate::call::plan::roster::CallRoster;
use crate::call::reply::NodeRef;
use crate::call::routing::candidate::{Candidate, Health};
use crate::cluster::live::{node_facts, remote_load};
use crate::cluster::{NodeInfo, Nodes};

impl RepeatedPick {
    /// Returns the closure for a new round over all providers.
    pub(crate) fn restart(mut self: Box<Self>, call: &mut OutgoingCall) -> NodePicker<'static> {
        self.tried.clear();
        self.unused.clear();
        call.targets = TargetFilter::PickPending(self.selector.clone());
        NodePicker::Repeated(self)
    }

    /// Offers the untried nodes that are healthy and within their share, then also the unhealthy
    /// ones, and then all untried nodes, until the closure picks one. Returns at most one node.
    fn pick(&mut self, mut choices: Vec<PickCandidate>) -> Vec<NodeInfo> {
        choices.retain(|choice| !self.tried.contains(&choice.info.id()));
        let infos = |keep: fn(&&PickCandidate) -> bool| {
            Vec::from_iter(choices.iter().filter(keep).map(|choice| choice.info.clone()))
        };
        let healthy = infos(|choice| choice.candidate.is_available());
        let within_share = infos(|choice| choice.candidate.is_reachable_within_share());
        let mut sets = vec![healthy, within_share, infos(|_| true)];
        // Each set contains the previous one, so sets of equal size are equal.
        sets.dedup_by_key(|set| set.len());

        let sets = sets.into_iter().filter(|set| !set.is_empty());
        let chosen = sets.map(Nodes::new).find_map(&mut self.choose);

        self.tried.extend(chosen.as_ref().map(NodeInfo::id));
        self.unused.extend(chosen.as_ref().map(NodeInfo::id));
        self.has_untried = choices.len() > 1;
        Vec::from_iter(chosen)
    }
}

/// A candidate as the closure sees it.
struct PickCandidate {
    info: NodeInfo,
    candidate: Candidate,
}

/// Builds the snapshot for a one-shot closure, which cannot be offered the healthy nodes first.
/// Ejected nodes stay in the snapshot, because the closure may need one of them, but lose every
/// comparison of load, CPU or memory. Nodes that are unresponsive or beyond their share are found
/// only by lookups.
fn one_shot_snapshot(choices: Vec<PickCandidate>) -> Nodes {
    let mut listed = Vec::new();
    let mut unlisted = Vec::new();
    let has_node_within_share =
        choices.iter().any(|choice| choice.candidate.is_reachable_within_share());
    for PickCandidate { info, candidate } in choices {
        match candidate.health {
            _ if candidate.is_unreachable => unlisted.push(info),
            _ if candidate.exceeds_share && has_node_within_share => unlisted.push(info),
            Health::Good => listed.push(info),
            Health::Deferred | Health::Ejected => listed.push(info.ejected()),
        }
    }
    Nodes::with_fallback(listed, unlisted)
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
        pick: NodePicker<'_>,
    ) -> Result<Self, NoCandidates> {
        self.pick_with(local_node, call, |choices| {
            let nodes = Nodes::new(choices.into_iter().map(|choice| choice.info).collect());
            match pick {
                NodePicker::Once(choose) => choose(nodes),
                NodePicker::Repeated(mut pick) => Vec::from_iter((pick.choose)(nodes)),
            }
        })
    }

    /// Runs the pick closure of a unicast call, if any. One that can run again is put into `repick`.
    #[inline]
    pub(crate) fn pick(
        found: Result<Self, NoCandidates>,
        call: &mut OutgoingCall,
        pick: Option<NodePicker<'_>>,
        repick: &mut Option<Box<RepeatedPick>>,
    ) -> Result<Self, NoCandidates> {
        match pick.and_then(|pick| Some((pick, call.local_node.clone()?))) {
            Some((pick, local_node)) => found?.run_picker(&local_node, call, pick, repick),
            None => found,
        }
    }

    fn run_picker(
        self,
        local_node: &CallingNode,
        call: &mut OutgoingCall,
        pick: NodePicker<'_>,
        repick: &mut Option<Box<RepeatedPick>>,
    ) -> Result<Self, NoCandidates> {
        // A repeated pick needs these later, but `pick_with` overwrites the call's targets, and
        // leaves only the picked node as a candidate.
        let selector = call.targets.selector().cloned();
        let has_missing = call.failover_if.is_some()
            && self.route.is_none()
            && CallRoster::for_unicast(local_node, call, &self.nodes)
                .is_some_and(|roster| !roster.is_complete(local_node));

        self.pick_with(local_node, call, |choices| match pick {
            NodePicker::Once(choose) => choose(one_shot_snapshot(choices)),
            NodePicker::Repeated(mut pick) => {
                let chosen = pick.pick(choices);
                pick.selector = selector;
                pick.has_missing = has_missing;
                *repick = Some(pick);
                chosen
            }
        })
    }

    /// Runs the closure in `repick` again. Returns `None`, and leaves the call's targets as they
    /// were, if there is no such closure or it picks no node.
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

        let pending = TargetFilter::PickPending(pick.selector.clone());
        let picked = std::mem::replace(&mut call.targets, pending);
        let next = match Self::find_now(local_node, call) {
            Ok(found) => {
                found.run_picker(local_node, call, NodePicker::Repeated(pick), repick).ok()
            }
            Err(_) => {
                *repick = Some(pick);
                None
            }
        };
        if next.is_none() {
            call.targets = picked;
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
        let (chosen, reason) = match catch_unwind(AssertUnwindSafe(|| choose(choices))) {
            Ok(chosen) => (chosen, "was not picked".to_owned()),
            Err(panic) => {
                let message = panic_message(panic);
                (Vec::new(), format!("the `pick` closure panicked: {message}"))
            }
        };

        // The closure may return a node twice, or a node that is no candidate. Taking each pick out
        // of this map ignores both.
        let mut unpicked: BTreeMap<_, _> =
            self.nodes.iter().map(|node| (node.id, Some(node))).collect();
        let chosen = chosen.iter().filter_map(|info| unpicked.get_mut(&info.id())?.take().cloned());
        let chosen: Vec<_> = chosen.collect();
        call.targets = TargetFilter::Picked(chosen.iter().map(|node| node.id).collect());

        if chosen.is_empty() {
            let why = |why: CandidateReport, node: &NodeRef| why.node(&node.name, &reason);
            return Err(NoCandidates::Final(self.nodes.iter().fold(call.empty_report(), why)));
        }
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
            candidates.iter_mut().for_each(|candidate| rules.apply(local_node, candidate));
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
