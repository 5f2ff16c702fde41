//! The entry point from a node to the handles of its extensions.

use macula::{Incident, IncidentCause, IncidentKind, Mesh};
use nebula_util::task::Process;

use super::diagnostics::Diagnostics;
use super::{Access, Membership, Trust};
use crate::node::Node;

/// What an extension asks its node. The handles are cheap to create and to clone. A service may
/// keep one that does not borrow the node, whereas a [`Node`] would form a reference cycle.
pub trait NodeExt {
    /// The node's view of its cluster, and its join state.
    fn membership(&self) -> Membership;

    /// The node's access policy.
    fn access(&self) -> Access;

    /// The certificates and revocations that the node knows.
    fn trust(&self) -> Trust;

    /// Queries of other nodes' samples, routes, metrics and events.
    fn diagnostics(&self) -> Diagnostics<'_>;

    /// The tasks that a simulation pauses with the node.
    fn process(&self) -> &Process;

    /// The node's recent problems, which `nebula doctor` shows.
    fn incidents(&self) -> Incidents;

    /// Whether the shutdown rejects new work. With a voter, that starts before the node
    /// [is leaving](Membership::is_leaving).
    fn has_stopped_admitting(&self) -> bool;

    /// Whether this node is [isolated](Membership::is_isolated), and declares a replica count or is
    /// a member of its topology.
    fn is_isolated_replica(&self) -> bool;
}

impl NodeExt for Node {
    fn membership(&self) -> Membership {
        Membership(self.mesh().clone())
    }

    fn access(&self) -> Access {
        Access(self.mesh().clone())
    }

    fn trust(&self) -> Trust {
        Trust(self.mesh().clone())
    }

    fn diagnostics(&self) -> Diagnostics<'_> {
        Diagnostics(self)
    }

    fn process(&self) -> &Process {
        &self.server().process
    }

    fn incidents(&self) -> Incidents {
        Incidents(self.mesh().clone())
    }

    fn has_stopped_admitting(&self) -> bool {
        // The inherent method, which is private.
        Node::has_stopped_admitting(self)
    }

    fn is_isolated_replica(&self) -> bool {
        let is_named = || self.topology().is_some_and(|nodes| nodes.contains(self.name()));
        let has_count = || {
            let Some(record) = self.mesh().record(&self.id()) else { return false };
            record.standings().iter().any(|standing| standing.replicas > 0)
        };
        self.mesh().is_isolated() && (has_count() || is_named())
    }
}

/// The recent problems of a node: see [`NodeExt::incidents`].
#[derive(Clone, Debug)]
pub struct Incidents(Mesh);

impl Incidents {
    /// Records an incident, or extends one of the last minute with this kind and subject. For an
    /// ongoing condition, call this every second. Strings are truncated to 512 bytes.
    pub fn note(&self, kind: IncidentKind, subject: &str, detail: &str) {
        self.0.note_incident(kind, subject, detail);
    }

    /// Like [`note`](Self::note), with a typed cause.
    pub fn note_with_cause(
        &self,
        kind: IncidentKind,
        cause: IncidentCause,
        subject: &str,
        detail: &str,
    ) {
        self.0.note_incident_with_cause(kind, cause, subject, detail);
    }

    /// The incidents that the node remembers.
    pub fn list(&self) -> Vec<Incident> {
        self.0.incidents()
    }
}
