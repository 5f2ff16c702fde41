//! Merges the routing rules of a call, and applies them to its candidates.
//!
//! There are three rules. `prefer` selects the nodes to try first, `share` limits a group of nodes,
//! such as canaries, to a fraction of the calls, and `score` ranks the nodes. Each rule comes from
//! the call, or else its client, or else the node's `RoutingTable`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arc_swap::ArcSwap;
use nebula_util::sync::Mutex;
use nebula_util::text::Safe;
use rand::Rng;

use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::spec::CallSpec;
use crate::call::reply::NodeRef;
use crate::call::routing::candidate::Candidate;
use crate::cluster::labels::selects;
use crate::cluster::routing::{Routing, ShareGroup};
use crate::cluster::{NodeInfo, Selector};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::{StickyKey, mix};

/// The gauges of a new node are in the snapshot after this long.
const GAUGE_DELAY: Duration = Duration::from_secs(5);
/// Bounds the reports, because a program may build the name of a gauge from a call's arguments.
const MAX_REPORTED_GAUGES: usize = 256;

/// A node's routing rules by service. Names are compared case-insensitively, because environment
/// variable names do not preserve case.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    rules: ArcSwap<Vec<(String, Routing)>>,
    /// Whether there has ever been a rule. Cheaper to read than `rules`.
    has_had_rules: AtomicBool,
    /// The hashes of the pairs of service and gauge that were reported as missing.
    missing_gauges: Mutex<BTreeSet<u64>>,
}

impl RoutingTable {
    pub(crate) fn new(rules: impl IntoIterator<Item = (String, Routing)>) -> Self {
        let table = Self::default();
        rules.into_iter().for_each(|(service, routing)| table.set(&service, &routing));
        table
    }

    /// Replaces the rules of a service. An empty `routing` removes them.
    pub(crate) fn set(&self, service: &str, routing: &Routing) {
        self.has_had_rules.store(true, Relaxed);
        self.rules.rcu(|rules| {
            let other_rules = rules.iter().filter(|(name, _)| !name.eq_ignore_ascii_case(service));
            let new = (!routing.is_empty()).then(|| (service.to_owned(), routing.clone()));
            Vec::from_iter(other_rules.cloned().chain(new))
        });
    }

    #[inline]
    pub(crate) fn has_had_rules(&self) -> bool {
        self.has_had_rules.load(Relaxed)
    }

    fn get(&self, service: &str) -> Option<Routing> {
        let rules = self.has_had_rules().then(|| self.rules.load())?;
        let found = rules.iter().find(|(name, _)| name.eq_ignore_ascii_case(service));
        found.map(|(_, routing)| routing.clone())
    }
}

/// The routing rules of one call.
#[derive(Debug)]
pub(crate) struct CallRouting {
    rules: Routing,
    /// A key hash or a random number that decides whether the call belongs to the share.
    share_hash: u64,
}

impl CallRouting {
    /// Whether the call, its client or its node may have a rule for the call.
    #[inline]
    pub(crate) fn may_apply(spec: &CallSpec<'_>, local_node: &CallingNode) -> bool {
        spec.options.routing().is_some()
            || spec.client_state.options.routing().is_some()
            || local_node.routing.has_had_rules()
    }

    /// Merges the rules of the call, its client and its node. `None` if there is none.
    #[cold]
    pub(crate) fn rules(spec: &CallSpec<'_>, local_node: &CallingNode) -> Option<Routing> {
        let mut node_rules = local_node.routing.get(spec.method.names().0);

        // A score would override the policy. A sticky policy of the call or its client is more
        // specific than the node's score for the whole service, so that score is dropped.
        let policy = spec.rare_options().find_map(|rare| rare.policy);
        if let (Some(rules), Some(Policy::Sticky(_) | Policy::StickyBounded(_))) =
            (&mut node_rules, policy)
        {
            rules.score = None;
        }

        let levels =
            [spec.options.routing(), spec.client_state.options.routing(), node_rules.as_ref()];
        Some(levels.into_iter().flatten().fold(Routing::new(), Routing::or))
            .filter(|rules| !rules.is_empty())
    }

