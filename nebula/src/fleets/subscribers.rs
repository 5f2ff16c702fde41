//! Lists the leaves that subscribe to an event type.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use macula::identity::NodeId;
use macula::rpc::RpcError;
use tokio::time::timeout;

use crate::cluster::IntoSelector;
use crate::contract::error::Result;
use crate::events::event::Event;
use crate::events::leaves::{SUBSCRIBERS, call, push};
use crate::events::publishing::logic::subscribing_nodes::EVENT_SERVICE_PREFIX;
use crate::fleets::leaves::Leaves;
use crate::node::Node;
use crate::node::cluster::ClusterHandle;

const TIMEOUT: Duration = Duration::from_secs(5);

impl ClusterHandle<'_> {
    /// Like [`leaves`](Self::leaves), but lists only those that subscribe to events of this type,
    /// with any key. It waits up to 10 s. [`subscribers`](Self::subscribers) lists the members.
    ///
    /// ```
    /// # #[nebula::event(to_leaves)]
    /// # #[derive(serde::Deserialize, serde::Serialize)]
    /// # struct Price { cents: u32 }
    /// # async fn example(node: &nebula::Node) -> nebula::Result<()> {
    /// let tills = node.cluster().leaf_subscribers::<Price>(nebula::sel!(&eu)).await?;
    /// println!("{} tills get prices", tills.attached.len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// This method is cancel safe.
    ///
    /// # Errors
    ///
    /// As for [`leaves`](Self::leaves).
    pub async fn leaf_subscribers<E: Event>(self, selector: impl IntoSelector) -> Result<Leaves> {
        let leaves = self.leaves(selector).await?;
        let event = E::INFO.service().split_off(EVENT_SERVICE_PREFIX.len());
        Ok(self.0.run_in_runtime(Box::pin(keep_subscribers(self.0, event, leaves))).await)
    }
}

/// Asks the hubs of `leaves` for their subscribers of `event`, and removes all other leaves. A hub
/// that does not answer is added to `missing_hubs`.
async fn keep_subscribers(node: &Node, event: String, mut leaves: Leaves) -> Leaves {
    let hubs = BTreeMap::from_iter(leaves.attached.iter().map(|l| (l.hub.id, l.hub.name.clone())));
    let answers = join_all(hubs.keys().map(|hub| ask(node, *hub, &event))).await;

    let mut subscribers = BTreeSet::new();
    for (hub, answer) in hubs.values().zip(answers) {
        match answer {
            Ok(ids) => subscribers.extend(ids),
            Err(error) => {
                let reason = format!("did not list its subscribers: {error}");
                leaves.missing_hubs.insert(hub.to_string(), reason);
            }
        }
    }

    leaves.attached.retain(|leaf| subscribers.contains(&leaf.id));
    leaves
}

async fn ask(node: &Node, hub: NodeId, event: &str) -> Result<BTreeSet<NodeId>, RpcError> {
    if hub == node.id() {
        return Ok(push::subscribers(node, event));
    }
    let answer = timeout(TIMEOUT, call(node.mesh(), hub, SUBSCRIBERS, &event)).await;
    answer.unwrap_or(Err(RpcError::Silent))
}
