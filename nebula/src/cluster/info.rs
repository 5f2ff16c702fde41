//! Contains [`NodeInfo`], the known state of one node.
#![deny(clippy::disallowed_methods, clippy::disallowed_types)]

use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use macula::identity::NodeId;

use super::runtime::Runtime;
use super::{Selector, short_name};
use crate::cluster::node_ref::Path;

/// The known state of a node in a [`Nodes`](super::Nodes) snapshot.
///
/// Reading it does no I/O, and a clone is one reference count. Use [`last_seen`](Self::last_seen)
/// to decide whether its figures are recent enough.
#[derive(Clone)]
pub struct NodeInfo(Arc<NodeFacts>);

/// The fields of a [`NodeInfo`]. Tests of closures that choose nodes can build them.
#[derive(Clone, Debug, Eq, PartialEq)]
#[non_exhaustive]
pub struct NodeFacts {
    /// The public key of the node, which is unique.
    pub id: NodeId,
    /// The full name, such as `db-1@host`, or a name without any `@`.
    pub name: String,
    /// The tags of the node.
    pub tags: BTreeSet<String>,
    /// Whether the membership protocol considers it live and reachable, also while it is draining.
    pub connected: bool,
    /// Whether it is shutting down: it finishes its calls and refuses new ones.
    pub draining: bool,
    /// Whether it is the local node.
    pub is_self: bool,
    /// The age of the sample when the snapshot was taken.
    pub last_seen: Option<Duration>,
    /// The last sample, if one has arrived.
    pub runtime: Option<Runtime>,
    /// The last load it reported: the number of calls from other nodes that ran or were queued
    /// there.
    pub load: Option<u16>,
    /// The names of the services it announces to the cluster.
    pub services: BTreeSet<String>,
    /// The way of the present connection to it, if there is one.
    pub path: Option<Path>,
    /// Its address, or behind a NAT the one in its own network.
    pub addr: Option<SocketAddr>,
    /// Whether it is behind a NAT.
    pub needs_relay: bool,
    /// Whether it is a relay.
    pub is_relay: bool,
}

impl NodeFacts {
    /// A connected node with this full name and no other facts.
    pub fn new(id: NodeId, name: impl Into<String>) -> Self {
        Self {
            id,
            name: name.into(),
            tags: BTreeSet::new(),
            connected: true,
            draining: false,
            is_self: false,
            last_seen: None,
            runtime: None,
            load: None,
            services: BTreeSet::new(),
            path: None,
            addr: None,
            needs_relay: false,
            is_relay: false,
        }
    }
}

impl NodeInfo {
    /// The value for a node without a sample: higher than for any other node.
    const UNKNOWN: u32 = 1001;

    /// Makes a shared value of these facts.
    pub fn new(facts: NodeFacts) -> Self {
        Self(Arc::new(facts))
    }

    /// The public key of the node, which is unique.
    pub fn id(&self) -> NodeId {
        self.0.id
    }

    /// The full name, such as `db-1@host`, or a name without any `@`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The part of the name before the `@`, or all of it.
    pub fn short_name(&self) -> &str {
        short_name(&self.0.name)
    }

    /// The part of the name after the `@`, if it has one.
    pub fn host(&self) -> Option<&str> {
        self.0.name.split_once('@').map(|(_, host)| host)
    }

    /// The tags of the node.
    pub fn tags(&self) -> &BTreeSet<String> {
        &self.0.tags
    }

    /// Whether the node has this tag.
    pub fn has_tag(&self, tag: &str) -> bool {
        self.0.tags.contains(tag)
    }

    /// Whether the selector matches this node.
    pub fn matches(&self, selector: &Selector) -> bool {
        selector.matches(&self.0.name, &self.0.tags)
    }

    /// Whether the membership protocol considers it live and reachable, also while it is draining.
    pub fn connected(&self) -> bool {
        self.0.connected
    }

    /// Whether it is shutting down: it finishes its calls and refuses new ones.
    pub fn draining(&self) -> bool {
        self.0.draining
    }

    /// Whether it is the local node.
    pub fn is_self(&self) -> bool {
        self.0.is_self
    }

    /// The age of the last sample when the snapshot was taken, or `None` if none has arrived.
    pub fn last_seen(&self) -> Option<Duration> {
        self.0.last_seen
    }

    /// The last sample, whatever its age, or `None` if none has arrived.
    pub fn runtime(&self) -> Option<&Runtime> {
        self.0.runtime.as_ref()
    }

