//! Chooses the order in which candidates are tried.
//!
//! In a large cluster only a small random sample is compared, because comparing a thousand nodes
//! reveals no more about which of two is less loaded. The remaining nodes are compared once the
//! whole sample has failed.

use std::cmp::Reverse;
use std::iter::FusedIterator;
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::seq::index::sample;

use crate::client::calling_node::CallingNode;
use crate::client::history::MethodHistory;
use crate::client::key::EXCLUSIVE_METADATA;
use crate::client::reply::NodeRef;
use crate::client::routing::CallRouting;
use crate::cluster::choices::CallRandom;
use crate::cluster::logic::instances::RankedCall;
use crate::cluster::logic::order::Candidate;
use crate::cluster::logic::snapshot::{Path, path_to};
use crate::contract::policy::Policy;
use crate::contract::sticky_key::StickyKey;
use crate::service::served::ServedService;

/// Candidates are sampled only if there are more than this many.
const SAMPLE_ABOVE: usize = 16;
/// Added to the round-trip time of a relayed path, so that every directly connected node ranks
/// closer.
const RELAYED_PENALTY: Duration = Duration::from_secs(10);
/// The number of candidates in the random sample.
const SAMPLE_SIZE: usize = 8;
/// The number of responsive nodes that a keyed call tries before it restarts.
const KEY_CANDIDATES: usize = 3;

/// Candidate indices in the order in which they are tried, each once.
pub(crate) struct CandidateOrder {
    /// The index of a single candidate, which needs no list.
    only: Option<usize>,
    next: std::vec::IntoIter<usize>,
    rest: Option<Box<DeferredCandidates>>,
    left: usize,
}

/// The candidates that were not compared, or that are not to be tried yet.
struct DeferredCandidates {
    own_node: Arc<CallingNode>,
    nodes: Arc<[NodeRef]>,
    itself: Option<usize>,
    local: Option<Arc<ServedService>>,
    history: Option<Arc<MethodHistory>>,
    uses_node_load: bool,
    policy: Policy,
    turn: u64,
    rng: SmallRng,
    asked: Vec<usize>,
}

/// The candidates, with what is needed to compare them.
#[derive(Clone, Copy)]
pub(crate) struct CandidateRanking<'a> {
    pub(crate) own_node: &'a Arc<CallingNode>,
    pub(crate) nodes: &'a Arc<[NodeRef]>,
    /// The index of this node in `nodes`.
    pub(crate) itself: Option<usize>,
    /// The local service.
    pub(crate) local: &'a Option<Arc<ServedService>>,
    pub(crate) history: &'a Option<Arc<MethodHistory>>,
    /// A call with routing rules compares all candidates at once.
    pub(crate) routing: Option<&'a CallRouting>,
    /// Whether to compare per-node load instead of per-service load.
    pub(crate) uses_node_load: bool,
}

impl CandidateOrder {
    pub(crate) fn new(
        context: CandidateRanking<'_>,
        policy: Policy,
        draw: &mut CallRandom,
    ) -> Self {
        let all = context.nodes.len();
        let may_sample =
            matches!(policy, Policy::LocalFirst | Policy::LeastLoaded | Policy::Random);
        if all > SAMPLE_ABOVE && may_sample && context.routing.is_none() {
            let mut few = sample(&mut draw.rng, all, SAMPLE_SIZE).into_vec();
            few.extend(
                context.itself.filter(|at| policy == Policy::LocalFirst && !few.contains(at)),
            );
            let ranked = context.order(&few, policy, draw.turn, &mut draw.rng, false);
            if !ranked.is_empty() {
                let rest = Some(context.defer(ranked.clone(), policy, draw));
                return Self { only: None, next: ranked.into_iter(), rest, left: all };
            }
        }
        let whole: Vec<_> = (0..all).collect();
        context.order(&whole, policy, draw.turn, &mut draw.rng, true).into()
    }

    /// Creates an order that begins with this candidate. The other candidates are compared only if
    /// the attempt on it fails.
    pub(crate) fn starting_with(
        first: usize,
        context: CandidateRanking<'_>,
        policy: Policy,
        draw: &CallRandom,
    ) -> Self {
        let rest = Some(context.defer(vec![first], policy, draw));
        Self { only: Some(first), rest, left: context.nodes.len(), ..Self::none() }
    }

    /// Creates the order for a keyed call: the key's top-ranked responsive nodes, then the
    /// unresponsive nodes that rank above them. Failed calls do not demote a node, because only one
    /// node hosts the actor.
    pub(crate) fn for_key(
        own_node: &CallingNode,
        nodes: &[NodeRef],
        service: &str,
        key: StickyKey,
    ) -> Self {
        let is_exclusive = own_node.mesh.with_view(|view| {
            let record = view.node(&nodes.first()?.id)?.record.as_ref()?;
            let service = record.services.iter().find(|known| known.name == service)?;
            service.metadata.get(EXCLUSIVE_METADATA).map(drop)
        });
        let key = if is_exclusive.is_some() { key.of_part() } else { key };
        let mut ranked: Vec<_> = (0..nodes.len()).collect();
        ranked.sort_by_cached_key(|at| (Reverse(key.weight(&nodes[*at].id)), nodes[*at].id));
        let (mut order, mut suspects) = (Vec::with_capacity(KEY_CANDIDATES), Vec::new());
        for at in ranked {
            match own_node.mesh.peer(&nodes[at].id).suspect {
                true if order.is_empty() && suspects.len() < KEY_CANDIDATES => suspects.push(at),
                true => {}
                false => order.push(at),
            }
            if order.len() == KEY_CANDIDATES {
                break;
            }
        }
        order.append(&mut suspects);
        order.into()
    }

