//! The snapshot of all nodes that should be live, and its refresh on demand.
//!
//! A node's *facts* are its latest metrics sample and its gauges. They normally spread by gossip; a
//! refresh calls each node for them instead.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _, stream};
use macula::identity::NodeId;
use nebula_util::discard::Discard as _;
use tokio::time::{Instant, timeout_at};

use super::contract::method;
use crate::cluster::Nodes;
use crate::cluster::fetch::fetch;
use crate::cluster::logic::snapshot::NodeRef;
use crate::contract::info::limits::TIMEOUT_MAX;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;

/// The number of nodes whose metrics are fetched concurrently.
const MAX_CONCURRENT_FETCHES: usize = 64;

impl ClusterHandle<'_> {
    /// Like [`Node::nodes`], but also lists the nodes that should be live and are not, as not
    /// [connected](crate::nodes::NodeInfo::connected):
    ///
    /// - a lost node, until its name rejoins, it is [forgotten](Self::forget), or no
    ///   [roster](crate::guide::multicast#the-roster) counts it any more. One that had no service is
    ///   listed for at most a day, and one that [resynchronizes](crate::plugin::Plugin::resync) for a minute;
    /// - a node of this node's [topology](crate::NodeBuilder::topology) that is not running.
    ///
    /// Such an entry has no metrics, and its [`last_seen`](crate::nodes::NodeInfo::last_seen) is the time
    /// since its departure. Without a known departure, it has only its name, its declared tags and a
    /// placeholder id.
    ///
    /// A node learns of the losses that precede its join within seconds, and a hidden node only from
    /// [`refresh_nodes`](Self::refresh_nodes) or a multicast call. A leaf knows only its hub.
    ///
    /// ```
    /// # fn example(node: &nebula::Node) {
    /// for down in node.cluster().known_nodes().iter().filter(|peer| !peer.connected()) {
    ///     println!("{} was last seen {:?} ago", down.name(), down.last_seen());
    /// }
    /// # }
    /// ```
    pub fn known_nodes(self) -> Nodes {
        let declared = self.0.calling_node().current_topology();
        let topology = declared.as_ref().map(|declared| &*declared.topology);
        self.0.live().nodes_with_absent(topology, self.0.live().table_time())
    }

    /// Fetches the services and metrics of every live node, instead of waiting for gossip.
    ///
    /// Afterwards, [`Node::nodes`] and [`known_nodes`](Self::known_nodes) have each node's gauges as
    /// of this call, and its latest [sample](crate::nodes::NodeInfo::runtime), which it takes every second.
    ///
    /// Returns the known nodes whose entries are not refreshed, sorted by name: those that are not
    /// live, or have not answered within the timeout. The timeout is capped at 24 hours. If this
    /// node has not found its cluster and its losses by then, the result contains this node.
    ///
    /// This costs a [`refresh`](Self::refresh) and a call to each node, so do not call it per
    /// request.
    ///
    /// This method is cancel safe.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(node: &nebula::Node) {
    /// let stale = node.cluster().refresh_nodes(Duration::from_secs(1)).await;
    /// let free: f64 = node.nodes().iter().filter_map(|peer| peer.gauge("gpu_free_mb")).sum();
    /// println!("{free} MB are free; {} nodes did not answer", stale.len());
    /// # }
    /// ```
    pub async fn refresh_nodes(self, timeout: Duration) -> Vec<NodeRef> {
        let refresh = refresh_snapshot(self.0, timeout.min(TIMEOUT_MAX)).boxed();
        let refreshed = self.0.run_in_runtime(refresh).await;
        let stale = self.known_nodes().iter().filter(|node| !refreshed.contains(&node.id()));
        let mut stale = Vec::from_iter(stale.map(NodeRef::from));

        // A hidden node is not in its own snapshot.
        if self.0.mesh().is_hidden() && !refreshed.contains(&self.0.id()) {
            stale.push(NodeRef { id: self.0.id(), name: self.0.name().into() });
            stale.sort_by(|one, other| one.name.cmp(&other.name));
        }
        stale
    }
}

/// This node's facts, for a peer that refreshes its snapshot: the encoded sample, and the encoded
/// gauges. As a side effect, the mesh's copy of the local gauges is updated.
pub(super) fn export_facts(node: &Node) -> Option<[Vec<u8>; 2]> {
    // This fails only if the gauges exceed the size of a broadcast, which their own limits prevent.
    node.mesh().export_facts(node.live().gauges().encoded().map(Into::into)).ok()
}

/// Returns the nodes whose records and metrics are now current.
async fn refresh_snapshot(node: &Node, timeout: Duration) -> BTreeSet<NodeId> {
    let (mesh, live) = (node.mesh(), node.live());
    let deadline = Instant::now() + timeout;

    // The first pass does not wait for the directory, or an unresponsive node could use up the time
    // of the others. The second is for the nodes that the directory has gained meanwhile.
    let mut refreshed = BTreeSet::from([node.id()]);
    let first_pass = timeout_at(deadline, fetch_others(node, &mut refreshed, &[]));
    let (unresponsive, first_pass) = tokio::join!(mesh.refresh(timeout), first_pass);
    first_pass.discard("the result omits the nodes that have not answered");
    let second_pass = timeout_at(deadline, fetch_others(node, &mut refreshed, &unresponsive));
    second_pass.await.discard("the result omits the nodes that have not answered");

    // This node counts as stale if its own gauges cannot be updated, or if it still awaits the
    // departures. The latter tells the caller that the list of nodes may be incomplete.
    let has_updated_gauges = export_facts(node).is_some();
    if !has_updated_gauges || live.request_departures(mesh).is_some() {
        refreshed.remove(&node.id());
    }
    refreshed.retain(|id| !unresponsive.contains(id));
    live.take_snapshot(mesh);
    refreshed
}

/// Fetches the departures, and the facts of the live nodes that are in neither list. Each node that
/// answers is added to `refreshed` immediately, so a timeout loses no progress.
async fn fetch_others(node: &Node, refreshed: &mut BTreeSet<NodeId>, unresponsive: &[NodeId]) {
    let mut peers = Vec::from_iter(node.mesh().view().nodes().iter().map(|peer| peer.id));
    peers.retain(|id| !refreshed.contains(id) && !unresponsive.contains(id));
    let fetch_facts = async {
        let fetches = stream::iter(peers).map(|peer| import_facts(node, peer).boxed());
        let mut fetches = fetches.buffer_unordered(MAX_CONCURRENT_FETCHES);
        while let Some(peer) = fetches.next().await {
            refreshed.extend(peer);
        }
    };
    tokio::join!(wait_for_departures(node), fetch_facts);
}

/// Returns the peer if its facts have arrived.
async fn import_facts(node: &Node, peer: NodeId) -> Option<NodeId> {
    let reply: Result<Option<[Vec<u8>; 2]>, _> = fetch(node.mesh(), peer, method("facts")).await;
    let log = |error: &String| {
        tracing::debug!(target: "nebula::cluster::live", %peer, error, "cannot fetch the metrics of a peer");
    };
    let Ok(Some(facts)) = reply.inspect_err(log) else { return None };
    node.mesh().import_facts(&facts);
    Some(peer)
}

/// Waits until this node knows the losses that precede its join.
async fn wait_for_departures(node: &Node) {
    loop {
        let revision = node.live().revision();
        if node.live().request_departures(node.mesh()).is_none() {
            return;
        }
        node.live().changed_since(revision).await;
    }
}