    /// The last load it reported: the number of calls from other nodes that ran or were queued
    /// there. It is sent with each reply to this node, so it may be newer than
    /// [`runtime`](Self::runtime). `None` without a connection.
    pub fn load(&self) -> Option<u16> {
        self.0.load
    }

    /// The way of the present connection to it: direct or through a relay. `None` without a connection.
    pub fn path(&self) -> Option<Path> {
        self.0.path
    }

    /// The address that it announces. Behind a NAT it is the one in its own network, and `None` until a relay has answered.
    pub fn addr(&self) -> Option<SocketAddr> {
        self.0.addr
    }

    /// Whether it is behind a NAT, so that others reach it through a relay at first.
    pub fn needs_relay(&self) -> bool {
        self.0.needs_relay
    }

    /// Whether it is a relay.
    pub fn is_relay(&self) -> bool {
        self.0.is_relay
    }

    /// The [name of its machine](Runtime::machine). `None` until a sample has come, and for older releases.
    pub fn machine(&self) -> Option<&str> {
        Some(&*self.runtime()?.machine).filter(|name| !name.is_empty())
    }

    /// The names of the services it announces to the cluster, sorted.
    pub fn services(&self) -> impl Iterator<Item = &str> {
        self.0.services.iter().map(String::as_str)
    }

    /// The memory in use on its machine, in thousandths (0 to 1000). 1001 if it is unknown, so that
    /// `min_by_key` never prefers a node without a sample.
    pub fn memory_permille(&self) -> u32 {
        self.runtime().and_then(Runtime::memory_permille).unwrap_or(Self::UNKNOWN)
    }

    /// The CPU usage of its machine, in thousandths of all processors (0 to 1000). 1001 if it is
    /// unknown, so that `min_by_key` never prefers a node without a sample.
    pub fn cpu_permille(&self) -> u32 {
        let measured = self.runtime().filter(|runtime| runtime.memory_total > 0);
        measured.map_or(Self::UNKNOWN, |runtime| runtime.cpu_permille.min(1000).into())
    }
}

impl fmt::Debug for NodeInfo {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{node, tag};

    fn any_id() -> NodeId {
        NodeId::from_bytes([7; 32])
    }

    #[test]
    fn node_name_has_a_short_name_and_an_optional_host() {
        let info = NodeInfo::new(NodeFacts::new(any_id(), "db-1@h1"));
        assert_eq!((info.short_name(), info.host()), ("db-1", Some("h1")));
        let info = NodeInfo::new(NodeFacts::new(any_id(), "db-1"));
        assert_eq!((info.name(), info.short_name(), info.host()), ("db-1", "db-1", None));
    }

    #[test]
    fn min_by_key_never_prefers_a_node_without_a_sample() {
        let unknown = NodeInfo::new(NodeFacts::new(any_id(), "a"));
        assert_eq!((unknown.memory_permille(), unknown.cpu_permille()), (1001, 1001));
        assert_eq!((unknown.last_seen(), unknown.load()), (None, None));

        let unmeasured =
            NodeFacts { runtime: Some(Runtime::default()), ..NodeFacts::new(any_id(), "b") };
        let unmeasured = NodeInfo::new(unmeasured);
        assert_eq!((unmeasured.memory_permille(), unmeasured.cpu_permille()), (1001, 1001));

        let full =
            Runtime { cpu_permille: 1000, memory_used: 9, memory_total: 9, ..Runtime::default() };
        let full =
            NodeInfo::new(NodeFacts { runtime: Some(full), ..NodeFacts::new(any_id(), "c") });
        assert_eq!((full.memory_permille(), full.cpu_permille()), (1000, 1000));
        let best = [unknown, unmeasured, full].into_iter().min_by_key(NodeInfo::memory_permille);
        assert_eq!(best.unwrap().name(), "c");
    }

    #[test]
    fn node_info_matches_selectors_by_name_and_tags() {
        let tags = ["db".to_owned(), "eu".to_owned()].into();
        let info = NodeInfo::new(NodeFacts { tags, ..NodeFacts::new(any_id(), "db-1@h1") });
        assert!(info.has_tag("db") && !info.has_tag("us"));
        assert!(info.matches(&(tag("db") & node("db-1") & !tag("us"))));
        assert!(!info.matches(&!node("db-1@h1")));
    }

    #[test]
    fn services_of_a_node_are_sorted_by_name() {
        let services = ["b".to_owned(), "a".to_owned()].into();
        let info = NodeInfo::new(NodeFacts { services, ..NodeFacts::new(any_id(), "n") });
        assert_eq!(info.services().collect::<Vec<_>>(), ["a", "b"]);
    }
}