    /// Merges the rules, and fixes the hash that places the call inside or outside the share.
    /// `None` if the call has no rule.
    #[inline]
    pub(crate) fn new(spec: &CallSpec<'_>) -> Option<Arc<Self>> {
        let local_node =
            spec.client_state.backend.node().filter(|node| Self::may_apply(spec, node))?;
        let rules = Self::rules(spec, local_node)?;

        let sticky = match spec.policy() {
            Policy::Sticky(key) | Policy::StickyBounded(key) => Some(key),
            _ => None,
        };
        let key = spec.rare_options().find_map(|rare| rare.share_key);
        // Mixed again, so that a key's share does not correlate with its sticky node.
        let share_hash = key.or(sticky).map(StickyKey::as_u64).map(mix);
        let draw = |_| local_node.histories.routers.random.draw(None).rng.next_u64();
        let share_hash = share_hash.or_else(|| rules.share.as_ref().map(draw)).unwrap_or_default();

        Some(Arc::new(Self { rules, share_hash }))
    }

    /// Whether the rules put some candidates before others, whatever their load and score.
    pub(crate) fn has_levels(&self) -> bool {
        self.rules.prefer.is_some() || self.rules.share.is_some()
    }

    pub(crate) fn has_score(&self) -> bool {
        self.rules.score.is_some()
    }

    pub(crate) fn preferred(&self) -> Option<&Selector> {
        self.rules.prefer.as_ref()
    }

    /// Warns once if the score reads a gauge that none of these nodes has.
    pub(crate) fn check_gauge(&self, local_node: &CallingNode, service: &str, nodes: &[NodeRef]) {
        let Some(gauge) = self.rules.score.as_ref().and_then(|score| score.gauge()) else { return };
        let has_gauge = |node: &NodeRef| {
            local_node.live.read_node(node.id, |node| node.gauge(gauge)).flatten().is_some()
        };
        if nodes.first().is_none_or(has_gauge) {
            return;
        }

        let key = StickyKey::of(&(service, gauge)).as_u64();
        let mut reported = local_node.routing.missing_gauges.lock();
        if reported.contains(&key)
            || reported.len() >= MAX_REPORTED_GAUGES
            || nodes.iter().any(has_gauge)
        {
            return;
        }

        // Gauges arrive after their nodes, so none at all prove nothing at first.
        let snapshot = local_node.live.nodes();
        let nodes = Vec::from_iter(nodes.iter().filter_map(|node| snapshot.get(node.id)));
        let gauges = nodes.iter().map(NodeInfo::gauges).flat_map(|gauges| gauges.iter());
        let known = BTreeSet::from_iter(gauges.map(|(name, _)| name));
        if known.is_empty() && local_node.mesh.view_changed_at().elapsed() < GAUGE_DELAY {
            return;
        }

        reported.insert(key);
        tracing::warn!(
            target: "nebula::cluster::choices",
            service = %Safe(service),
            gauge = %Safe(gauge),
            nearest = macula_selector::closest(gauge, known.iter().copied()),
            ?known,
            "no eligible provider has the gauge of this score, so calls are balanced by load; check its name"
        );
    }

    /// The policy among equally preferred candidates. A score overrides the call's own policy.
    pub(crate) fn policy(&self, policy: Policy) -> Policy {
        if self.rules.score.is_some() { Policy::LeastLoaded } else { policy }
    }

    /// Sets the candidate's side of the share, its preference and its score.
    pub(crate) fn apply(&self, local_node: &CallingNode, service: &str, candidate: &mut Candidate) {
        let Routing { prefer, share, score } = &self.rules;
        if let Some(score) = score {
            let score = local_node.live.read_node(candidate.node, |node| score.evaluate(node));
            candidate.score = score.flatten();
        }
        if !self.has_levels() {
            return;
        }

        local_node.mesh.with_view(|view| {
            let record = view.node(&candidate.node).and_then(|node| node.record.as_deref());
            let Some(node) = record else {
                candidate.is_unreachable = true;
                return;
            };

            // A node whose labels are unknown is not preferred, and may be a canary.
            let selects = |selector| selects(&local_node.mesh, selector, node);
            let is_preferred =
                prefer.as_ref().is_none_or(|selector| selects(selector) == Some(true));
            let is_in_share = share.as_ref().is_some_and(|share| share.includes(self.share_hash));
            let is_in_group = share.as_ref().is_some_and(|share| match &share.group {
                ShareGroup::Nodes(selector) => selects(selector) != Some(false),
                ShareGroup::Version(requirement) => node
                    .services
                    .iter()
                    .any(|offered| offered.name == service && requirement.takes(&offered.version)),
            });

            // A call outside the share must avoid the group's nodes.
            candidate.exceeds_share = is_in_group && !is_in_share;

            // A call inside the share merely prefers the group, which outweighs `prefer`. Lower
            // numbers are tried first.
            let misses_group = is_in_share && !is_in_group;
            candidate.preference = 2 * u8::from(misses_group) + u8::from(!is_preferred);
        });
    }
}
