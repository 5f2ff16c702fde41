//! Remembers the earlier records of nodes. A node's current record says only what it serves now,
//! but rosters must also know what it has served or is about to serve. This memory is local, and
//! has one `SeenNode` per node name.
//!
//! | question | answered by | for how long |
//! |---|---|---|
//! | Has the node withdrawn a method? | `former_methods` | while its name keeps its tags |
//! | Has a restarted node yet to start a service? | `inherited` | `RESTART_TIME` after its join |
//! | Is a node lost that has no departure yet? | `lost_at` | `UNRECORDED_LOSS_TIME` |
//!
//! A *run* is one incarnation of a node. A new run with the same name and tags has the same role,
//! so it is expected to serve what its predecessor has served.
//!
//! Limits: one entry per live name, per lost member in the table of departures, and per loss in
//! the last 30 s. Services are identified by the hashes of their names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use macula::Mesh;
use macula::directory::standing::{Advertising, Standing, service_hash};
use macula::directory::{MAX_METHODS, MAX_SERVICES, NodeRecord, NodeStatus, View};
use macula::identity::NodeId;
use nebula_util::collect::CollectMap as _;
use tokio::time::Instant;

use super::LiveCluster;
use crate::cluster::logic::departures::members::{Membership, started_services};

/// For this time, a node that has crashed and returned is expected to start the same services.
const RESTART_TIME: Duration = Duration::from_secs(60);
/// How long a loss is remembered if the table of departures does not record it.
const UNRECORDED_LOSS_TIME: Duration = Duration::from_secs(30);

/// The latest node with a given name, unless it has left gracefully.
#[derive(Clone, Debug)]
pub(super) struct SeenNode {
    pub(super) record: Arc<NodeRecord>,
    /// The wire ids of the methods in `record`.
    methods: BTreeSet<u64>,
    /// The methods that the node served earlier but no longer serves, at most [`MAX_METHODS`].
    former_methods: BTreeSet<u64>,
    /// The services of the crashed predecessor that this run has not listed yet.
    inherited: BTreeSet<u64>,
    /// The `inherited` services that resynchronize, that is, reload their state before they serve.
    inherited_resyncing: BTreeSet<u64>,
    /// When the node joined, unless it was a member before this node.
    pub(super) joined_at: Option<Instant>,
    /// The same, or when it has last begun to serve a method.
    serving_since: Option<Instant>,
    /// When the node was first missing from the view.
    pub(super) lost_at: Option<Instant>,
}

impl SeenNode {
    /// Merges a new record with what is known of the `previous` node with that name.
    fn new(record: &Arc<NodeRecord>, previous: Option<&Self>, joined_at: Option<Instant>) -> Self {
        let run = |record: &NodeRecord| (record.node, record.incarnation);
        let same_run = previous.filter(|seen| run(&seen.record) == run(record));
        let same_role = previous.filter(|seen| seen.record.tags == record.tags);

        let methods = record.services.iter().flat_map(|service| &service.methods);
        let methods = BTreeSet::from_iter(methods.map(|method| method.id));
        let former_methods = same_role.map(|seen| seen.methods_missing_from(&methods));
        let unchanged = same_run.filter(|seen| seen.methods.is_superset(&methods));

        // A new run inherits from its predecessor once. Its later records only shrink the set, by
        // the services that they list.
        let expected = match same_run {
            Some(seen) => seen.inherited.clone(),
            None => same_role.map(Self::services).unwrap_or_default(),
        };
        let listed = listed_services(record);
        let inherited =
            BTreeSet::from_iter(expected.difference(&listed).take(MAX_SERVICES).copied());
        let resyncing = same_run.or(same_role).into_iter().flat_map(Self::resyncing);
        let inherited_resyncing = resyncing.filter(|service| inherited.contains(service)).collect();

        Self {
            record: Arc::clone(record),
            methods,
            former_methods: former_methods.unwrap_or_default(),
            inherited,
            inherited_resyncing,
            joined_at: same_run.map_or(joined_at, |seen| seen.joined_at),
            serving_since: unchanged.map_or(joined_at, |seen| seen.serving_since),
            lost_at: None,
        }
    }

    /// Up to [`MAX_METHODS`] methods that the node has served, except the `current` ones.
    fn methods_missing_from(&self, current: &BTreeSet<u64>) -> BTreeSet<u64> {
        let served = self.methods.union(&self.former_methods);
        served.filter(|id| !current.contains(id)).take(MAX_METHODS).copied().collect()
    }

    /// The node's services that resynchronize, listed or inherited.
    fn resyncing(&self) -> impl Iterator<Item = u64> {
        resyncing_services(&self.record).chain(self.inherited_resyncing.iter().copied())
    }