    /// Returns the next candidate without taking it.
    pub(crate) fn peek(&self) -> Option<usize> {
        self.only.or_else(|| self.next.as_slice().first().copied())
    }

    /// Creates an empty order. It allocates nothing, like [`only`](Self::only).
    pub(crate) fn none() -> Self {
        Vec::new().into()
    }

    /// Creates the order of a single candidate.
    pub(crate) fn only(at: usize) -> Self {
        Self { only: Some(at), left: 1, ..Self::none() }
    }

    /// Moves these previously returned indices to the front.
    pub(crate) fn put_back(&mut self, mut places: Vec<usize>) {
        self.left += places.len();
        places.extend(self.next.by_ref());
        self.next = places.into_iter();
    }

    /// Moves these previously returned indices to the back.
    pub(crate) fn append(&mut self, places: Vec<usize>) {
        if places.is_empty() {
            return;
        }
        let mut all: Vec<_> = self.collect();
        all.extend(places);
        *self = all.into();
    }
}

impl From<Vec<usize>> for CandidateOrder {
    fn from(whole: Vec<usize>) -> Self {
        Self { only: None, left: whole.len(), next: whole.into_iter(), rest: None }
    }
}

impl Iterator for CandidateOrder {
    type Item = usize;

    fn next(&mut self) -> Option<usize> {
        let next = self.only.take().or_else(|| self.next.next()).or_else(|| {
            self.next = self.rest.take()?.order().into_iter();
            self.next.next()
        })?;
        self.left -= 1;
        Some(next)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for CandidateOrder {}
impl FusedIterator for CandidateOrder {}

impl DeferredCandidates {
    fn order(self) -> Vec<usize> {
        let Self {
            own_node,
            nodes,
            itself,
            local,
            history,
            uses_node_load,
            policy,
            turn,
            mut rng,
            asked,
        } = self;
        let context = CandidateRanking {
            own_node: &own_node,
            nodes: &nodes,
            itself,
            local: &local,
            history: &history,
            routing: None,
            uses_node_load,
        };
        let others: Vec<_> = (0..nodes.len()).filter(|at| !asked.contains(at)).collect();
        context.order(&others, policy, turn, &mut rng, true)
    }
}

impl CandidateRanking<'_> {
    /// Defers all candidates except those that are tried first.
    fn defer(
        &self,
        asked: Vec<usize>,
        policy: Policy,
        draw: &CallRandom,
    ) -> Box<DeferredCandidates> {
        Box::new(DeferredCandidates {
            own_node: Arc::clone(self.own_node),
            nodes: self.nodes.clone(),
            itself: self.itself,
            local: self.local.clone(),
            history: self.history.clone(),
            uses_node_load: self.uses_node_load,
            policy,
            turn: draw.turn,
            rng: draw.rng.clone(),
            asked,
        })
    }

    /// Sorts these indices by the policy. Suspected nodes come last if `suspects` is set, and are
    /// omitted otherwise.
    fn order(
        &self,
        places: &[usize],
        policy: Policy,
        turn: u64,
        rng: &mut SmallRng,
        suspects: bool,
    ) -> Vec<usize> {
        let known = |at: &usize| Some((*at, self.candidate(*at, self.nodes.get(*at)?, policy)));
        let (places, mut candidates): (Vec<_>, Vec<_>) = places.iter().filter_map(known).unzip();
        let policy = self.routing.map_or(policy, |routing| {
            routing.apply(self.own_node, &mut candidates);
            routing.policy(policy)
        });
        if let Some(history) = self.history {
            let is_local_congested = self.local.as_ref().is_some_and(|local| local.is_congested());
            let call =
                RankedCall { policy, uses_node_load: self.uses_node_load, is_local_congested };
            history.service.rank(&mut candidates, call, rng);
        }
        let order = policy.order(&candidates, turn, rng).into_iter();
        order.filter(|at| suspects || !candidates[*at].suspect).map(|at| places[at]).collect()
    }

    fn candidate(&self, at: usize, target: &NodeRef, policy: Policy) -> Candidate {
        if self.itself == Some(at) {
            let here = self.local.as_ref().map_or(0, |served| served.load());
            let is_adaptive = self.history.as_ref().is_some_and(|it| it.service.is_adaptive());
            let node =
                if is_adaptive && !self.uses_node_load { 0 } else { self.own_node.mesh.serving() };
            let load = u32::try_from(here.max(node)).unwrap_or(u32::MAX);
            return Candidate { itself: true, load, ..Candidate::new(target.id) };
        }
        let peer = self.own_node.mesh.peer(&target.id);
        let in_flight = u32::try_from(peer.in_flight).unwrap_or(u32::MAX);
        let load = u32::from(peer.foreign_load).saturating_add(in_flight);
        let (mut trip, suspect) = (peer.round_trip, peer.suspect);
        if policy == Policy::Closest && path_to(&self.own_node.mesh, &target.id) == Path::Relayed {
            trip = trip.map(|trip| trip + RELAYED_PENALTY);
        }
        Candidate { load, trip, suspect, ..Candidate::new(target.id) }
    }
}
