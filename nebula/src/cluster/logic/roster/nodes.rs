//! The inputs of a roster: what replicated state says about each node.
//!
//! A roster lists the *members* of a service: the nodes that should serve it, live or not. Services
//! are identified by the hashes of their names. The order of the variants of `MemberState` and
//! `Relation` matters, because rosters compare them.

use std::collections::BTreeSet;

use crate::cluster::logic::departures::Departure;

/// The state of a member of a roster. Of two nodes with one name, the state that is listed first
/// here applies.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
#[non_exhaustive]
pub enum MemberState {
    /// It accepts the call.
    Live,
    /// It has the service, but lacks the method, its signature or the required version.
    Incompatible,
    /// It has withdrawn the service: it is drained, paused or not ready.
    Withdrawn,
    /// It has not accepted calls since its start.
    Starting,
    /// The caller's access policy does not let it serve the service.
    Denied,
    /// It has crashed or is partitioned.
    Lost,
    /// It is declared or named, and runs without the service.
    WithoutService,
    /// It is declared or named, and is not running.
    Absent,
}

/// What replicated state says about one node and one service.
#[derive(Clone, Copy, Debug, Eq, Ord, PartialEq, PartialOrd)]
pub(crate) enum Relation {
    /// The node has the service, or had it when it was lost.
    Member(MemberState),
    /// It does not have the service.
    Unrelated,
    /// It had the service, and has shut down gracefully or is doing so. Its name can label an
    /// unfilled seat of a replica count. The count that it declares still applies while its
    /// handlers may run, or while its group has no other member.
    Left,
}

/// A live or lost node, as far as one service is concerned.
#[derive(Clone, Debug)]
pub(crate) struct KnownNode {
    pub(crate) name: String,
    pub(crate) tags: BTreeSet<String>,
    pub(crate) relation: Relation,
    /// The replica count that it declares, or 0.
    pub(crate) replicas: u16,
    /// The tag that it declares as its replica group.
    pub(crate) group: Option<String>,
    /// Whether its service resynchronizes.
    pub(crate) resyncs: bool,
}

impl KnownNode {
    /// A node that declares nothing.
    pub(crate) fn new(name: &str, tags: BTreeSet<String>, relation: Relation) -> Self {
        Self { name: name.to_owned(), tags, relation, replicas: 0, group: None, resyncs: false }
    }

    /// A departed node as a lost member of the service, or as unrelated if it was lost without
    /// having the service. `None` if it has left, or is no longer a member.
    pub(crate) fn departed(departure: &Departure, service: u64) -> Option<Self> {
        if departure.rosters().any(|hash| hash == service) {
            return Some(Self::lost(departure, service));
        }

        // The last record of a node that has left may list no services.
        let had_another_role =
            !departure.has_left && departure.all_services().all(|hash| hash != service);
        let tags = || departure.tags.iter().cloned().collect();
        had_another_role.then(|| Self::new(&departure.name, tags(), Relation::Unrelated))
    }

    /// A departed node as a lost member of the service.
    fn lost(departure: &Departure, service: u64) -> Self {
        let resyncs = departure.resyncs(service);
        let relation = Relation::Member(MemberState::Lost);
        Self { relation, resyncs, ..Self::last_of_group(departure, service) }
    }

    /// A departed node whose declaration still applies, because its group has no other member.
    pub(crate) fn last_of_group(departure: &Departure, service: u64) -> Self {
        let (replicas, group) = departure.declaration(service);
        let tags = departure.tags.iter().cloned().collect();
        let node = Self::new(&departure.name, tags, Relation::Left);
        Self { replicas, group: group.map(str::to_owned), ..node }
    }

    pub(crate) fn is(&self, state: MemberState) -> bool {
        self.relation == Relation::Member(state)
    }

    /// Whether it is a member that the access policy accepts.
    pub(crate) fn is_permitted_member(&self) -> bool {
        matches!(self.relation, Relation::Member(state) if state != MemberState::Denied)
    }

    /// Whether the node's replica count and group apply. Those of a denied node do not, because it
    /// could block majorities with them.
    pub(crate) fn declares_count(&self) -> bool {
        self.replicas > 0 && !self.is(MemberState::Denied)
    }

    /// Whether the node fills a seat of a replica count: it is reachable, and has accepted calls.
    pub(crate) fn holds_a_seat(&self) -> bool {
        matches!(self.relation, Relation::Member(state) if state <= MemberState::Withdrawn)
    }
}

/// The tags that the providers of a service have declared as replica groups.
pub(crate) struct Groups<'a>(pub(crate) BTreeSet<&'a str>);

impl<'a> Groups<'a> {
    pub(crate) fn new(known: impl IntoIterator<Item = &'a KnownNode>) -> Self {
        let providers = known.into_iter().filter(|node| node.declares_count());
        Self(providers.filter_map(|node| node.group.as_deref()).collect())
    }

    /// The tag of the node's replica group.
    ///
    /// A node without a declaration belongs to the group whose tag it has, so that a group can be
    /// declared in a rolling restart. All other nodes form one group, which is `None`.
    pub(crate) fn group_of(&self, node: &KnownNode) -> Option<&'a str> {
        let mut tags = node.group.iter().chain(&node.tags);
        tags.find_map(|tag| self.0.get(&**tag).copied())
    }
}
