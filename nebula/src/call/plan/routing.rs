//! Merges the routing rules of a call, and applies them to its candidates.
//!
//! There are three rules. `prefer` selects the nodes to try first, `share` limits a group of nodes,
//! such as canaries, to a fraction of the calls, and `score` ranks the nodes. Each rule comes from
//! the call, or else its client, or else the node's `RoutingTable`.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use arc_swap::ArcSwap;
use rand::Rng;

use crate::call::plan::calling_node::CallingNode;
use crate::call::plan::spec::CallSpec;
use crate::call::routing::candidate::Candidate;
use crate::cluster::routing::{Routing, ShareGroup};
use crate::contract::info::policy::Policy;
use crate::contract::info::sticky_key::{StickyKey, mix};

/// A node's routing rules by service. Names are compared case-insensitively, because environment
/// variable names do not preserve case.
#[derive(Debug, Default)]
pub(crate) struct RoutingTable {
    rules: ArcSwap<Vec<(String, Routing)>>,
    /// Whether there has ever been a rule. Cheaper to read than `rules`.
    has_had_rules: AtomicBool,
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
    service: Box<str>,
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
        let share_hash = share_hash
            .unwrap_or_else(|| local_node.histories.routers.random.draw(None).rng.next_u64());

        Some(Arc::new(Self { service: spec.method.names().0.into(), rules, share_hash }))
    }

    /// The policy among equally preferred candidates. A score overrides the call's own policy.
    pub(crate) fn policy(&self, policy: Policy) -> Policy {
        if self.rules.score.is_some() { Policy::LeastLoaded } else { policy }
    }

    /// Sets the candidate's side of the share, its preference and its score.
    pub(crate) fn apply(&self, local_node: &CallingNode, candidate: &mut Candidate) {
        let Routing { prefer, share, score } = &self.rules;
        candidate.score = score
            .as_ref()
            .and_then(|score| score.evaluate(&local_node.live.nodes().get(candidate.node)?));

        local_node.mesh.with_view(|view| {
            let record = view.node(&candidate.node).and_then(|node| node.record.as_deref());
            let Some(node) = record else {
                candidate.is_unreachable = true;
                return;
            };

            let is_preferred =
                prefer.as_ref().is_none_or(|selector| selector.matches(&node.name, &node.tags));
            let is_in_share = share.as_ref().is_some_and(|share| share.includes(self.share_hash));
            let is_in_group = share.as_ref().is_some_and(|share| match &share.group {
                ShareGroup::Nodes(selector) => selector.matches(&node.name, &node.tags),
                ShareGroup::Version(requirement) => node.services.iter().any(|service| {
                    *service.name == *self.service && requirement.takes(&service.version)
                }),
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
