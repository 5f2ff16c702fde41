//! Remembers the earlier records of nodes, for what replicated state does not say: what a node of an
//! older release has withdrawn, what a restarted node has yet to start, and a loss that the table of
//! departures has not recorded yet.
//!
//! Limits: one entry per live name, per lost member in that table, and per loss in the last 30 s.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::Mesh;
use macula::directory::standing::{self, Advertising, Standing, service_hash};
use macula::directory::{MAX_METHODS, MAX_SERVICES, NodeRecord, NodeStatus, View};
use macula::identity::NodeId;
use tokio::time::Instant;

use super::LiveCluster;
use crate::cluster::logic::departures::members::{Membership, started_services};

/// For this time after its join, a node may still be starting its services.
const STARTUP_TIME: Duration = Duration::from_secs(10);
/// For this time, a node that has crashed and returned is expected to start the same services.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// How long a loss is remembered if the table of departures does not record it.
const UNRECORDED_LOSS_TIME: Duration = Duration::from_secs(30);

/// The latest node with a given name, unless it has left gracefully.
#[derive(Clone, Debug)]
pub(super) struct SeenNode {
    pub(super) record: Arc<NodeRecord>,
    methods: BTreeSet<u64>,
    /// The methods that the node served earlier but no longer serves, at most [`MAX_METHODS`].
    former_methods: BTreeSet<u64>,
    /// The services that this run has served and no longer lists, at most [`MAX_SERVICES`].
    pub(super) former_services: BTreeSet<u64>,
    /// The services of the crashed predecessor that this run has not listed yet.
    inherited: BTreeSet<u64>,
    /// Those of them that resynchronize.
    inherited_resyncing: BTreeSet<u64>,
    /// When the node joined, unless it was a member before this node.
    pub(super) joined_at: Option<Instant>,
    pub(super) lost_at: Option<Instant>,
}

impl SeenNode {
    fn new(record: &Arc<NodeRecord>, previous: Option<&Self>, joined_at: Option<Instant>) -> Self {
        let methods = record.services.iter().flat_map(|service| &service.methods);
        let methods = BTreeSet::from_iter(methods.map(|method| method.id));
        let run = |record: &NodeRecord| (record.node, record.incarnation);
        let same_run = previous.filter(|seen| run(&seen.record) == run(record));
        let same_role = previous.filter(|seen| seen.record.tags == record.tags);
        let earlier = same_role.into_iter().flat_map(|it| it.methods.union(&it.former_methods));
        let former_methods = earlier.filter(|id| !methods.contains(id)).take(MAX_METHODS).copied();
        let former_methods = former_methods.collect();

        let listed = listed_services(record);
        let unlisted = |services: BTreeSet<u64>| {
            BTreeSet::from_iter(services.difference(&listed).take(MAX_SERVICES).copied())
        };
        let former = same_run.map(|seen| &started_services(&seen.record) | &seen.former_services);
        let inherited = match same_run {
            Some(seen) => seen.inherited.clone(),
            None => same_role.map(Self::services).unwrap_or_default(),
        };
        let inherited = unlisted(inherited);
        let resyncing = same_run.or(same_role).into_iter().flat_map(|seen| {
            resyncing_services(&seen.record).chain(seen.inherited_resyncing.iter().copied())
        });
        Self {
            former_services: unlisted(former.unwrap_or_default()),
            inherited_resyncing: resyncing.filter(|service| inherited.contains(service)).collect(),
            inherited,
            record: Arc::clone(record),
            methods,
            former_methods,
            joined_at: same_run.map_or(joined_at, |seen| seen.joined_at),
            lost_at: None,
        }
    }

    fn has_joined_within(&self, time: Duration) -> bool {
        self.joined_at.is_some_and(|at| at.elapsed() < time)
    }

    pub(super) fn may_be_starting(&self) -> bool {
        self.methods.is_empty() || self.has_joined_within(STARTUP_TIME)
    }

    pub(super) fn is_restarting(&self, service: u64) -> bool {
        self.inherited.contains(&service) && self.has_joined_within(RESTART_TIME)
    }

    /// The services of which the node is a member if it is lost now.
    pub(super) fn services(&self) -> BTreeSet<u64> {
        let restarting = self.inherited.iter().copied().filter(|it| self.is_restarting(*it));
        started_services(&self.record).into_iter().chain(restarting).collect()
    }
}

