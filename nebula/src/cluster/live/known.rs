//! Collects the inputs of a [roster](crate::cluster::logic::roster) from the directory and the table
//! of departures.
//!
//! A roster lists the nodes that should serve a service, live or not. Its input is one `KnownNode`
//! per live or departed node, which says how that node relates to the service. The terms:
//!
//! - A *standing* is an entry in a node's record that says whether a service is starting,
//!   advertised or withdrawn, and which replica count the node declares for it.
//! - A *lost* node has crashed or is partitioned, whereas a node that has *left* has shut down.
//! - A *replica group* is a tag, such as a shard's, whose nodes have their own replica count.
//! - A *vacancy* is a seat of a replica count that no member fills.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::Mesh;
use macula::directory::standing::{Advertising, service_hash};
use macula::directory::{NodeRecord, NodeStatus};
use macula::trust::access::Permission;
use nebula_util::collect::CollectMap as _;

use super::LiveCluster;
use super::seen::SeenNode;
use crate::cluster::logic::departures::Departure;
use crate::cluster::logic::departures::members::started_services;
use crate::cluster::logic::departures::seats::{Occupant, Presence};
use crate::cluster::logic::roster::{Groups, KnownNode, MemberState, Relation};

impl LiveCluster {
    /// The live and the departed nodes, as far as this service is concerned.
    pub(crate) fn known_nodes(&self, mesh: &Mesh, service: &str) -> Vec<KnownNode> {
        // The recorded view is read before the table of departures, so that a node which departs
        // meanwhile is in one of the two.
        let recorded = self.recorded_view.load_full();
        let view = mesh.view();
        self.record_providers(mesh, &view);

        // The nodes in the view. A member that is shutting down counts as having left.
        let hash = service_hash(service);
        let seen = self.seen.lock();
        let records = Vec::from_iter(view.nodes().iter().filter_map(|node| node.record.as_deref()));
        let mut known = Vec::from_iter(records.iter().filter_map(|record| {
            let node = live_node(mesh, service, record, seen.get(&record.name));
            if record.status == NodeStatus::Serving {
                return Some(node);
            }
            node.is_permitted_member().then_some(KnownNode { relation: Relation::Left, ..node })
        }));

        // Departed nodes count unless their name is live again.
        let live_names = BTreeSet::from_iter(records.iter().map(|record| &*record.name));
        let departures = self.departures.lock();
        let departed = departures.iter().filter(|gone| !live_names.contains(&*gone.name));
        known.extend(departed.filter_map(|departure| KnownNode::departed(departure, hash)));

        // Lost nodes that the table of departures does not list.
        for (name, node) in seen.iter().filter(|(_, node)| node.lost_at.is_some()) {
            if !live_names.contains(&**name) && !departures.contains(name) {
                let lost = Relation::Member(MemberState::Lost);
                let relation =
                    if node.services().contains(&hash) { lost } else { Relation::Unrelated };
                known.push(declared_by(&node.record, hash, relation));
            }
        }

        // The same for those that have a namesake, which `seen` cannot tell from them.
        let vanished = recorded.nodes().iter().filter(|node| view.node(&node.id).is_none());
        for record in vanished.filter_map(|node| node.record.as_deref()) {
            if let Some(name) = self.namesakes.name_if_lost(&record.name, record.node)
                && mesh.record(&record.node).is_none_or(|last| !last.announces_shutdown())
                && started_services(record).contains(&hash)
            {
                let lost = Relation::Member(MemberState::Lost);
                known.push(KnownNode { name, ..declared_by(record, hash, lost) });
            }
        }

        // A group with no live or lost member would vanish from the total. So the member that
        // departed last still declares the group's count, unless an operator has forgotten it. The
        // candidates are ordered latest first, starting with the nodes that have no departure yet.
        let mut departed = Vec::from_iter(departures.with_times());
        departed.sort_by_key(|(_, at)| *at);
        let departed = departed.iter().rev().map(|(departure, _)| *departure);
        let unrecorded = recorded.nodes().iter().filter(|node| view.node(&node.id).is_none());
        let unrecorded = unrecorded
            .filter_map(|node| node.record.as_deref())
            .filter(|record| started_services(record).contains(&hash))
            .map(|record| {
                let is_forgotten = false;
                (declared_by(record, hash, Relation::Left), is_forgotten)
            });
        let declarers = departed.clone().filter(|gone| {
            let (replicas, _group) = gone.declaration(hash);
            replicas > 0
        });
        let declarers =
            declarers.map(|gone| (KnownNode::last_of_group(gone, hash), gone.is_forgotten));

        let mut groups = BTreeSet::from_iter(Groups::new(&known).0.into_iter().map(str::to_owned));
        for (node, is_forgotten) in unrecorded.chain(declarers) {
            let Some(tag) = &node.group else { continue };
            let is_new_group = groups.insert(tag.clone());
            if is_new_group && !is_forgotten {
                known.push(node);
            }
        }

        // Other providers that have left declare nothing, but lend their names to vacancies.
        if known.iter().any(|node| node.replicas > 0) {
            let left = departed.filter(|gone| gone.has_left && !gone.is_forgotten);
            let left = left.filter(|gone| gone.all_services().any(|served| served == hash));
            known.extend(left.map(|departure| {
                let tags = departure.tags.iter().cloned().collect();
                KnownNode::new(&departure.name, tags, Relation::Left)
            }));
        }

        known
    }

