//! Collects the inputs of a [roster](crate::cluster::logic::roster) from the directory and the table
//! of departures.

use std::collections::{BTreeMap, BTreeSet};

use macula::Mesh;
use macula::directory::standing::{self, Advertising, service_hash};
use macula::directory::{NodeRecord, NodeStatus};
use macula::trust::access::Permission;

use super::LiveCluster;
use super::seen::{SeenNode, started_services};
use crate::cluster::logic::roster::{KnownNode, MemberState, Relation, is_count_filled};
use crate::cluster::{NodeInfo, Nodes};

/// The first release whose records list the services that are not advertised.
const FIRST_WITH_STANDINGS: semver::Version = semver::Version::new(0, 1, 3);

impl LiveCluster {
    /// The live and the departed nodes, as far as this service is concerned.
    pub(crate) fn known_nodes(&self, mesh: &Mesh, service: &str) -> Vec<KnownNode> {
        let view = mesh.view();
        self.record_providers(mesh, &view);
        let (hash, nodes) = (service_hash(service), self.nodes());
        let seen = self.seen.lock();
        let records = Vec::from_iter(view.nodes().iter().filter_map(|it| it.record.as_deref()));
        let serving = records.iter().filter(|record| record.status == NodeStatus::Serving);
        let mut known = Vec::from_iter(
            serving.map(|record| live_node(mesh, service, record, seen.get(&record.name), &nodes)),
        );

        let live_names = BTreeSet::from_iter(records.iter().map(|record| &*record.name));
        let departures = self.departures.lock();
        let departed = departures.iter().filter(|it| !live_names.contains(&*it.name));
        known.extend(departed.filter_map(|departure| KnownNode::departed(departure, hash)));
        for (name, node) in seen.iter().filter(|(_, node)| node.lost_at.is_some()) {
            if !live_names.contains(&**name) && !departures.contains(name) {
                known.push(KnownNode::lost(
                    name,
                    node.record.tags.clone(),
                    node.services().contains(&hash),
                ));
            }
        }
        if known.iter().any(|node| node.replicas > 0) {
            let leaving = records.iter().filter(|record| {
                record.status != NodeStatus::Serving && started_services(record).contains(&hash)
            });
            known.extend(leaving.map(|it| KnownNode::left(&it.name, it.tags.clone())));
            let mut left = Vec::from_iter(departures.with_times().filter(|(it, _)| {
                it.has_left && !it.is_forgotten && it.all_services().any(|it| it == hash)
            }));
            left.sort_by_key(|(_, at)| *at);
            for (departure, _) in left.into_iter().rev() {
                known.push(KnownNode::left(
                    &departure.name,
                    departure.tags.iter().cloned().collect(),
                ));
            }
        }
        known
    }

    /// The services with lost members whose replica count the responsive members fill, each with the
    /// name of the member that started it last.
    pub(crate) fn filled_services(&self, mesh: &Mesh) -> BTreeMap<u64, String> {
        let departures = self.departures.lock();
        let lost = BTreeSet::from_iter(departures.iter().flat_map(|it| it.rosters()));
        drop(departures);
        if lost.is_empty() {
            return BTreeMap::new();
        }
        let view = mesh.view();
        let records = Vec::from_iter(view.nodes().iter().filter_map(|it| it.record.as_deref()));
        let mut newest = BTreeMap::new();
        for record in &records {
            let standings = standing::extract(record).into_iter();
            for counted in standings.filter(|it| it.replicas > 0 && lost.contains(&it.service)) {
                let mut services = record.services.iter();
                if let Some(service) = services.find(|it| service_hash(&it.name) == counted.service)
                {
                    let member = (service.started, &record.name);
                    let latest = newest.entry(&service.name).or_insert(member);
                    *latest = member.max(*latest);
                }
            }
        }
        let nodes = self.nodes();
        newest.retain(|service, _| {
            let is_responsive = |it: &&&NodeRecord| {
                it.status == NodeStatus::Serving && !mesh.peer(&it.node).suspect
            };
            let known = records
                .iter()
                .filter(is_responsive)
                .map(|it| live_node(mesh, service, it, None, &nodes));
            is_count_filled(&Vec::from_iter(known))
        });
        newest
            .into_iter()
            .map(|(service, (_, name))| (service_hash(service), name.clone()))
            .collect()
    }
}

fn live_node(
    mesh: &Mesh,
    service: &str,
    record: &NodeRecord,
    seen: Option<&SeenNode>,
    nodes: &Nodes,
) -> KnownNode {
    let hash = service_hash(service);
    let standing = standing::extract(record).into_iter().find(|it| it.service == hash);
    let advertises = |record: &NodeRecord| record.services.iter().any(|it| it.name == service);
    let needed = Permission::to_serve(service, |_| None);
    let is_denied = || needed.is_some_and(|it| mesh.denial(record.node, it).is_some());
    let state = if advertises(record) {
        Some(MemberState::Live)
    } else if is_denied() {
        // Unlike the view, this record has the denied services.
        let announced = mesh.record(&record.node);
        (standing.is_some() || announced.is_some_and(|it| advertises(&it)))
            .then_some(MemberState::Denied)
    } else {
        standing.map(|standing| match standing.state {
            Advertising::Starting => MemberState::Starting,
            Advertising::Advertised | Advertising::Withdrawn => MemberState::Withdrawn,
        })
    };
    KnownNode {
        name: record.name.clone(),
        tags: record.tags.clone(),
        relation: match (state, seen) {
            (Some(state), _) => Relation::Member(state),
            (None, Some(seen)) => relation_from_memory(hash, seen, nodes.get(record.node)),
            (None, None) => Relation::Unrelated,
        },
        replicas: standing.map_or(0, |standing| standing.replicas),
    }
}

/// The relation of a live node whose record does not mention the service.
fn relation_from_memory(service: u64, seen: &SeenNode, node: Option<NodeInfo>) -> Relation {
    let runtime = node.as_ref().and_then(NodeInfo::runtime);
    let version = runtime.and_then(|runtime| semver::Version::parse(&runtime.version).ok());
    let is_old_release = version.is_none_or(|version| version < FIRST_WITH_STANDINGS);
    let is_drained = runtime.is_some_and(|runtime| runtime.is_drained);
    let has_served = seen.former_services.contains(&service);
    if seen.is_restarting(service) {
        Relation::Member(MemberState::Starting)
    } else if is_old_release && has_served && is_drained {
        Relation::Member(MemberState::Withdrawn)
    } else if is_old_release && (has_served || (is_drained && seen.former_services.is_empty())) {
        // One that was drained before this node joined may have served anything.
        Relation::PossibleMember
    } else if seen.may_be_starting() {
        Relation::MayBeStarting
    } else {
        Relation::Unrelated
    }
}
