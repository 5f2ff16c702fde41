//! Holds the topology of a node, checks it against the node, and replaces it at run time.

use std::collections::BTreeSet;
use std::sync::Arc;

use arc_swap::ArcSwapOption;
use bytes::Bytes;
use macula::Mesh;
use nebula_util::sync::Mutex;
use tokio::runtime::Handle;

use crate::cluster::logic::roster::changed_voters;
use crate::cluster::logic::topology::{Topology, TopologyHash};
use crate::cluster::{Selector, peer_topologies, tag};
use crate::contract::error::{Error, Result};
use crate::contract::info::{ServiceInfo, parse_selector};

/// A topology, and its hash.
#[derive(Debug)]
pub(crate) struct DeclaredTopology {
    pub(crate) topology: Arc<Topology>,
    pub(crate) hash: TopologyHash,
    /// The topology as it is sent to other nodes.
    encoded: Bytes,
}

impl DeclaredTopology {
    pub(crate) fn new(topology: Topology) -> Self {
        Self {
            hash: topology.hash(),
            encoded: topology.to_lines().into(),
            topology: topology.into(),
        }
    }
}

/// The current topology of a node, which can be replaced while the node runs.
#[derive(Debug)]
pub(crate) struct TopologyCell {
    current: Arc<ArcSwapOption<DeclaredTopology>>,
    /// Held while the topology is replaced, so that the announced hash is that of the current one.
    replace_lock: Mutex<()>,
    /// The services whose client attributes have been validated, each with the topology hash at
    /// that time.
    checked_clients: Mutex<BTreeSet<(TopologyHash, &'static str)>>,
    /// The runtime of the node. A reload may be called from any thread.
    runtime: Handle,
}

impl TopologyCell {
    /// Must be called on the runtime of the node.
    pub(crate) fn new(topology: Option<Topology>) -> Self {
        Self {
            current: Arc::new(ArcSwapOption::from_pointee(topology.map(DeclaredTopology::new))),
            replace_lock: Mutex::default(),
            checked_clients: Mutex::default(),
            runtime: Handle::current(),
        }
    }

    /// The current topology.
    pub(crate) fn load(&self) -> Option<Arc<DeclaredTopology>> {
        self.current.load_full()
    }

    /// The service from which other nodes fetch the current topology.
    pub(crate) fn service(&self) -> macula::rpc::Service {
        let current = Arc::clone(&self.current);
        peer_topologies::service(move || {
            current.load().as_ref().map(|declared| declared.encoded.clone()).unwrap_or_default()
        })
    }

    /// Logs a warning if an attribute of the service matches no declared node, once for each
    /// service and topology.
    pub(crate) fn check_client(&self, info: &'static ServiceInfo) {
        let Some(declared) = self.load() else { return };
        if let Some(error) = self.first_selector_error(info, &declared) {
            tracing::warn!(
                target: "nebula::service::topology_cell",
                service = info.service_name(),
                "{error}; calls that set no selector will find no eligible node; fix the \
                 attribute, or declare a matching node in every node's topology"
            );
        }
    }

    pub(crate) fn replace(
        &self,
        mesh: &Mesh,
        declared: DeclaredTopology,
        warning: impl FnOnce(
            Option<&DeclaredTopology>,
            &DeclaredTopology,
        ) -> Option<UncountedVotesWarning>,
    ) -> Result<()> {
        let _replacing = self.replace_lock.lock();
        let _entered = self.runtime.enter();
        if self.current.load().is_none() && !mesh.is_hidden() {
            mesh.serve(self.service()).map_err(Error::new)?;
        }
        mesh.set_topology(Some(declared.hash.to_bytes())).map_err(Error::new)?;
        let declared = Arc::new(declared);
        let old = self.current.swap(Some(Arc::clone(&declared)));
        let mut checked_clients = self.checked_clients.lock();
        checked_clients.retain(|(hash, _)| *hash == declared.hash);
        drop(checked_clients);
        if let Some(warning) = warning(old.as_deref(), &declared) {
            warning.log(mesh.name());
        }
        Ok(())
    }

    /// The first error in the attributes of a service; `None` if the service was checked against
    /// this topology before.
    fn first_selector_error(
        &self,
        info: &'static ServiceInfo,
        declared: &DeclaredTopology,
    ) -> Option<Error> {
        // Most services have no selectors, and need no lock.
        selectors(info).next()?;
        let mut checked_clients = self.checked_clients.lock();
        if !checked_clients.insert((declared.hash, info.service_name())) {
            return None;
        }
        check_selectors(info, &declared.topology).err()
    }
}

/// A reason why the votes of a node do not count.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(crate) enum UncountedVotesWarning {
    /// The topology contains the node, but the node exposes no global services.
    ServesNothing,
    /// The node exposes global services, but is not in the topology.
    NotDeclared,
}

