//! Lists the leaves that are online.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use macula::identity::NodeId;
use nebula_util::wait::deadline_after;

use crate::cluster::IntoSelector;
use crate::cluster::logic::snapshot::NodeRef;
use crate::contract::error::{Error, Result};
use crate::fleets::hubs::lookup::{Awaited, look_up};
use crate::fleets::hubs::protocol::{Filter, Listed, Lookup, NodeKind};
use crate::node::cluster::ClusterHandle;

pub(super) const TIMEOUT: Duration = Duration::from_secs(5);

/// The result of [`ClusterHandle::leaves`].
///
/// A call to `all` waits for an unresponsive hub for a third of its timeout, up to 10 s, and then
/// gives it a failed entry. From 45 s after its loss, the hub is in `missing()` instead.
///
/// For 20 s after a device attaches under the name of another, a call to `all`
/// pings the older one for up to 0.5 s before it skips it.
///
/// After all hubs were down, results are incomplete for 45 s from when the first is back. A device
/// on a slow link can take longer to return.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Leaves {
    /// The leaves that are attached to a hub, sorted by name.
    pub attached: Vec<LeafInfo>,
    /// The hubs that did not answer or are lost, by name and with the reason. Unless this is empty,
    /// more leaves may be online. A lost hub stays here until it returns, is replaced or is
    /// [forgotten](ClusterHandle::forget), and for at least 45 s.
    ///
    /// A hub that has not found the cluster of its seeds is here too.
    pub missing_hubs: BTreeMap<String, String>,
    /// For the CLI: those of the `missing_hubs` that were lost at a time that the hubs do not give.
    pub long_lost_hubs: BTreeSet<String>,
    /// The names of the attached leaves whose identity key a second device uses, as after cloning a
    /// disk image. Calls reach only one of the two. A clone is noticed within 40 s, and listed for
    /// up to 90 s after it has gone.
    ///
    /// A multicast call lists the other device in `missing()`. On a shared hub, the two take turns,
    /// which delays their events.
    pub clones: BTreeSet<String>,
}

/// A leaf that is attached to a hub.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LeafInfo {
    /// The leaf's id.
    pub id: NodeId,
    /// The leaf's name.
    pub name: String,
    /// The leaf's tags.
    pub tags: BTreeSet<String>,
    /// The services that the leaf offers, each with its version, which may be empty.
    pub services: BTreeMap<String, String>,
    /// The leaf's hub.
    pub hub: NodeRef,
    /// The time since the leaf has attached to that hub.
    pub attached_for: Duration,
    /// The round-trip time from the hub, or `None` if the leaf has stopped answering it.
    pub round_trip: Option<Duration>,
}

impl LeafInfo {
    pub(super) fn new(leaf: Listed, hubs: &BTreeMap<NodeId, String>) -> Self {
        let details = leaf.details.unwrap_or_default();
        Self {
            id: leaf.id,
            name: leaf.name,
            tags: details.tags,
            services: details.services,
            hub: NodeRef {
                id: leaf.hub,
                name: hubs.get(&leaf.hub).map_or("", String::as_str).into(),
            },
            attached_for: leaf.age,
            round_trip: leaf.round_trip,
        }
    }
}

impl ClusterHandle<'_> {
    /// Asks all hubs for their [leaves](crate::guide::fleets) that match the selector, and waits up
    /// to 5 s for them. A device that has lost power or its network is listed for up to 30 s.
    ///
    /// ```
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// for leaf in node.cluster().leaves(nebula::sel!(&eu)).await?.attached {
    ///     println!("{} is at {}", leaf.name, leaf.hub);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// No hub is known, this node is itself a leaf, or the selector exceeds 4 KiB.
    pub async fn leaves(self, selector: impl IntoSelector) -> Result<Leaves> {
        let filter = Filter::Selector(selector.into_selector());
        self.list_leaves(filter).await
    }

    fn list_leaves(self, filter: Filter) -> impl Future<Output = Result<Leaves>> {
        let node = self.0;
        node.run_in_runtime(Box::pin(async move {
            if node.mesh().is_via_hub() {
                return Err(Error::msg("a leaf cannot list the fleet; call this on a member"));
            }

            let lookup = Lookup {
                kind: NodeKind::Leaves,
                method: None,
                filter,
                limit: u32::MAX,
                is_for_leaf: false,
                pings: false,
                awaits_slow_hubs: false,
                tries_all: false,
            };
            let roster = &node.feature::<super::Fleets>().locations.roster;
            let found =
                look_up(node.mesh(), roster, &lookup, Awaited::AllHubs, deadline_after(TIMEOUT))
                    .await;
            let listing = found.map_err(Error::new)?;

            let missing_hubs = listing.missing_hubs();
            let long_lost_hubs = listing.long_lost_hubs();
            let clones = listing.unlisted.clones;
            let attached = listing.nodes.into_iter().map(|leaf| LeafInfo::new(leaf, &listing.hubs));
            Ok(Leaves { attached: attached.collect(), missing_hubs, long_lost_hubs, clones })
        }))
    }
}