/// The services that the record mentions, including those that are starting.
fn listed_services(record: &NodeRecord) -> BTreeSet<u64> {
    let standings = standing::extract(record).into_iter().map(|standing| standing.service);
    standings.chain(started_services(record)).collect()
}

fn resyncing_services(record: &NodeRecord) -> impl Iterator<Item = u64> {
    let listed = listed_services(record).into_iter();
    listed.filter(|service| standing::resync_phase(record, *service).is_some())
}

impl LiveCluster {
    /// Whether the live node with this name serves the method or has served it, also before a
    /// crash.
    pub(crate) fn has_served(&self, name: &str, method: u64) -> bool {
        let seen = self.seen.lock();
        let has_method =
            |it: &SeenNode| it.methods.contains(&method) || it.former_methods.contains(&method);
        seen.get(name).is_some_and(has_method)
    }

    /// When the node joined, or when this node did if that was later.
    pub(crate) fn member_since(&self, node: NodeId) -> Option<Instant> {
        let info = self.nodes().get(node)?;
        let seen = self.seen.lock();
        let seen = seen.get(info.name()).filter(|seen| seen.record.node == node)?;
        seen.joined_at.or(self.joined_at())
    }

    /// Maps each node name that `filter` accepts to the wire ids of the methods that the node has
    /// served. Includes lost members, but not nodes that have left gracefully.
    pub(crate) fn seen(
        &self,
        mesh: &Mesh,
        filter: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, BTreeSet<u64>> {
        self.record_providers(mesh, &mesh.view());
        let seen = self.seen.lock();
        let seen = seen.iter().filter(|(name, _)| filter(name));
        seen.map(|(name, seen)| (name.clone(), seen.methods.clone())).collect()
    }

    /// What the departure of the node with this last record must say for rosters.
    pub(crate) fn membership(&self, record: &NodeRecord) -> Membership {
        let seen = self.seen.lock();
        let seen = seen.get(&record.name).filter(|seen| seen.record.node == record.node);
        let mut withdrawn = seen.map_or_else(|| started_services(record), SeenNode::services);
        let listed = BTreeSet::from_iter(record.services.iter().map(|it| service_hash(&it.name)));
        withdrawn.retain(|service| !listed.contains(service));

        // The view omits the services that the access policy denies, whose counts must not apply.
        let is_denied =
            |it: &Standing| it.state == Advertising::Advertised && !listed.contains(&it.service);
        let counts = standing::extract(record).into_iter();
        let counts = counts.filter(|it| it.replicas > 0 && !is_denied(it));
        let counts = counts.map(|it| (it.service, it.replicas)).collect();
        let inherited = seen.into_iter().flat_map(|seen| &seen.inherited_resyncing).copied();
        Membership::new(record.incarnation, withdrawn)
            .with_resyncing(resyncing_services(record).chain(inherited).collect())
            .with_declarations(counts, standing::extract_group(record))
    }

    pub(super) fn record_providers(&self, mesh: &Mesh, view: &View) {
        let mut seen = self.seen.lock();
        for record in view.nodes().iter().filter_map(|node| node.record.as_ref()) {
            let previous = seen.get(&record.name);
            if previous.is_some_and(|it| Arc::ptr_eq(&it.record, record) && it.lost_at.is_none()) {
                continue;
            }
            if record.status == NodeStatus::Serving {
                let joined_at = self.has_synced.load(Relaxed).then(Instant::now);
                let node = SeenNode::new(record, previous, joined_at);
                seen.insert(record.name.clone(), node);
            } else if previous.is_some_and(|seen| seen.record.node == record.node) {
                seen.remove(&record.name);
            }
        }
        self.release_departed(&mut seen, mesh, view);
    }

    /// Removes the departed nodes that are no longer members. The last record of a node that has
    /// left gracefully may have arrived together with the notice of its departure.
    pub(super) fn release_departed(
        &self,
        seen: &mut BTreeMap<String, SeenNode>,
        mesh: &Mesh,
        view: &View,
    ) {
        seen.retain(|name, seen| {
            let node = &seen.record.node;
            if view.node(node).is_some() {
                return true;
            }
            let is_recent =
                seen.lost_at.get_or_insert_with(Instant::now).elapsed() < UNRECORDED_LOSS_TIME;
            let is_member = self.departures.lock().get(name).map(|it| it.is_member());
            let has_left = || mesh.record(node).is_some_and(|it| it.status != NodeStatus::Serving);
            is_member.unwrap_or(is_recent) && !(is_recent && has_left())
        });
    }
}