    /// The members of each service that has a lost member and a replica count, by service hash.
    /// `departures::seats` decides from them whether a lost member has been replaced. `now` is the
    /// time on the clock of the table of departures.
    pub(crate) fn occupants(&self, mesh: &Mesh, now: Duration) -> BTreeMap<u64, Vec<Occupant>> {
        let lost = BTreeSet::from_iter(self.departures.lock().iter().flat_map(Departure::rosters));
        if lost.is_empty() {
            return BTreeMap::new();
        }

        let view = mesh.view();
        self.record_providers(mesh, &view);
        let records = view.nodes().iter().filter_map(|node| node.record.as_deref());
        let records = Vec::from_iter(records.filter(|record| record.status == NodeStatus::Serving));

        // Departures identify a service by its hash, so the name comes from a live provider.
        let mut services = BTreeMap::new();
        for record in &records {
            let counted = record.standings().iter().filter(|entry| entry.replicas > 0);
            for counted in counted.filter(|entry| lost.contains(&entry.service)) {
                let mut names = record.services.iter().map(|service| &service.name);
                let name = names.find(|name| service_hash(name) == counted.service);
                services.extend(name.map(|name| (counted.service, name)));
            }
        }

        let seen = self.seen.lock();
        let departures = self.departures.lock();
        let occupant = |node: KnownNode, presence| {
            let joined_at = seen.get(&node.name).and_then(|seen| seen.joined_at);
            let age = joined_at.or(self.joined_at()).map_or(now, |at| at.elapsed());
            let is_newcomer = joined_at.is_some();
            Occupant { node, known_since: now.saturating_sub(age), is_newcomer, presence }
        };

        let occupants = |hash, service: &str| {
            let live = records.iter().filter_map(|record| {
                let node = live_node(mesh, service, record, None);
                let is_suspect = mesh.peer(&record.node).suspect;
                let presence = if is_suspect { Presence::Suspect } else { Presence::Responsive };
                node.holds_a_seat().then(|| occupant(node, presence))
            });
            let lost = departures.with_times().filter_map(|(departure, at)| {
                let node = KnownNode::departed(departure, hash)?;
                let presence = Presence::Lost { at, uptime: departure.uptime };
                node.is(MemberState::Lost).then(|| occupant(node, presence))
            });
            live.chain(lost).collect()
        };

        services.into_iter().map(|(hash, service)| (hash, occupants(hash, service))).collect_map()
    }
}

/// The node with this record, and what it declares for the service.
fn declared_by(record: &NodeRecord, service: u64, relation: Relation) -> KnownNode {
    let standing = record.standing(service);
    let replicas = standing.map_or(0, |standing| standing.replicas);
    let group = record.replica_group().filter(|_| replicas > 0);
    let node = KnownNode::new(&record.name, record.tags.clone(), relation);
    let resyncs = record.resyncs(service);
    KnownNode { replicas, group: group.map(str::to_owned), resyncs, ..node }
}

/// How a node in the view relates to the service. If its record does not mention the service, its
/// earlier records in `seen` decide.
fn live_node(
    mesh: &Mesh,
    service: &str,
    record: &NodeRecord,
    seen: Option<&SeenNode>,
) -> KnownNode {
    let hash = service_hash(service);
    let standing = record.standing(hash);
    let advertises =
        |record: &NodeRecord| record.services.iter().any(|entry| entry.name == service);
    let permission = Permission::to_serve(service, |_| None);
    let is_denied = || permission.is_some_and(|needed| mesh.denial(record.node, needed).is_some());

    let state = if advertises(record) {
        Some(MemberState::Live)
    } else if is_denied() {
        // The view omits the services that the access policy denies, but the mesh's own copy of
        // the record has them.
        let announced = mesh.record(&record.node);
        (standing.is_some() || announced.is_some_and(|full| advertises(&full)))
            .then_some(MemberState::Denied)
    } else {
        standing.map(|standing| match standing.state {
            Advertising::Starting => MemberState::Starting,
            Advertising::Advertised | Advertising::Withdrawn => MemberState::Withdrawn,
        })
    };

    // A node that has crashed and returned is expected to start its services again.
    let is_restarting = seen.is_some_and(|seen| seen.is_restarting(hash));
    let state = state.or(is_restarting.then_some(MemberState::Starting));
    declared_by(record, hash, state.map_or(Relation::Unrelated, Relation::Member))
}