    /// Whether the node is still expected to start this service of its crashed predecessor.
    pub(super) fn is_restarting(&self, service: u64) -> bool {
        self.inherited.contains(&service)
            && self.joined_at.is_some_and(|at| at.elapsed() < RESTART_TIME)
    }

    /// The services of which the node is a member if it is lost now.
    pub(super) fn services(&self) -> BTreeSet<u64> {
        let restarting =
            self.inherited.iter().copied().filter(|service| self.is_restarting(*service));
        started_services(&self.record).into_iter().chain(restarting).collect()
    }
}

/// The services that the record mentions, including those that are starting.
fn listed_services(record: &NodeRecord) -> BTreeSet<u64> {
    let standings = record.standings().iter().map(|standing| standing.service);
    standings.chain(started_services(record)).collect()
}

fn resyncing_services(record: &NodeRecord) -> impl Iterator<Item = u64> {
    let listed = listed_services(record).into_iter();
    listed.filter(|service| record.resyncs(*service))
}

impl LiveCluster {
    /// Whether the live node with this name serves the method or has served it, also before a
    /// crash.
    pub(crate) fn has_served(&self, name: &str, method: u64) -> bool {
        let seen = self.seen.lock();
        let has_method = |node: &SeenNode| {
            node.methods.contains(&method) || node.former_methods.contains(&method)
        };
        seen.get(name).is_some_and(has_method)
    }

    /// When the node started its latest service, or when this node joined if that was later.
    pub(crate) fn serving_since(&self, node: NodeId) -> Option<Instant> {
        let info = self.nodes().get(node)?;
        let seen = self.seen.lock();
        let seen = seen.get(info.name()).filter(|seen| seen.record.node == node)?;
        seen.serving_since.or(self.joined_at())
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

    /// Builds the part of a departure that rosters need, from the departed node's last record.
    pub(crate) fn membership(&self, record: &NodeRecord) -> Membership {
        let seen = self.seen.lock();
        let seen = seen.get(&record.name).filter(|seen| seen.record.node == record.node);

        // The services that the node had, but did not advertise in that record.
        let mut withdrawn = seen.map_or_else(|| started_services(record), SeenNode::services);
        let listed =
            BTreeSet::from_iter(record.services.iter().map(|service| service_hash(&service.name)));
        withdrawn.retain(|service| !listed.contains(service));

        // The view omits the services that the access policy denies, whose counts must not apply.
        let is_denied = |standing: &Standing| {
            standing.state == Advertising::Advertised && !listed.contains(&standing.service)
        };
        let counts = record.standings().iter();
        let counts = counts.filter(|standing| standing.replicas > 0 && !is_denied(standing));
        let counts = counts.map(|standing| (standing.service, standing.replicas)).collect_map();

        let inherited = seen.into_iter().flat_map(|seen| &seen.inherited_resyncing).copied();
        Membership::new(record.incarnation, withdrawn)
            .with_resyncing(resyncing_services(record).chain(inherited).collect())
            .with_declarations(counts, record.replica_group())
    }

    /// Updates `seen` with the records of the view that have changed since the last call, and
    /// prunes the departed nodes. Takes the locks of `seen` and of the departures.
    pub(super) fn record_providers(&self, mesh: &Mesh, view: &View) {
        let mut seen = self.seen.lock();
        for record in view.nodes().iter().filter_map(|node| node.record.as_ref()) {
            let previous = seen.get(&record.name);
            let is_unchanged =
                |seen: &SeenNode| Arc::ptr_eq(&seen.record, record) && seen.lost_at.is_none();
            if previous.is_some_and(is_unchanged) {
                continue;
            }

            if record.status == NodeStatus::Serving {
                let joined_at = self.has_synced.load(Relaxed).then(Instant::now);
                let node = SeenNode::new(record, previous, joined_at);
                seen.insert(record.name.clone(), node);
            } else if previous.is_some_and(|seen| seen.record.node == record.node) {
                // The node is leaving gracefully, so a successor inherits nothing.
                seen.remove(&record.name);
            }
        }

        self.release_departed(&mut seen, mesh, view);
    }

    /// Sets `lost_at` of the nodes that are missing from the view, and removes those that are no
    /// longer members of any roster.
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

            let lost_at = seen.lost_at.get_or_insert_with(Instant::now);
            let is_recent = lost_at.elapsed() < UNRECORDED_LOSS_TIME;

            // The table of departures decides. Until it has an entry, a recent loss counts.
            let is_member = self.departures.lock().get(name).map(|departure| departure.is_member());
            // The last record of a node that has left gracefully may have arrived together with the
            // notice of its departure, so that no view has shown it.
            let has_left =
                || mesh.record(node).is_some_and(|record| record.status != NodeStatus::Serving);
            is_member.unwrap_or(is_recent) && !(is_recent && has_left())
        });
    }
}