impl UncountedVotesWarning {
    /// The warning for the node `name`, if there is one. `serves_global` is whether it has a global
    /// service.
    pub(crate) fn for_node(name: &str, serves_global: bool, topology: &Topology) -> Option<Self> {
        match (topology.contains(name), serves_global) {
            (true, false) => Some(Self::ServesNothing),
            (false, true) => Some(Self::NotDeclared),
            (true, true) | (false, false) => None,
        }
    }

    pub(crate) fn log(self, name: &str) {
        match self {
            Self::ServesNothing => tracing::warn!(
                target: "nebula::service::topology_cell",
                name,
                "this node is in the topology but serves nothing to the cluster yet, so it counts \
                 towards majorities but does not vote; if it is not about to start a global \
                 service, remove this node from every node's topology"
            ),
            Self::NotDeclared => tracing::warn!(
                target: "nebula::service::topology_cell",
                name,
                "this node serves the cluster but is not in the topology, so its votes do not \
                 count; declare it, with its tags, in every node's topology"
            ),
        }
    }
}

/// Warns if the majorities of the two topologies need not overlap, for a selector that a replica with
/// this name is likely to have.
pub(crate) fn warn_of_unsafe_change(name: &str, old: &Topology, new: &Topology) {
    let Some(tags) = old.tags_of(name).or(new.tags_of(name)) else { return };
    let selectors =
        tags.iter().map(|name| tag(name.as_str())).chain(tags.is_empty().then(Selector::any));
    let changes = selectors.map(|selector| (changed_voters(old, new, &selector), selector));
    if let Some((voters @ 2.., selector)) = changes.max_by_key(|(voters, _)| *voters) {
        tracing::warn!(
            target: "nebula::service::topology_cell",
            %selector,
            voters,
            "the reloaded topology changes several voters, so its majorities may not overlap with \
             those of a partitioned node; add or remove one voter at a time"
        );
    }
}

/// Returns an error if the node's name, tags or services are inconsistent with the topology.
pub(crate) fn check(
    name: &str,
    tags: &BTreeSet<String>,
    mut services: impl Iterator<Item = &'static ServiceInfo>,
    topology: &Topology,
) -> Result<()> {
    check_tags(name, tags, topology)?;
    services.try_for_each(|info| check_selectors(info, topology))
}

/// Returns an error if the tags of the node differ from those in the topology: all nodes must count
/// majorities over the same tags.
fn check_tags(name: &str, node_tags: &BTreeSet<String>, topology: &Topology) -> Result<()> {
    let Some(declared) = topology.tags_of(name) else { return Ok(()) };
    if declared == node_tags {
        return Ok(());
    }
    let list = |tags: &BTreeSet<String>| {
        if tags.is_empty() {
            "none".to_owned()
        } else {
            tags.iter().map(|tag| format!("`{tag}`")).collect::<Vec<_>>().join(", ")
        }
    };
    Err(Error::msg(format!(
        "the tags of node `{name}` do not match the topology: the node has {}, the topology \
         has {}; make them match (set the node's tags with `.tag(..)`)",
        list(node_tags),
        list(declared),
    )))
}

/// Returns an error if a selector in an attribute has a name or tag that is not in the topology.
fn check_selectors(info: &'static ServiceInfo, topology: &Topology) -> Result<()> {
    for text in selectors(info) {
        topology.check(&parse_selector(text)).map_err(|unknown| {
            Error::msg(format!(
                "invalid selector `{text}` on service `{}`: {unknown}",
                info.service_name()
            ))
        })?;
    }
    Ok(())
}

fn selectors(info: &'static ServiceInfo) -> impl Iterator<Item = &'static str> {
    let methods = info.methods().iter().filter_map(|method| method.selector());
    info.selector().into_iter().chain(methods)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topology_warning_needs_a_node_that_is_only_declared_or_only_serving() {
        let topology = Topology::new().node("db@h1", ["db"]).unwrap();
        let warning =
            |name, serves_global| UncountedVotesWarning::for_node(name, serves_global, &topology);
        assert_eq!(warning("db@h1", true), None);
        assert_eq!(warning("db@h1", false), Some(UncountedVotesWarning::ServesNothing));
        assert_eq!(warning("web@h1", true), Some(UncountedVotesWarning::NotDeclared));
        assert_eq!(warning("web@h1", false), None);
    }
}
